"""The events of a `Machine`, and their place in its snapshots.

Their chunks precede those of the declared state, and start with a byte that no attribute's name has.
A machine that has emitted nothing writes none.
"""

import logging
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final

import msgspec

from mosaik.machines.events import EventHistory
from mosaik.primitives.encoding.canonical import encode_canonical
from mosaik.primitives.encoding.codec import to_plain

#: An event that repeats the largest command still fits in a frame to a client.
_MAX_EVENT_BYTES: Final = 18 << 20
_MARK: Final = b"\0events"

log = logging.getLogger("mosaik.groups")


def _to_plain(value: Any) -> Any:
    """Convert a deque, which only state can hold, to a list, which a watcher can decode."""
    items: Any = value
    if isinstance(value, deque):
        return msgspec.Raw(encode_canonical(list(items), _encode))
    return to_plain(value)


_encode: Final = msgspec.msgpack.Encoder(enc_hook=_to_plain).encode


def is_event_chunk(chunk: bytes) -> bool:
    """Return True if a chunk of a snapshot belongs to the event history."""
    return chunk.startswith(_MARK)


class Emitter:
    """A machine's event history, and the events of the command that is being applied."""

    def __init__(self) -> None:
        self.history: Final = EventHistory()
        #: The key and the encoded value of each event, or None for one that cannot be delivered.
        self.pending: Final[list[tuple[str, bytes] | None]] = []

    def emit(self, key: str, value: object) -> None:
        """Encode an event and add it to `pending`. It does not raise for any value; see `Machine.emit`."""
        try:
            encoded = encode_canonical(value, _encode)
            size = len(key.encode()) + len(encoded)
            if size > _MAX_EVENT_BYTES:
                raise OverflowError(f"it has {size:,} bytes; the limit is {_MAX_EVENT_BYTES:,}")
        except (NotImplementedError, OverflowError, TypeError, ValueError) as error:
            log.error("the event %.100r is lost, so watchers get Compacted: %s", key, error)  # noqa: TRY400 - the message suffices
            self.pending.append(None)
        else:
            self.pending.append((key, encoded))

    def publish(self) -> None:
        """Move the pending events to the history."""
        for event in self.pending:
            if event is None:
                self.history.skip()
            else:
                self.history.append(*event)
        self.pending.clear()

    def snapshot(self) -> Iterator[bytes]:
        """Copy the history now, and return an iterator over its chunks."""
        chunks = self.history.snapshot() if self.history.revision else ()
        return (_MARK + chunk for chunk in chunks)

    def restore(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Replace the history with that of a snapshot, and return the remaining chunks."""
        remaining = iter(chunks)
        first = next(remaining, None)
        remaining = remaining if first is None else chain([first], remaining)
        self.history.clear()
        if first is not None and is_event_chunk(first):
            self.history.restore(chunk.removeprefix(_MARK) for chunk in remaining)
        return remaining
