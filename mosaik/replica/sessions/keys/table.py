"""`KeyTable`: a group's idempotency keys, by which it recognizes a command that is sent again.

Unlike a sequence number, a key works even if the retry comes from another session. *Log time* is the
timestamp in a log entry.

Theory of operation
-------------------
Keys are numbered in log order, and appended to immutable `pages`. Those are in memory at first. A table that
outgrows a threshold writes them to the replica's `PageFile`, if there is one.

1. **Key pages decide.** A *key entry* has the hashes of key and command, the log time, the log index, and
   whether the command was rejected. A page that cannot be read raises, and never makes a key new.
2. **Result pages decide nothing.** `Group.purge` or a budget drops them, and their keys stay; see `results`.
3. **The index only suggests** numbers, and the key page confirms each; see `index`.
4. **Counts are replicated, and bytes are local.** Whether a key is refused depends only on counts; see
   `shares`. The size of a result may differ between versions of the machine's code.
5. **Only the log lets a key expire.** It is remembered for exactly the group's period of log time, which
   never goes back, not even in a new cluster. No outcome depends on when its page is freed. A longer period
   would revive the expired keys that a replica still holds, so each change of the limits raises the *expiry
   floor*, a log time before which all keys stay expired.

The limits are those of the last applied configuration entry, so a replay decides as the first run did.

A `copy` shares the pages and the buckets of the index, so it is quick, and another thread may encode it. A
snapshot holds the pages as they are, and its reader builds an index. A checkpoint (see
`mosaik.replica.snapshots.page_files`) names the pages that are in the file, and holds the index.
"""

import struct
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Iterator
from copy import copy
from itertools import chain
from operator import attrgetter
from typing import Final, NamedTuple, Self

from msgspec import Struct

from mosaik.errors import CodecError
from mosaik.primitives.membership import DEFAULT_KEY_LIMITS, KeyLimits
from mosaik.primitives.session_header import KEY_SIZE, NO_SCOPE
from mosaik.replica.sessions.keys.index import BucketRow, KeyIndex
from mosaik.replica.sessions.keys.pages import Page, PageRow, PageStore
from mosaik.replica.sessions.keys.results import ResultPageRow, Results
from mosaik.replica.sessions.keys.shares import Fullest, Limit, Shares, Slice
from mosaik.state_machine.values.result_codec import STAND_INS, stand_in_for

#: The key entries in a key page. With encryption, they fill 16 KiB.
PAGE_KEYS: Final = 408
#: Both hashes, the log time, and four times the log index plus the position in `STAND_INS`.
_KEY_ENTRY: Final = struct.Struct(">24sQQ")
_KEY_OF_ENTRY: Final = struct.Struct(f">{KEY_SIZE}s{_KEY_ENTRY.size - KEY_SIZE}x")
_FREED_AT_ONCE: Final = 512
_NEVER: Final = 1 << 64


class FirstUse(NamedTuple):
    """The first use of an idempotency key, decoded from the table.

    ``hashes`` has the hashes of the key and of its command (`scoped_key`), and ``number`` is the key's
    position in the table. ``stand_in`` is a placeholder for the command's result once that is gone, and tells
    whether the command was rejected.
    """

    hashes: bytes
    time_ms: int
    log_index: int
    stand_in: bytes
    number: int


class KeyUsage(NamedTuple):
    """What the status reports about a group's idempotency keys and the space that their results take."""

    keys: int
    fullest: Fullest
    result_bytes: int
    result_budget: int
    #: True while a key is remembered whose result was dropped to stay within a budget.
    has_dropped_results: bool


class _HeadRow(Struct, array_like=True, tag=8):
    """The first item of the idempotency keys in a snapshot, with the table's counts and start position.

    ``salt`` is 0 unless the buckets of the hash index follow.
    """

    floor: int
    first: int
    dropped_ms: int
    slices: list[Slice]
    salt: int


class _KeyPageRow(PageRow, tag=10):
    """A page of consecutive idempotency keys in a snapshot, each with its hashes, time and log index."""


class _TailRow(Struct, array_like=True, tag=9):
    """The last item of the idempotency keys in a snapshot: the keys and results that are in no page yet."""

    last_ms: int
    last_index: int
    key_entries: bytes
    results: list[bytes]


#: One item of the table, as a snapshot or a checkpoint holds it.
KeyRow = _HeadRow | _KeyPageRow | ResultPageRow | BucketRow | _TailRow


