"""`Pack`, a command that bundles many calls of a `Machine` into one log entry, for bulk imports.

`mosaik.protocol.calls.importing` sends such commands.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from mosaik.errors import CodecError
from mosaik.primitives.call_names import NAME_FIELD, name_in
from mosaik.primitives.session_header import command_of, split_effects

PACK_NAME: Final = "@pack"


class Pack(
    msgspec.Struct, frozen=True, tag=PACK_NAME, tag_field=NAME_FIELD, forbid_unknown_fields=True
):
    """A command that holds many encoded calls, so that they share one log entry.

    The command's result is the number of calls, counted from the first, that have succeeded. The remaining
    calls have had no effect.
    """

    calls: list[bytes]


class _Outcome(msgspec.Struct, array_like=True):
    """The status and the result of a command, which the log records before the changes that it made."""

    status: int
    result: object


_decode_outcome: Final = msgspec.msgpack.Decoder(_Outcome).decode
encode_pack: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Pack).decode
#: Every encoded pack starts with these bytes, and no other call does.
PACK_PREFIX: Final = encode_pack(Pack([]))[:-1]


def calls_in(pack: bytes) -> list[bytes]:
    """Return the calls of an encoded pack, or raise `CodecError`."""
    try:
        return _decode(pack).calls
    except msgspec.DecodeError as error:
        raise CodecError(f"not a pack of calls: {error}") from error


def logged_calls(payload: bytes) -> list[bytes]:
    """Return the encoded calls that a log entry has run: its command, or the successful calls of a `Pack`.

    The remaining calls of a `Pack` are left out, because the importer sends them again. Raise `CodecError` if
    the payload is malformed.
    """
    if (command := command_of(payload)) is None:
        return []
    if not command.startswith(PACK_PREFIX):
        return [command]
    try:
        count = _decode_outcome(split_effects(payload)[0] or b"").result
    except msgspec.DecodeError as error:
        raise CodecError(f"not the effects of a pack: {error}") from error
    return calls_in(command)[:count] if count and isinstance(count, int) else []


def names_in(pack: bytes, count: int) -> list[str]:
    """Return the method names of the first ``count`` calls of a `Pack`, which are those that succeeded."""
    return [*map(name_in, calls_in(pack)[:count])] if count else []


def edit_calls(call: bytes, edit: Callable[[bytes], bytes]) -> bytes:
    """Apply ``edit`` to an encoded call. If the call is a pack, apply ``edit`` to each call in the pack."""
    if not call.startswith(PACK_PREFIX):
        return edit(call)
    return encode_pack(Pack([*map(edit, calls_in(call))]))
