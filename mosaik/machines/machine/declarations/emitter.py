"""Save and restore the events that a `Machine` has published with `emit`, as chunks of its snapshot.

The event chunks precede the chunks of the rows, and start with `_PREFIX`. A machine that has emitted nothing
writes none.
"""

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from mosaik.state_machine.protocol.events import EventHistory

#: Each event names its classes and their fields.
#: Limit: The history of a `Machine`'s events
#: Value: By default {default(mosaik.state_machine.protocol.events.EventHistory, "max_events")} events, and
#:     {MAX_HISTORY_BYTES:size}
#: Beyond it: `Compacted` for a watcher that is further behind
#: Remedy: [Read the state again](docs/how-to/watch-changes.md).
MAX_HISTORY_BYTES: Final = 16 << 20
_PREFIX: Final = b"\0events"


def snapshot_events(history: EventHistory) -> Iterator[bytes]:
    """Copy the stored events now, and return an iterator over their chunks for a snapshot."""
    chunks = history.snapshot() if history.revision else ()
    return (_PREFIX + chunk for chunk in chunks)


def restore_events(history: EventHistory, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Replace the events in `history` with those at the start of a snapshot, and return its other chunks."""
    remaining = iter(chunks)
    first = next(remaining, None)
    remaining = remaining if first is None else chain([first], remaining)
    history.clear()
    if first is not None and first.startswith(_PREFIX):
        history.restore(chunk.removeprefix(_PREFIX) for chunk in remaining)
    return remaining
