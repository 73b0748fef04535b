"""Events, the bounded history in which a state machine keeps them, and the requests that read it.

An *event* tells watchers of one change of the state, and has a key. A *revision* is the number that orders
events. A reader gets one `EventPage` at a time.

Theory of operation
-------------------
Revisions are consecutive, and each has at least one event. A `Machine` takes a revision per event. In a
`KeyValue` store, all events of a command share one. A revision may then be too large for a page, so a
position is a revision and the number of events to ``skip`` in the next one.

The history keeps or drops a revision as a whole. It drops the oldest one only when the others alone
reach a limit. Otherwise one large delete would leave every watcher behind at once.

The history is replicated state. Only commands add to it, every member drops the same old events,
and snapshots include it. So a watcher can continue on any member. A slow watcher delays no one
else: it either finds its next event, in the history or among the member's `Holds`, or gets
`Compacted`. A watcher with a revision of an earlier cluster gets `Compacted` too, because
`EventHistory.start_at` continues above that revision.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate, chain, groupby, islice
from operator import attrgetter
from typing import Final, Generic, Protocol, TypeVar

import msgspec
from msgspec.structs import replace

from mosaik.encoding.chunks import decode_items, drain, encode_items
from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.errors import CodecError, Compacted, ConfigError
from mosaik.state_machine.protocol.holds import Holds, Scope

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


class Item(
    msgspec.Struct, frozen=True, array_like=True, tag=True, gc=False, forbid_unknown_fields=True
):
    """A key of a `KeyValue` store with its value.

    Attributes:
        key: The key.
        value: The value.
        revision: The store's revision, which counts its changes, at the last put of this key.
        lease: The id of the lease whose expiry or revocation deletes the key, or 0. A key with a TTL has a
            lease of its own.
        create_revision: The revision of the put that created the key.
        version: The number of puts since the key was last created.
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
        """The `KeyValue` key and value that this event stored, with their metadata.

        It is None for a deletion, and unless the watch has asked for details.
        """
        if self.lease is None or not isinstance(self.value, bytes):
            return None
        old = self.previous
        created, version = (old.create_revision, old.version) if old else (self.revision, 0)
        return Item(self.key, self.value, self.revision, self.lease, created, version + 1)


StoredEvent = Event[bytes | None]


class EventRequest(msgspec.Struct, frozen=True, array_like=True):
    """A request for a state machine's events for `key`, or with `prefix` for all keys that start with it.

    The request asks for up to `limit` events (1 to 1,000) with a revision above `since`, in increasing order,
    and waits up to `wait` seconds (0 to 60) for one. A `since` of 0 asks for every event that there has been.
    If `since` is None, the reply has no events and gives the current revision, as of a linearizable read.
    `skip` is the `EventPage.skip` of the previous page. With `details`, the events have `Event.previous` and
    `Event.item`. A value outside its range raises `ConfigError`.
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


class EventPage(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The reply to an `EventRequest`: the matching events, in order.

    `revision` and `skip` say where the next request continues: after all events up to the number `revision`,
    and after the first `skip` events of the next revision. That position also advances past events that do
    not match.
    """

    events: tuple[Event[bytes | None], ...]
    revision: int
    skip: int = 0

    def next_request(self, request: EventRequest) -> EventRequest:
        """Return the request that continues after this page."""
        return replace(request, since=self.revision, skip=self.skip)


class Follower(Protocol):
    """The receiver of the events that a member pushes to one request."""

    def add(self, page: EventPage, cluster: bytes, /) -> None:
        """Receive the next events of the request. ``cluster`` is the id of the cluster that sent them."""

    def is_awaited(self) -> bool:
        """Return True if a reader is waiting for events.

        Otherwise the client may cancel this request, to stay within its limit of open watches.
        """
        ...


def size_of(event: StoredEvent) -> int:
    """Return an event's size in bytes, as counted towards the size limits of replies and of the history."""
    size = len(event.key) + len(event.value or b"")
    return size if event.previous is None else size + len(event.previous.value)


