"""Keeps old events for slow readers (watches and range reads) after the event history has dropped them.

Theory of operation
-------------------
The history is replicated state, so it cannot wait for a reader. But one large command can turn it over
between two steps of a read, or two requests of a watch. Such a reader asks for a *hold* on its keys and its
last revision. Holds belong to one member. A command may add one, but never depends on one.

A hold costs nothing until the history overtakes it. From then on, dropped events are sifted in batches, and
the revisions that concern a hold are spared. They stay whole, so that a position's ``skip`` keeps its
meaning. Writes to other keys take no room, however large they are.

A reader may vanish, so a hold expires. Beyond the limits in bytes, the oldest holds and revisions go first.
Their readers find the history compacted; none ever gets a gap.
"""

from bisect import bisect_left, bisect_right
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from math import inf
from operator import attrgetter
from typing import Final, NamedTuple, Protocol

#: Seconds within which a reader that keeps up takes its next step.
HOLD_SECONDS: Final = 10.0
#: The most bytes of spared revisions, and of the holds themselves.
#: Limit: Events that a member keeps beyond the history, for watchers that are still reading them
#: Value: {MAX_SPARED_BYTES:size}, for {HOLD_SECONDS} s
#: Beyond it: `Compacted` for a watcher that is slower
#: Remedy: Read the events faster.
MAX_SPARED_BYTES: Final = 64 << 20
MAX_HOLD_BYTES: Final = 16 << 20
#: The bytes that a hold, an event and a reference to a revision count besides keys and values.
_HOLD_OVERHEAD: Final = 1200
_EVENT_OVERHEAD: Final = 500
_REFERENCE_BYTES: Final = 16
#: The bytes of dropped events that are sifted together.
_BATCH_BYTES: Final = 2 << 20
#: The most matches that one batch may have beyond four per event. It bounds the time for overlapping holds.
_MAX_MATCHES: Final = 100_000


class _Item(Protocol):
    @property
    def revision(self) -> int: ...


class _Event(_Item, Protocol):
    @property
    def key(self) -> str: ...
    @property
    def previous(self) -> _Item | None: ...


type _Name = tuple[str | None, str]
_revision_of: Final = attrgetter("revision")


class Scope(NamedTuple):
    """The range of keys that a watch or a range read covers, from ``low`` up to but excluding ``high``.

    The bounds are results of `text_sort_key`. A watch needs all events in the range. A read (`is_read`) needs
    only the next event of each key.
    """

    low: str
    high: str
    is_read: bool = False

    @property
    def name(self) -> _Name:
        """A value that identifies a reader's key range across its requests.

        For a range read it omits the lower bound, because that advances with each page.
        """
        return None if self.is_read else self.low, self.high


@dataclass(slots=True)
class _Hold:
    low: str
    expires: float = 0.0
    readers: int = 0


@dataclass(slots=True)
class _Track:
    """The readers of one key range, and the old events that are kept for them.

    ``holds`` has the readers' requests to keep events, by the last revision that each has read. ``revisions``
    lists the kept revisions, and lacks none that the readers need after ``start``.
    """

    holds: dict[int, _Hold] = field(default_factory=dict[int, _Hold])
    revisions: deque[int] = field(default_factory=deque[int])
    start: int = 0


