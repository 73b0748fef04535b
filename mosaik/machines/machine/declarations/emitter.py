"""The events of a `Machine`, and their place in its snapshots.

Their chunks precede those of the rows, and start with a mark.
A machine that has emitted nothing writes none.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final

import msgspec

from mosaik.errors import CodecError
from mosaik.machines.protocol.events import EventHistory
from mosaik.machines.values.table import Table
from mosaik.primitives.encoding.canonical import encode_canonical
from mosaik.primitives.encoding.codec import to_plain

_MARK: Final = b"\0events"


def _to_plain(value: Any) -> Any:
    """Convert the containers that only state can hold to those that a watcher can decode."""
    items: Any = value
    if isinstance(value, deque):
        return msgspec.Raw(encode_canonical(list(items), _encode))
    if isinstance(value, Table):
        return msgspec.Raw(encode_canonical(dict(items.items()), _encode))
    return to_plain(value)


_encode: Final = msgspec.msgpack.Encoder(enc_hook=_to_plain).encode


def is_event_chunk(chunk: bytes) -> bool:
    """Return True if a chunk of a snapshot belongs to the event history."""
    return chunk.startswith(_MARK)


def encode_event(key: str, value: object) -> tuple[str, bytes]:
    """Return an event as effects hold it, or raise `CodecError`."""
    try:
        return str.encode(key).decode(), encode_canonical(value, _encode)
    except (NotImplementedError, OverflowError, TypeError, ValueError) as error:
        raise CodecError(
            f"the event {key!r:.100} cannot be encoded: {error}. Its key must be text, and its "
            "value one that a command could take as an argument"
        ) from error


def snapshot_events(history: EventHistory) -> Iterator[bytes]:
    """Copy the history now, and return an iterator over its chunks."""
    chunks = history.snapshot() if history.revision else ()
    return (_MARK + chunk for chunk in chunks)


def restore_events(history: EventHistory, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Replace the history with that of a snapshot, and return the remaining chunks."""
    remaining = iter(chunks)
    first = next(remaining, None)
    remaining = remaining if first is None else chain([first], remaining)
    history.clear()
    if first is not None and is_event_chunk(first):
        history.restore(chunk.removeprefix(_MARK) for chunk in remaining)
    return remaining
