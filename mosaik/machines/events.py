"""Events, the bounded history in which a state machine keeps them, and the requests that read it.

Theory of operation
-------------------
Every event has its own revision, one higher than that of the previous event. A command that makes
several changes takes several consecutive revisions. A revision therefore identifies a position
between two events, and a watcher can resume after any event without losing the rest of a command.

The history is replicated state. Only commands add to it, every member drops the same old events,
and snapshots include it. So a watcher can continue on any member. Members keep no position for a
watcher, which makes a slow watcher free: it either finds its next event or gets `Compacted`.
So does a revision of an earlier cluster, because `EventHistory.start_at` continues above it.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Final, Generic, TypeVar

import msgspec

from mosaik.errors import CodecError, Compacted, ConfigError
from mosaik.primitives.encoding.chunks import decode_records, drain, encode_records
from mosaik.primitives.encoding.codec import Codec

V_co = TypeVar("V_co", covariant=True)

#: The first character of the keys that `KeyValue` itself uses. The empty prefix does not match them.
INTERNAL: Final = "\0"
#: The most events in one page.
MAX_PAGE_EVENTS: Final = 1000
#: A page ends with the event that takes it to this many bytes.
MAX_PAGE_BYTES: Final = 256 << 10
#: The longest time that a request may wait, in seconds.
MAX_WAIT: Final = 60.0
#: The bytes of events that are kept however small the state is. The largest transaction fits.
MIN_HISTORY_BYTES: Final = 4 << 20
#: The most events that one request examines. That takes about a millisecond.
MAX_SCANNED: Final = 5000


class Event(msgspec.Struct, Generic[V_co], frozen=True, array_like=True, gc=False):
    """One change of a state machine.

    Attributes:
        revision: The event's position in the history. Pass it as ``since`` to resume after it.
        key: The key that changed, or the key under which a `Machine` emitted the event.
        value: The new value. In a `KeyValue` store, None means that the key was deleted or expired.
    """

    revision: int
    key: str
    value: V_co


StoredEvent = Event[bytes | None]


class EventRequest(msgspec.Struct, frozen=True, array_like=True):
    """A request for the events of `key`, or with `prefix` of all keys that start with it.

    It asks for 1 to 1,000 events with a revision above `since`, and waits 0 to 60 seconds for one. A `since`
    of 0 asks for every event that there has been. With None, the reply has no events and gives the current
    revision, as of a linearizable read.
    """

    key: str = ""
    prefix: bool = True
    since: int | None = None
    limit: int = MAX_PAGE_EVENTS
    wait: float = 5.0

    def __post_init__(self) -> None:
        if self.since is not None and self.since < 0:
            raise ConfigError(f"since must be a revision of 0 or more, not {self.since}")
        if not 1 <= self.limit <= MAX_PAGE_EVENTS:
            raise ConfigError(f"limit must be from 1 to {MAX_PAGE_EVENTS}, not {self.limit}")
        if not 0 <= self.wait <= MAX_WAIT:
            raise ConfigError(f"wait must be from 0 to {MAX_WAIT:g} seconds, not {self.wait}")


class EventPage(msgspec.Struct, frozen=True, array_like=True):
    """The reply to an `EventRequest`: every matching event up to `revision`, in order.

    `revision` is the ``since`` of the next request. It also advances past events that do not match.
    """

    events: tuple[Event[bytes | None], ...]
    revision: int


_header_codec: Final[Codec[tuple[int, int, int]]] = Codec(tuple[int, int, int])


class EventHistory:
    """The most recent events of a state machine. See `Internals.event_history`.

    The limits must be equal on all members. The newest event is always kept. `max_bytes` counts keys and
    values. Beyond `min_bytes`, the events take no more than `state_bytes`, which the machine maintains.
    `has_internal_keys` hides the keys that start with NUL from requests for all keys. `revision` is
    that of the newest event, or that at which the cluster started.
    """

    def __init__(
        self,
        max_events: int = 100_000,
        max_bytes: int = MIN_HISTORY_BYTES,
        *,
        min_bytes: int | None = None,
        has_internal_keys: bool = False,
    ) -> None:
        if max_events < 1 or max_bytes < 1:
            raise ConfigError(
                f"the limits of an event history must be positive, not {max_events} events "
                f"and {max_bytes} bytes"
            )
        self.max_events: Final = max_events
        self.max_bytes: Final = max_bytes
        self.min_bytes: Final = min_bytes or max_bytes
        self.state_bytes = 0
        self._has_internal_keys: Final = has_internal_keys
        self.revision = 0
        #: The revision before the very first event. A ``since`` of 0 stands for it.
        self._beginning = 0
        #: By revision. Unlike a deque, a dict finds an event in the middle in constant time.
        self._events: dict[int, StoredEvent] = {}
        self._bytes = 0

    @property
    def compacted(self) -> int:
        """The revision of the newest event that was dropped. It is the lowest valid ``since``."""
        return self.revision - len(self._events)

    def append(self, key: str, value: bytes | None) -> int:
        """Add an event and return its revision. Call this only while applying a command."""
        events = self._events
        revision = self.revision = self.revision + 1
        events[revision] = Event(revision, key, value)
        size = self._bytes + len(key) + len(value or b"")
        count = len(events)
        while count > self.max_events or (
            size > self.min_bytes and size > min(self.state_bytes, self.max_bytes) and count > 1
        ):
            count -= 1
            oldest = events.pop(revision - count)
            size -= len(oldest.key) + len(oldest.value or b"")
        self._bytes = size
        return revision

    def skip(self) -> None:
        """Count an event that cannot be delivered. Watchers that would miss it get `Compacted`."""
        self.revision, self._events, self._bytes = self.revision + 1, {}, 0

    def matches(self, request: EventRequest, key: str) -> bool:
        """Return True if a request selects the events with this key."""
        if not request.prefix:
            return key == request.key
        if request.key:
            return key.startswith(request.key)
        return not (self._has_internal_keys and key.startswith(INTERNAL))

    def start_at(self, origin: int) -> None:
        """Drop all events, and continue from ``origin`` or above; see `StateMachine.on_new_cluster`."""
        revision = max(origin, self.revision + 1)
        if self.revision == self._beginning:
            self._beginning = revision
        self.revision, self._events, self._bytes = revision, {}, 0

    def after(self, since: int) -> Iterator[StoredEvent]:
        """Return the events after revision ``since``, in order. Raise `Compacted` if some were dropped."""
        since = since or self._beginning
        if since < self.compacted:
            raise Compacted(
                f"the events after revision {since} are no longer kept, or belong to an earlier "
                f"cluster; the history starts after revision {self.compacted}. Get the current "
                "revision, read the state again, and watch from that revision"
            )
        return map(self._events.__getitem__, range(since + 1, self.revision + 1))

    def read(self, request: EventRequest, since: int) -> EventPage:
        """Return one page of the matching events after ``since``. Raise `Compacted` as `after` does."""
        found: list[StoredEvent] = []
        since = since or self._beginning
        size, position = 0, since
        for event in self.after(since):
            position = event.revision
            if self.matches(request, event.key):
                found.append(event)
                size += len(event.key) + len(event.value or b"")
                if len(found) == request.limit or size >= MAX_PAGE_BYTES:
                    break
            if position - since == MAX_SCANNED:
                break
        return EventPage(tuple(found), position)

    def clear(self) -> None:
        self.revision, self._beginning, self._events, self._bytes = 0, 0, {}, 0

    def snapshot(self) -> Iterator[bytes]:
        """Copy the history now, and return an iterator that encodes the copy in chunks."""
        header = _header_codec.encode((self.revision, len(self._events), self._beginning))
        return chain([header], encode_records(drain(list(self._events.values()))))

    def restore(self, chunks: Iterator[bytes]) -> None:
        """Replace the history. Take only the chunks that `snapshot` produced from the iterator."""
        revision, count, beginning = _header_codec.decode(next(chunks, b""))
        self.clear()
        self.revision, self._beginning = revision - count, beginning
        for event in chain.from_iterable(decode_records(chunks, StoredEvent, count)):
            # `append` could drop events that the other members keep, if the state has shrunk.
            self.revision += 1
            if event.revision != self.revision:
                raise CodecError(f"the snapshot's events lack revision {self.revision}")
            self._events[event.revision] = event
            self._bytes += len(event.key) + len(event.value or b"")
