"""Events, the bounded history in which a state machine keeps them, and the requests that read it.

Theory of operation
-------------------
Revisions are consecutive, and each has at least one event. A `Machine` takes a revision per event. In a
`KeyValue` store, all events of a command share one. A revision may then be too large for a page, so a
position is a revision and the number of events to ``skip`` in the next one.

The history keeps or drops a revision as a whole. It drops the oldest one only when the others alone
reach a limit. Otherwise one large delete would leave every watcher behind at once.

The history is replicated state. Only commands add to it, every member drops the same old events,
and snapshots include it. So a watcher can continue on any member. Members keep no position for a
watcher, which makes a slow watcher free: it either finds its next event or gets `Compacted`.
So does a revision of an earlier cluster, because `EventHistory.start_at` continues above it.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, groupby
from operator import attrgetter
from typing import Final, Generic, TypeVar

import msgspec
from msgspec.structs import replace

from mosaik.errors import CodecError, Compacted, ConfigError
from mosaik.primitives.encoding.chunks import decode_records, drain, encode_records
from mosaik.primitives.encoding.codec import Codec

V_co = TypeVar("V_co", covariant=True)

#: The first character of the keys that `KeyValue` itself uses. No other key contains it.
INTERNAL: Final = "\U0010ff00"
#: The most events in one page.
MAX_PAGE_EVENTS: Final = 1000
#: A page ends with the event that takes it to this many bytes.
MAX_PAGE_BYTES: Final = 256 << 10
#: The longest time that a request may wait, in seconds.
MAX_WAIT: Final = 60.0
#: The bytes of events that are kept however small the state is.
MIN_HISTORY_BYTES: Final = 4 << 20
#: The most events that one request examines. That takes about a millisecond.
MAX_SCANNED: Final = 5000


class Item(msgspec.Struct, frozen=True, array_like=True, tag=True, gc=False):
    """A key of a `KeyValue` store with its value.

    Attributes:
        key: The key.
        value: The value.
        revision: The revision of the last put of this key.
        lease: The id of the lease whose end deletes the key, or 0. A key with a TTL has its own.
        create_revision: The revision of the put that created the key.
        version: The number of puts since the key last did not exist.
    """

    key: str
    value: bytes
    revision: int
    lease: int
    create_revision: int
    version: int


class Event(msgspec.Struct, Generic[V_co], frozen=True, array_like=True, gc=False):
    """One change of a state machine.

    Attributes:
        revision: The revision of the change. In a `KeyValue` store, the changes of one command share
            it. To resume a watch, save `Watch.revision` instead.
        key: The key that changed, or the key under which a `Machine` emitted the event.
        value: The new value. In a `KeyValue` store, None means that the key was deleted or expired.
        previous: The item that was replaced or deleted, if the watch has asked for details.
        lease: The new item's lease or 0, if the watch has asked for details.
    """

    revision: int
    key: str
    value: V_co
    previous: Item | None = None
    lease: int | None = None

    @property
    def item(self) -> Item | None:
        """The item that was put, if the watch has asked for details."""
        if self.lease is None or not isinstance(self.value, bytes):
            return None
        old = self.previous
        created, version = (old.create_revision, old.version) if old else (self.revision, 0)
        return Item(self.key, self.value, self.revision, self.lease, created, version + 1)


StoredEvent = Event[bytes | None]


class EventRequest(msgspec.Struct, frozen=True, array_like=True):
    """A request for the events of `key`, or with `prefix` of all keys that start with it.

    It asks for 1 to 1,000 events with a revision above `since`, and waits 0 to 60 seconds for one. A `since`
    of 0 asks for every event that there has been. With None, the reply has no events and gives the current
    revision, as of a linearizable read. `skip` is that of the previous page. With `details`, the events
    have `Event.previous` and `Event.item`.
    """

    key: str = ""
    prefix: bool = True
    since: int | None = None
    limit: int = MAX_PAGE_EVENTS
    wait: float = 5.0
    skip: int = 0
    details: bool = False

    def __post_init__(self) -> None:
        if self.since is not None and self.since < 0:
            raise ConfigError(f"since must be a revision of 0 or more, not {self.since}")
        if not 0 <= self.skip < 1 << 31:
            raise ConfigError(f"skip must be that of the previous page, not {self.skip}")
        if not 1 <= self.limit <= MAX_PAGE_EVENTS:
            raise ConfigError(f"limit must be from 1 to {MAX_PAGE_EVENTS}, not {self.limit}")
        if not 0 <= self.wait <= MAX_WAIT:
            raise ConfigError(f"wait must be from 0 to {MAX_WAIT:g} seconds, not {self.wait}")


class EventPage(msgspec.Struct, frozen=True, array_like=True):
    """The reply to an `EventRequest`: the matching events, in order.

    It covers everything up to `revision`, and the first `skip` events of the next revision. That position
    also advances past events that do not match.
    """

    events: tuple[Event[bytes | None], ...]
    revision: int
    skip: int = 0

    def next_request(self, request: EventRequest) -> EventRequest:
        """Return the request that continues after this page."""
        return replace(request, since=self.revision, skip=self.skip)


class _Revision(msgspec.Struct, gc=False):
    """The events of one revision, their bytes, and the number of events up to and including them."""

    events: tuple[StoredEvent, ...]
    size: int
    total: int


def _size_of(event: StoredEvent) -> int:
    size = len(event.key) + len(event.value or b"")
    return size if event.previous is None else size + len(event.previous.value)


_events_of: Final = attrgetter("events")
#: The revision, the beginning, the number of all events so far, and the number of those that are kept.
_Header = tuple[int, int, int, int]
_header_codec: Final[Codec[_Header]] = Codec(_Header)


class EventHistory:
    """The most recent events of a state machine. See `Internals.event_history`.

    The limits must be equal on all members, and the oldest revision may exceed them. `max_bytes` counts keys,
    values and previous values. Beyond `min_bytes`, the limit is `state_bytes`, which the machine maintains.
    `has_internal_keys` hides the keys that start with `INTERNAL` from requests for all keys.

    Attributes:
        revision: That of the newest event, or that at which the cluster started.
        compacted: The newest revision that was dropped. It is the lowest valid ``since``.
        pending: The events of the command that is being applied, until `commit`.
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
        self.pending: Final[list[StoredEvent]] = []
        self.clear()

    def clear(self, revision: int = 0) -> None:
        """Return to the state before the first event, at ``revision``."""
        #: The revision before the very first event. A ``since`` of 0 stands for it.
        self._beginning = revision
        self.pending.clear()
        self._drop_all(revision)

    def _drop_all(self, revision: int) -> None:
        self.revision = self.compacted = revision
        #: Unlike a deque, a dict finds a revision in the middle in constant time.
        self._revisions: dict[int, _Revision] = {}
        self._bytes = self._total = self._dropped = 0

    @property
    def revision_so_far(self) -> int:
        """The revision that includes the pending events."""
        return self.revision + bool(self.pending)

    def append(self, key: str, value: bytes | None) -> int:
        """Add an event with a revision of its own, and return that."""
        return self.publish((Event(self.revision + 1, key, value),), len(key) + len(value or b""))

    def commit(self) -> None:
        """Make the pending events the next revision, if there are any."""
        if self.pending:
            self.publish(tuple(self.pending), sum(map(_size_of, self.pending)))
            self.pending.clear()

    def publish(self, events: tuple[StoredEvent, ...], size: int) -> int:
        """Add the next revision, whose events have ``size`` bytes, and return it."""
        revisions = self._revisions
        revision = self.revision = self.revision + 1
        total = self._total = self._total + len(events)
        revisions[revision] = _Revision(events, size, total)
        size += self._bytes
        while True:
            oldest = revisions[self.compacted + 1]
            rest = size - oldest.size
            if total - oldest.total < self.max_events and (
                rest < self.min_bytes or (rest < self.state_bytes and rest < self.max_bytes)
            ):
                self._bytes = size
                return revision
            size, self._dropped = rest, oldest.total
            self.compacted += 1
            del revisions[self.compacted]

    def drop_before(self, revision: int) -> None:
        """Drop the revisions below ``revision``."""
        while self.compacted + 1 < revision:
            self.compacted += 1
            oldest = self._revisions.pop(self.compacted)
            self._bytes, self._dropped = self._bytes - oldest.size, oldest.total

    def skip(self) -> None:
        """Count an event that cannot be delivered. Watchers that would miss it get `Compacted`."""
        self._drop_all(self.revision + 1)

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
        self._drop_all(revision)

    def count_after(self, since: int) -> int:
        """Return the number of events that are kept after a revision which is not in the future."""
        return self._total - (
            self._revisions[since].total if since > self.compacted else self._dropped
        )

    def _revisions_after(self, since: int) -> range:
        since = since or self._beginning
        if since < self.compacted:
            raise Compacted(
                f"the events after revision {since} are no longer kept, or belong to an earlier "
                f"cluster; the history starts after revision {self.compacted}. Get the current "
                "revision, read the state again, and watch from that revision"
            )
        return range(since + 1, self.revision + 1)

    def after(self, since: int) -> Iterator[StoredEvent]:
        """Return the events after revision ``since``, in order. Raise `Compacted` if some were dropped."""
        revisions = map(self._revisions.__getitem__, self._revisions_after(since))
        return chain.from_iterable(map(_events_of, revisions))

    def read(self, request: EventRequest, since: int) -> EventPage:
        """Return one page of the matching events after ``since``. Raise `Compacted` as `after` does."""
        found: list[StoredEvent] = []
        skip = request.skip if since == request.since else 0
        size = scanned = 0
        for revision in self._revisions_after(since):
            events = self._revisions[revision].events
            for position in range(skip, len(events)):
                if len(found) == request.limit or size >= MAX_PAGE_BYTES or scanned == MAX_SCANNED:
                    return EventPage(tuple(found), revision - 1, position)
                scanned += 1
                if self.matches(request, (event := events[position]).key):
                    found.append(
                        event if request.details else Event(revision, event.key, event.value)
                    )
                    size += _size_of(found[-1])
            skip = 0
        return EventPage(tuple(found), max(since, self.revision))

    def snapshot(self) -> Iterator[bytes]:
        """Copy the history now, and return an iterator that encodes the copy in chunks."""
        header = (self.revision, self._beginning, self._total, self._total - self._dropped)
        events = chain.from_iterable(map(_events_of, drain(list(self._revisions.values()))))
        return chain([_header_codec.encode(header)], encode_records(events))

    def restore(self, chunks: Iterator[bytes]) -> None:
        """Replace the history. Take only the chunks that `snapshot` produced from the iterator."""
        newest, beginning, total, count = _header_codec.decode(next(chunks, b""))
        self.clear(newest)
        self._beginning, self._total, self._dropped = beginning, total - count, total - count
        stored = chain.from_iterable(decode_records(chunks, StoredEvent, count))
        # `publish` could drop events that the other members keep, if the state has shrunk.
        for revision, group in groupby(stored, attrgetter("revision")):
            size = sum(map(_size_of, events := tuple(group)))
            self._total += len(events)
            self._bytes += size
            self._revisions[revision] = _Revision(events, size, self._total)
        self.compacted = newest - len(self._revisions)
        if any(each not in self._revisions for each in range(self.compacted + 1, newest + 1)):
            raise CodecError(f"the snapshot lacks some events up to revision {newest}")