def size_of_key_row(row: KeyRow) -> int:
    """Return the approximate bytes of one item of the key table in a snapshot.

    The table's first and last items count as empty.
    """
    if isinstance(row, PageRow):
        return len(row.data)
    return len(row.entries) if isinstance(row, BucketRow) else 0


class KeyTable:
    """The idempotency keys that a group remembers, and their commands' results, as of one log entry.

    Attributes:
        last_index: The log index of the newest key, or 0 if the table holds none.
        expires_after: `tidy` has no expired keys to free up to this timestamp, in milliseconds.
    """

    def __init__(
        self, limits: KeyLimits = DEFAULT_KEY_LIMITS, store: PageStore | None = None
    ) -> None:
        self.limits = limits
        self._store = store or PageStore()
        self._floor = 0
        self._shares = Shares([])
        self._index = KeyIndex()
        self._results = Results(self._store)
        self._pages: list[Page] = []
        #: The key entries that follow the pages.
        self._open = bytearray()
        #: The number of the first key entry, and that of the next key.
        self._first = self._stop = 0
        self._last_ms = self.last_index = 0
        self.expires_after = _NEVER
        self._has_written = False

    # -- deciding: a function of the log alone ------------------------------------------------------

    def find(self, hashes: bytes, time_ms: int) -> FirstUse | None:
        """Return the first use of an idempotency key, with whatever command, or None if the key is new.

        A key that has expired by ``time_ms`` counts as new. This changes nothing.

        Raises:
            UnreadablePage: The file is corrupt, so the answer is unknown.
        """
        key = hashes[:KEY_SIZE]
        for number in self._index.suggest(key, self._stop):
            if number >= self._first and (use := self._read(number)).hashes[:KEY_SIZE] == key:
                return use if use.time_ms >= self._oldest(time_ms) else None
        return None

    def exceeded(self, caller: str, scope: bytes, time_ms: int) -> Limit | None:
        """Return the limit that one more key of this caller and scope would exceed, or None."""
        return self._shares.exceeded(caller, scope, self._oldest(time_ms), self.limits)

    def add(
        self,
        hashes: bytes,
        time_ms: int,
        index: int,
        result: bytes,
        *,
        caller: str = "",
        scope: bytes = NO_SCOPE,
    ) -> None:
        """Remember a new idempotency key, and the encoded result of its command at log index ``index``."""
        self._shares.add(caller, scope, time_ms, self._oldest(time_ms), self.limits)
        self._append(FirstUse(hashes, time_ms, index, stand_in_for(result), self._stop), result)

    def change_limits(self, limits: KeyLimits, time_ms: int) -> None:
        """Change how many keys are remembered and for how long. Keys that have expired stay expired."""
        if limits != self.limits:
            self._floor = self._oldest(time_ms)
            self.limits = limits
            self._schedule_expiry()

    def _oldest(self, time_ms: int) -> int:
        """Return the timestamp before which keys have expired, as of the timestamp ``time_ms``."""
        return max(self._floor, time_ms - self.limits.period_ms)

    def _read(self, number: int) -> FirstUse:
        at = bisect_left(self._pages, number + 1, key=attrgetter("stop"))
        if at < len(self._pages):
            page = self._pages[at]
            fields = _KEY_ENTRY.unpack_from(page.read(), (number - page.first) * _KEY_ENTRY.size)
        else:
            fields = _KEY_ENTRY.unpack_from(self._open, (number - self._stop) * _KEY_ENTRY.size)
        hashes, time_ms, index = fields
        return FirstUse(hashes, time_ms, index >> 2, STAND_INS[index & 3], number)

    # -- results, pages and counts for the status: no outcome depends on them -----------------------

    def result(self, use: FirstUse) -> bytes:
        """Return the encoded result of the command that first used a key.

        If that result was dropped, return a placeholder that tells whether the command was rejected. A
        corrupt page raises `UnreadablePage`.
        """
        return self._results.get(use.number) or use.stand_in

    def purge(self) -> None:
        """Drop all results, but keep the keys. The results' bytes stay in the file until it is rebuilt."""
        self._results.clear()

    def count(self, time_ms: int) -> int:
        """Return the number of keys that count against the limit."""
        return self._shares.count(self._oldest(time_ms))

    def usage(self, time_ms: int) -> KeyUsage:
        oldest, results = self._oldest(time_ms), self._results
        keys, has_dropped = self._shares.count(oldest), results.dropped_ms >= oldest
        fullest = self._shares.fullest(oldest)
        return KeyUsage(keys, fullest, results.size, self._store.budget, has_dropped)

    @property
    def uses_file(self) -> bool:
        """True if a page has gone to a file since the table was last empty."""
        return self._has_written

    @property
    def result_bytes(self) -> int:
        return self._results.size

    @property
    def page_bytes(self) -> int:
        """The bytes of all keys and of the compressed pages of results, in memory or in the file."""
        return (self._stop - self._first) * _KEY_ENTRY.size + self._results.size

    def _append(self, use: FirstUse, result: bytes) -> None:
        hashes, time_ms, index, stand_in, number = use
        results = self._results
        self._index.add(hashes[:KEY_SIZE], number)
        self._open += _KEY_ENTRY.pack(hashes, time_ms, index << 2 | STAND_INS.index(stand_in))
        self._stop += 1
        self._last_ms, self.last_index = time_ms, index
        if self.expires_after == _NEVER:
            self._schedule_expiry()
        if results.must_close_before(result):
            results.add_page(self._new_page(results.close()))
        results.add(result, time_ms)
        if results.is_open_full:
            results.add_page(self._new_page(results.close()))
        if (count := len(self._open) // _KEY_ENTRY.size) >= PAGE_KEYS:
            row = _KeyPageRow(self._stop - count, self._stop, time_ms, bytes(self._open))
            self._pages.append(self._new_page(row))
            self._open.clear()

    def _new_page(self, row: PageRow) -> Page:
        is_large = self.page_bytes + len(row.data) > self._store.threshold
        return self._adopt(Page(row, self._store.file if is_large else None))

    def _adopt(self, page: Page) -> Page:
        self._has_written |= page.file is not None
        return page

    # -- freeing what has expired -------------------------------------------------------------------

    def tidy(self, time_ms: int) -> bool:
        """Free a limited number of unused pages, and of keys that have expired by ``time_ms``.

        Return True if more are left, so that it should be called again.
        """
        garbage, index, results = self._store.garbage, self._index, self._results
        if time_ms > self.expires_after:
            self._expire(self._oldest(time_ms))
        if garbage:
            del garbage[-_FREED_AT_ONCE:]
        if index.unswept:
            index.sweep(self._first, self._stop)
        if results.pages:
            results.fit_budgets()
            return bool(garbage or index.unswept or results.exceeds_budget)
        return bool(garbage or index.unswept)

    def discard(self) -> None:
        """Give up all pages, because another table replaces this one. Its `tidy` frees them gradually."""
        self._store.garbage.extend(chain(self._pages, self._results.pages))

    def _expire(self, oldest: int) -> None:
        pages = self._pages
        if count := bisect_left(pages, oldest, key=attrgetter("last_ms")):
            self._first = pages[count - 1].stop
            self._store.garbage.extend(pages[:count])
            del pages[:count]
            self._index.want_sweep(count)
        if self._last_ms < oldest:
            self._open.clear()
            self._first = self._stop
            self.last_index = 0
            self._has_written = False
            self._index = KeyIndex()
        self._results.expire(oldest)
        self._shares.release(oldest)
        self._schedule_expiry()

    def _schedule_expiry(self) -> None:
        if self._first == self._stop:
            self.expires_after = _NEVER
            return
        pages = self._pages[:1] + self._results.pages[:1]
        last_ms = min([self._last_ms, *(page.last_ms for page in pages)])
        self.expires_after = -1 if last_ms < self._floor else last_ms + self.limits.period_ms

    # -- snapshots and checkpoints ------------------------------------------------------------------

    def copy(self, store: PageStore | None = None) -> Self:
        """Return an independent copy of the table, which keeps any new pages in ``store``."""
        twin = copy(self)
        twin._store = store or self._store
        twin._shares = self._shares.copy()
        twin._index = self._index.copy()
        twin._results = self._results.copy(twin._store)
        twin._pages = self._pages.copy()
        twin._open = self._open.copy()
        return twin

    def rows(self, pins: list[object] | None = None) -> Iterator[KeyRow]:
        """Return the table as items of a snapshot. Call it on a `copy`; any thread may then iterate.

        Iterating reads one page at a time. With ``pins``, the items are for a checkpoint (a local snapshot
        for a fast restart), and hold only the location of each page that is in the file. The pages are added
        to ``pins``, and stay in the file while that list refers to them.
        """
        if self._first == self._stop:
            return iter(())
        results = self._results
        named, salt, buckets = None, 0, iter(list[BucketRow]())
        if pins is not None:
            pins += (self._pages, results.pages)
            named, salt, buckets = self._store.file, self._index.salt, self._index.rows()
        return chain(
            [_HeadRow(self._floor, self._first, results.dropped_ms, self._shares.slices, salt)],
            (page.to_row(_KeyPageRow, named) for page in self._pages),
            (page.to_row(ResultPageRow, named) for page in results.pages),
            buckets,
            [_TailRow(self._last_ms, self.last_index, bytes(self._open), results.open)],
        )

    def load(self, rows: Iterator[KeyRow], pins: list[object] | None = None) -> None:
        """Fill an empty table with a snapshot's items (``rows``), or raise `CodecError`.

        The snapshot's pages go to the file one at a time. With ``pins``, the items are those of a checkpoint,
        whose pages are already in the file, and the file is neither read nor written.
        """
        head = next(rows, None)
        if head is None:
            return
        if not isinstance(head, _HeadRow) or bool(head.salt) != (pins is not None):
            raise CodecError("its idempotency keys do not begin with the expected row")
        self._floor, self._results.dropped_ms = head.floor, head.dropped_ms
        self._first = self._stop = head.first
        self._shares = Shares(head.slices)
        self._index = KeyIndex(head.salt, head.first // PAGE_KEYS)
        for row in rows:
            if isinstance(row, _KeyPageRow):
                self._load_key_page(row, pins)
            elif isinstance(row, ResultPageRow):
                self._results.add_page(self._load_page(row, pins))
            elif isinstance(row, BucketRow) and pins is not None:
                self._index.load(row)
            elif isinstance(row, _TailRow) and next(rows, None) is None:
                self._load_tail(row, pins)
                return
            else:
                break
        raise CodecError("its idempotency keys do not end with the expected row")

    def _load_page(self, row: PageRow, pins: list[object] | None) -> Page:
        if pins is None:
            return Page(row, None) if row.is_extent else self._new_page(row)
        page = Page(row, self._store.file if row.is_extent else None)
        pins.append(
            page
        )  # Also if a budget drops it at once, because the checkpoint still names it.
        return self._adopt(page)

    def _load_key_page(self, row: _KeyPageRow, pins: list[object] | None) -> None:
        page, first = self._load_page(row, pins), self._stop
        if pins is not None:
            self._stop = row.stop
        else:
            self._index_entries(row.data)
        if (row.first, row.stop) != (first, self._stop):
            raise CodecError(f"its page of idempotency keys from number {first} is missing")
        self._pages.append(page)

    def _load_tail(self, row: _TailRow, pins: list[object] | None) -> None:
        self._open += row.key_entries
        if pins is not None:
            self._stop += len(row.key_entries) // _KEY_ENTRY.size
        else:
            self._index_entries(row.key_entries)
        self._last_ms, self.last_index = row.last_ms, row.last_index
        self._results.stop = self._stop - len(row.results)
        for result in row.results:
            self._results.add(result, row.last_ms)
        self.expires_after = -1  # The limits may not be known yet.

    def _index_entries(self, key_entries: bytes) -> None:
        if len(key_entries) % _KEY_ENTRY.size:
            raise CodecError(f"its page of idempotency keys has {len(key_entries)} bytes")
        add = self._index.add
        for number, (key,) in enumerate(_KEY_OF_ENTRY.iter_unpack(key_entries), self._stop):
            add(key, number)
        self._stop += len(key_entries) // _KEY_ENTRY.size


class KeysAhead(KeyTable):
    """The idempotency keys as a `Machine`'s leader sees them: applied keys, and keys of unapplied entries.

    It reads the applied table, which goes on changing, and itself stores only the counts and the
    keys that the applied table lacks. It has no results, because callers get those from the applied
    table.
    """

    def __init__(self, applied: KeyTable) -> None:
        super().__init__(applied.limits)
        self._applied = applied
        self._floor = applied._floor
        self._shares = applied._shares.copy()
        self._stop = applied._stop
        #: By key, from the oldest to the newest.
        self._unapplied = OrderedDict[bytes, FirstUse]()

    def find(self, hashes: bytes, time_ms: int) -> FirstUse | None:
        use = self._unapplied.get(hashes[:KEY_SIZE])
        if use is None:
            return self._applied.find(hashes, time_ms)
        return use if use.time_ms >= self._oldest(time_ms) else None

    def result(self, use: FirstUse) -> bytes:
        return use.stand_in

    def _append(self, use: FirstUse, result: bytes) -> None:
        unapplied, key = self._unapplied, use.hashes[:KEY_SIZE]
        while unapplied and next(iter(unapplied.values())).number < self._applied._stop:
            unapplied.popitem(last=False)
        unapplied[key] = use
        unapplied.move_to_end(key)
        self._stop += 1
