"""The name by which an encoded call says which command or query it is."""

from typing import Final

import msgspec

#: The key under which a call holds the method's name. No argument can have this name.
NAME_FIELD: Final = "@"
#: What `name_in` returns for a map without that key.
NO_NAME: Final = "@other"


class _Named(msgspec.Struct, gc=False):
    name: str = msgspec.field(default=NO_NAME, name=NAME_FIELD)


_decode_name: Final = msgspec.msgpack.Decoder(_Named).decode


def name_in(call: bytes) -> str:
    """Return the name of an encoded call, which this code need not declare."""
    return _decode_name(call).name
