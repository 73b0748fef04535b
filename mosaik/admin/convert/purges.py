"""Convert the steps of a purge. The purge's row in a snapshot is valid as it is."""

from typing import Final

from msgspec.msgpack import decode, encode

from mosaik.primitives.session_header import SESSION_MARK, SessionOp, stamp_of, unwrap

_PREFIX: Final = bytes([SESSION_MARK, SessionOp.PURGE])
#: By the tag of a step, how many of its items stay. The others listed members, which the log now shows.
_KEPT: Final = {0: 2, 2: 3}


def convert_purge_step(submitted: bytes) -> bytes:
    """Convert a submitted payload if it is a step of a purge. Return any other as it is."""
    if not submitted.startswith(_PREFIX, len(stamp_of(submitted))):
        return submitted
    header, _ = unwrap(submitted)
    assert header is not None
    step = decode(header.change, type=list[object])
    kept = next((count for tag, count in _KEPT.items() if step[:1] == [tag]), len(step))
    return submitted.removesuffix(header.change) + encode(step[:kept])