class Holds[E: _Event]:
    """Keeps the events that an `EventHistory` drops, for as long as slow readers still need them.

    ``clock`` returns seconds.
    """

    def __init__(
        self,
        clock: Callable[[], float],
        sort_key: Callable[[str], str],
        size_of: Callable[[E], int],
    ) -> None:
        self._clock: Final = clock
        self._sort_key: Final = sort_key
        self._size_of: Final = size_of
        self._tracks: Final[dict[_Name, _Track]] = {}
        #: All holds, in the order of their last use.
        self._holds: Final[OrderedDict[tuple[_Name, int], _Hold]] = OrderedDict()
        #: The events of each spared revision, their size, and who needs them.
        self._spared: Final[OrderedDict[int, tuple[list[E], int, list[_Track]]]] = OrderedDict()
        self._batch: list[E] = []
        self._batch_bytes = self._hold_bytes = self._spared_bytes = 0
        #: No hold has a lower position.
        self.oldest: float = inf

    def emptied(self) -> Holds[E]:
        """Return a new `Holds` with the same settings, which has no readers and keeps no events.

        Unlike clearing this object, that is safe on another thread.
        """
        return Holds(self._clock, self._sort_key, self._size_of)

    def add(self, scope: Scope, since: int, wait: float) -> None:
        """Keep, or go on keeping, the events after revision ``since`` in ``scope`` for one reader.

        ``wait`` is the seconds that the reader may wait for events. The history must still have the
        events after ``since``, or `covers` must be true.
        """
        name, now = scope.name, self._clock()
        if (hold := self._holds.get((name, since))) is None:
            track = self._tracks.get(name) or self._tracks.setdefault(name, _Track())
            hold = self._holds[name, since] = track.holds[since] = _Hold(scope.low)
            self._hold_bytes += _HOLD_OVERHEAD + len(scope.low) + len(scope.high)
        elif scope.low < hold.low:
            self._hold_bytes += len(scope.low) - len(hold.low)
            hold.low = scope.low
        hold.readers += 1
        hold.expires = max(hold.expires, now + wait + HOLD_SECONDS)
        self._holds.move_to_end((name, since))
        self.oldest = min(self.oldest, since)
        while self._holds:
            key, first = next(iter(self._holds.items()))
            if first.expires > now and self._hold_bytes <= MAX_HOLD_BYTES:
                break
            self._remove(*key)

    def release(self, scope: Scope, since: int) -> None:
        """Undo one `add`, because its reader no longer needs the events.

        The request would expire anyway, but releasing it saves the work of keeping events until then.
        """
        if (hold := self._holds.get((scope.name, since))) is not None:
            hold.readers -= 1
            if not hold.readers:
                self._remove(scope.name, since)

    def _remove(self, name: _Name, since: int) -> None:
        hold, track = self._holds.pop((name, since)), self._tracks[name]
        self._hold_bytes -= _HOLD_OVERHEAD + len(hold.low) + len(name[1])
        del track.holds[since]
        if not track.holds:
            del self._tracks[name]

    def covers(self, scope: Scope, since: int) -> bool:
        """Return True if no event after revision ``since`` that a reader of this key range needs was lost.

        It concerns only the events that the history has dropped.
        """
        if self._batch:
            self._sift()
        track = self._tracks.get(scope.name)
        if track is None or since < track.start:
            return False
        if (hold := track.holds.get(since)) is not None:
            return hold.low <= scope.low
        return not scope.is_read and min(track.holds) < since

    def after(self, scope: Scope, since: int) -> Iterator[list[E]]:
        """Return the kept events after ``since`` for a reader of ``scope``, by revision.

        `covers` must be true.
        """
        revisions = self._tracks[scope.name].revisions
        later = islice(revisions, bisect_right(revisions, since), None)
        return (self._spared[revision][0] for revision in later)

    def on_dropped(self, events: list[E], size: int) -> None:
        """Receive events that the history drops, and keep those that a reader needs.

        ``events`` must include all events of each of their revisions. The last revision must be above
        `oldest`, the lowest position of any reader. ``size`` is their bytes.
        """
        self._batch += events
        self._batch_bytes += size + _EVENT_OVERHEAD * len(events)
        if self._batch_bytes >= _BATCH_BYTES:
            self._sift()

    def _sift(self) -> None:
        batch, now = self._batch, self._clock()
        self._batch, self._batch_bytes = [], 0
        for key in [key for key, hold in self._holds.items() if hold.expires <= now]:
            self._remove(*key)
        self.oldest = min((since for _, since in self._holds), default=inf)
        if self.oldest < batch[-1].revision:
            for revision, tracks in sorted(self._needed(batch).items()):
                start = bisect_left(batch, revision, key=_revision_of)
                stop = bisect_right(batch, revision, start, key=_revision_of)
                self._spare(batch[start:stop], tracks)
        while self._spared and (
            self._spared_bytes > MAX_SPARED_BYTES or next(iter(self._spared)) <= self.oldest
        ):
            _, (_, size, tracks) = self._spared.popitem(last=False)
            self._spared_bytes -= size
            for track in tracks:
                track.start = max(track.start, track.revisions.popleft())

    def _needed(self, batch: list[E]) -> dict[int, list[_Track]]:
        """Return the revisions among some dropped events that readers still need, each with those readers."""
        sort_keys = [key if (key := each.key).isascii() else self._sort_key(key) for each in batch]
        order = sorted(range(len(batch)), key=sort_keys.__getitem__)
        sort_keys = [sort_keys[at] for at in order]
        spans: list[tuple[range, bool, _Track]] = []
        for (low, high), track in self._tracks.items():
            start = bisect_left(sort_keys, min(hold.low for hold in track.holds.values()))
            span = range(start, bisect_left(sort_keys, high))
            if span and min(track.holds) < batch[-1].revision:
                spans.append((span, low is None, track))
        needed: dict[int, list[_Track]] = {}
        room = _MAX_MATCHES + 4 * len(batch)
        for span, is_read, track in sorted(spans, key=lambda each: len(each[0])):
            room -= len(span)
            if room < 0:
                track.start = batch[-1].revision
                continue
            positions, events = sorted(track.holds), (batch[order[at]] for at in span)
            for revision in {it.revision for it in events if _is_needed(it, positions, is_read)}:
                needed.setdefault(revision, []).append(track)
        return needed

    def _spare(self, events: list[E], tracks: list[_Track]) -> None:
        size = sum(map(self._size_of, events)) + _EVENT_OVERHEAD * len(events)
        size += _REFERENCE_BYTES * len(tracks)
        self._spared[events[0].revision] = events, size, tracks
        self._spared_bytes += size
        for track in tracks:
            track.revisions.append(events[0].revision)


def _is_needed(event: _Event, positions: list[int], is_read: bool) -> bool:
    earlier = bisect_left(positions, event.revision)
    if not earlier or not is_read:
        return earlier > 0
    # A read in a transaction also sees a part of the next revision.
    since, old = positions[earlier - 1], event.previous
    return event.revision == since + 1 or (old is not None and old.revision <= since)
