"""The events of a `Machine`, and their place in its snapshots.

Their chunks precede those of the declared state, and start with a byte that no attribute's name has.
A machine that has emitted nothing writes none.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final

from mosaik.machines.events import EventHistory
from mosaik.primitives.encoding.codec import Codec

#: An event that repeats the largest command still fits in a frame to a client.
_MAX_EVENT_BYTES: Final = 18 << 20
_MARK: Final = b"\0events"
_codec: Final[Codec[Any]] = Codec(Any, limit=sys.maxsize)


class Emitter:
    """A machine's event history, and the events of the command that is being applied."""

    def __init__(self) -> None:
        self.history: Final = EventHistory()
        self.pending: Final[list[tuple[str, bytes]]] = []

    def emit(self, key: str, value: object) -> None:
        """Encode an event and add it to `pending`; see `Machine.emit`."""
        self.pending.append((key, _codec.encode_canonical(value)))

    def publish(self) -> None:
        """Move the pending events to the history."""
        for key, value in self.pending:
            if len(key.encode()) + len(value) > _MAX_EVENT_BYTES:
                self.history.skip()
            else:
                self.history.append(key, value)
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
        if first is not None and first.startswith(_MARK):
            self.history.restore(chunk.removeprefix(_MARK) for chunk in remaining)
        return remaining
