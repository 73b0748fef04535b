"""The events of a `Machine`, and their place in its snapshots.

Their chunks precede those of the rows, and start with a mark.
A machine that has emitted nothing writes none.
"""

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from mosaik.errors import CodecError
from mosaik.state_machine.protocol.events import EventHistory
from mosaik.state_machine.values.event_codec import encode_event_value

_MARK: Final = b"\0events"


def encode_event(key: str, value: object) -> tuple[str, bytes]:
    """Return an event as effects hold it, or raise `CodecError`."""
    try:
        return str.encode(key).decode(), encode_event_value(value)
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
    if first is not None and first.startswith(_MARK):
        history.restore(chunk.removeprefix(_MARK) for chunk in remaining)
    return remaining
