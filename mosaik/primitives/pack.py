"""`Pack`, the command in which an import sends many calls of a `Machine`; see `mosaik.groups.importing`."""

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
    """Encoded calls that share a log entry.

    Its result is how many of the first calls have succeeded. The others have had no effect.
    """

    calls: list[bytes]


class _Outcome(msgspec.Struct, array_like=True):
    """The status and the result at the start of a command's encoded effects."""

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
    """Return the encoded calls that a log entry has run: its command, or a pack's successful calls.

    The importer sends the others of a pack again. Raise `CodecError` if the payload is malformed.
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
    """Return the names of the first ``count`` calls of a pack. These are the calls that succeeded."""
    return [*map(name_in, calls_in(pack)[:count])] if count else []


def edit_calls(call: bytes, edit: Callable[[bytes], bytes]) -> bytes:
    """Apply ``edit`` to an encoded call. If the call is a pack, apply ``edit`` to each call in the pack."""
    if not call.startswith(PACK_PREFIX):
        return edit(call)
    return encode_pack(Pack([*map(edit, calls_in(call))]))