_revision_of: Final = attrgetter("revision")
#: Takes the place of a dropped event, until so many have gathered that the others are moved up.
_DROPPED: Final[StoredEvent] = Event(0, "", None)
_MAX_DROPPED: Final = 4096
#: The revision, the beginning, and the number of events that are kept.
_Header = tuple[int, int, int]
_header_codec: Final[Codec[_Header]] = PlainCodec(_Header)


class EventHistory:
    """The most recent events of a state machine, from which watches are served.

    See `Internals.event_history`. The events have consecutive revisions, and the oldest revisions are dropped
    at a limit. The limits must be equal on all members, and the oldest revision may exceed them. The limit in
    bytes counts keys, values and previous values. It is `state_bytes`, the size of the state as the machine
    maintains it, but at least `min_bytes` and at most `max_bytes`. `has_internal_keys` hides the keys that
    start with `INTERNAL` from requests for all keys.

    Attributes:
        revision: The revision of the newest event, or the revision at which the cluster started.
        compacted: The newest revision that was dropped. It is the lowest valid ``since``.
        pending: The events of the command that is being applied, until `commit`.
        before_drop: The callbacks of this member's readers, which are not part of the state. Before events
            are dropped, each is called with the next value of `compacted`, as its last chance to scan them.
        holds: The dropped events that this member keeps for its slow readers. They are no part of the state.
            None outside a group.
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
        self.default_limits: Final = max_events, min_bytes or max_bytes, max_bytes
        self.set_limits(0, 0)
        self.holds: Holds[StoredEvent] | None = None
        self.state_bytes = 0
        self._has_internal_keys: Final = has_internal_keys
        self.pending: Final[list[StoredEvent]] = []
        self.before_drop: Final[list[Callable[[int], None]]] = []
        self.clear()

    def set_limits(self, max_events: int, max_bytes: int) -> None:
        """Override the limits that were passed to the constructor. 0 restores the constructor's limit.

        The next `trim` applies the new limits.
        """
        events, least, most = self.default_limits
        self.chosen_limits = max_events, max_bytes
        self.max_events = max_events or events
        self.min_bytes, self.max_bytes = max_bytes or least, max_bytes or most

    @property
    def byte_limit(self) -> int:
        """How many bytes of events to keep: the size of the state, within `min_bytes` and `max_bytes`."""
        return max(self.min_bytes, min(self.state_bytes, self.max_bytes))

    def clear(self, revision: int = 0) -> None:
        """Empty the history as if there had never been an event, and number the next one ``revision + 1``."""
        #: The revision before the very first event. A ``since`` of 0 stands for it.
        self._beginning = revision
        self.pending.clear()
        self._drop_all(revision)

    def _drop_all(self, revision: int) -> None:
        self.revision = self.compacted = revision
        #: The events from position `_start` on are kept. Unlike a deque, a list can be bisected.
        self._events: list[StoredEvent] = []
        self._start = 0
        #: The cumulative size before each event, and after the last one.
        self._offsets = array("q", [0])
        self.end_holds()

    def end_holds(self) -> None:
        """Discard the old events that were kept only for slow readers. Those readers get `Compacted`."""
        if self.holds is not None:
            self.holds = self.holds.emptied()

    def __getstate__(self) -> dict[str, object]:
        """Return the state for comparing replicas, without the dropped events and the local readers.

        Equal replicas may differ in those.
        """
        start, base = self._start, self._offsets[self._start]
        offsets = array("q", [each - base for each in self._offsets[start:]])
        kept = {"_events": self._events[start:], "_start": 0, "_offsets": offsets}
        return {**vars(self), **kept, "before_drop": [], "holds": None}

    @property
    def revision_so_far(self) -> int:
        """The revision number that the history will have once the current command's events are committed."""
        return self.revision + bool(self.pending)

    def append(self, key: str, value: bytes | None) -> int:
        """Add one event under the next revision number, and return that number."""
        self.publish([Event(self.revision + 1, key, value)], [len(key) + len(value or b"")])
        return self.revision

    def commit(self) -> None:
        """Add the current command's events, if it has any, to the history under one new revision number."""
        if self.pending:
            self.publish(self.pending, map(size_of, self.pending))
            self.pending.clear()

    def publish(self, events: list[StoredEvent], sizes: Iterable[int]) -> None:
        """Add events that already have the next revision numbers, and drop the oldest ones beyond the limits.

        ``sizes`` are the events' bytes. Adding several revisions at once has the same result as one call per
        revision, unless a revision adds more to `state_bytes` than the size of its events.
        """
        kept, offsets = self._events, self._offsets
        kept += events
        offsets.extend(accumulate(sizes, initial=offsets.pop()))
        self.revision = events[-1].revision
        self.trim()

    def trim(self) -> None:
        """Drop the oldest events, a whole revision at a time, to keep to the limits on count and bytes."""
        kept, offsets, limit = self._events, self._offsets, self.byte_limit
        # The last position from which on the events reach a limit.
        at = max(len(kept) - self.max_events, bisect_right(offsets, offsets[-1] - limit) - 1)
        if at > self._start:
            self.drop_before(kept[at].revision)

    def drop_before(self, revision: int) -> None:
        """Drop the events whose revision number is below ``revision``."""
        if revision <= self.compacted + 1:
            return
        for notify in self.before_drop:
            notify(revision - 1)
        start, stop = self._start, self._position_of(revision)
        self.compacted = revision - 1
        if self.holds is not None and self.holds.oldest < self.compacted:
            size = self._offsets[stop] - self._offsets[start]
            self.holds.on_dropped(self._events[start:stop], size)
        if stop > _MAX_DROPPED:
            del self._events[:stop], self._offsets[:stop]
            self._start = 0
        else:
            self._events[start:stop] = [_DROPPED] * (stop - start)
            self._start = stop

    def _position_of(self, revision: int) -> int:
        """Return the list index of a revision's first event.

        The revision must be kept, or be the next one.
        """
        # The bounds are equal if every revision has one event.
        lowest = self._start + revision - self.compacted - 1
        highest = len(self._events) - (self.revision + 1 - revision)
        return bisect_left(self._events, revision, lowest, highest, key=_revision_of)

    def matches(self, request: EventRequest, key: str) -> bool:
        """Return True if a request selects the events with this key."""
        if not request.prefix:
            return key == request.key
        if request.key:
            return key.startswith(request.key)
        return not (self._has_internal_keys and key.startswith(INTERNAL))

    def start_at(self, origin: int) -> None:
        """Drop all events, and continue the revision numbers from ``origin`` or above.

        This is called when a new cluster begins, as after a restore; see `StateMachine.on_new_cluster`.
        """
        revision = max(origin, self.revision + 1)
        if self.revision == self._beginning:
            self._beginning = revision
        self._drop_all(revision)

    def skip_to(self, revision: int) -> None:
        """Drop all events and advance to ``revision`` or above, as if the events up to it were dropped."""
        self._drop_all(max(revision, self.revision + 1))

    def count_after(self, since: int) -> int:
        """Return how many events are kept after revision ``since``, which must not be in the future."""
        return len(self._events) - self._position_of(max(since, self.compacted) + 1)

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
        revisions = self._revisions_after(since)
        start = self._position_of(revisions.start) if revisions else len(self._events)
        return map(self._events.__getitem__, range(start, len(self._events)))

    def reaches(self, scope: Scope, since: int) -> bool:
        """Return True if this member still has the events after revision ``since`` for a range of keys.

        That includes events that were kept only for this member's slow readers. A command must not call this,
        because the answer differs between members.
        """
        return since >= self.compacted or bool(self.holds and self.holds.covers(scope, since))

    def hold(self, scope: Scope, since: int, wait: float = 0.0) -> None:
        """Keep the events after revision ``since`` in a key range for a reader, even beyond the limits.

        They are kept for ``wait`` seconds, plus the time until the reader's next request is expected. Nothing
        happens if those events are gone already.
        """
        since = since or self._beginning
        if self.holds is not None and self.reaches(scope, since):
            self.holds.add(scope, since, wait)

    def release(self, scope: Scope, since: int) -> None:
        """Stop keeping the events that one call of `hold` with the same arguments has kept for a reader."""
        if self.holds is not None:
            self.holds.release(scope, since or self._beginning)

    def split(
        self, scope: Scope | None, since: int, skip: int
    ) -> tuple[Iterator[StoredEvent], Iterator[StoredEvent]]:
        """Return the events after revision ``since`` as two iterators: the first ``skip``, and the rest.

        The first iterator has only events of the revision that follows ``since``. Unlike `after`, this also
        uses the dropped events that were kept for slow readers of the key range ``scope``. Among those,
        revisions without a key in ``scope`` may be missing. Raises `Compacted` if needed events are gone.
        """
        since, holds = since or self._beginning, self.holds
        if since < self.compacted and scope and holds and holds.covers(scope, since):
            spared = holds.after(scope, since)
            first = next(spared, list[StoredEvent]())
            skip = skip if first and first[0].revision == since + 1 else 0
            rest = map(first.__getitem__, range(skip, len(first)))
            later = chain(rest, chain.from_iterable(spared), self.after(self.compacted))
            return islice(first, skip), later
        revisions, get, stop = (
            self._revisions_after(since),
            self._events.__getitem__,
            len(self._events),
        )
        start = middle = self._position_of(revisions.start) if revisions else stop
        if revisions and skip:
            middle = min(start + skip, self._position_of(revisions.start + 1))
        return map(get, range(start, middle)), map(get, range(middle, stop))

    def read(self, request: EventRequest, since: int, scope: Scope | None = None) -> EventPage:
        """Return one page of the matching events after revision ``since``.

        Raise `Compacted` if they are gone.
        """
        found: list[StoredEvent] = []
        skip = request.skip if since == request.since else 0
        # The revision that is being scanned, and the value of `scanned` at its first event.
        revision, first, size = (since or self._beginning) + 1, -skip, 0
        for scanned, event in enumerate(self.split(scope, since, skip)[1]):
            if event.revision != revision:
                revision, first = event.revision, scanned
            if len(found) == request.limit or size >= MAX_PAGE_BYTES or scanned == MAX_SCANNED:
                return EventPage(tuple(found), revision - 1, scanned - first)
            if self.matches(request, event.key):
                brief = event if request.details else Event(event.revision, event.key, event.value)
                found.append(brief)
                size += size_of(brief)
        return EventPage(tuple(found), max(since, self.revision))

    def snapshot(self) -> Iterator[bytes]:
        """Copy the history now, and return an iterator that encodes the copy in chunks."""
        events = self._events[self._start :]
        header = _header_codec.encode((self.revision, self._beginning, len(events)))
        return chain([header], encode_items(drain(events)))

    def restore(self, chunks: Iterator[bytes]) -> None:
        """Replace the history with a snapshot's.

        Any chunks after those of the history stay in the iterator.
        """
        newest, beginning, count = _header_codec.decode(next(chunks, b""))
        self.clear(newest)
        self._beginning = beginning
        # `publish` could drop events that the other members keep, if the state has shrunk.
        for events in decode_items(chunks, StoredEvent, count):
            self._events += events
            self._offsets.extend(accumulate(map(size_of, events), initial=self._offsets.pop()))
        revisions = [revision for revision, _ in groupby(self._events, _revision_of)]
        self.compacted = newest - len(revisions)
        if revisions != list(range(self.compacted + 1, newest + 1)):
            raise CodecError(f"the snapshot lacks some events up to revision {newest}")
