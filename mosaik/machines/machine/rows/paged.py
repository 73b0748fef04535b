"""`PagedCollection`: the rows of a container, in pages that can move from memory to a file.

Only the list of pages and their bounds, and the index of a dict, always stay in memory. A leaf is split by
its bytes as well as by its rows, because each change of a cold row reads and writes a whole page.

A checkpoint does not say how many rows each page has. Such a page counts 0 in the collection's list until it
gains or loses a row. The first count that needs the page reads it, and leaves the number in the `Page`, where
all forks find it. So reading never changes a collection.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import compress, count
from operator import length_hint, not_
from typing import Any, Final, cast

import msgspec

from mosaik.machines.machine.rows.collection import JOINED, SPARSE, Cell, Collection, Columns, Row
from mosaik.machines.machine.rows.pool import Page, PagePool

#: With the overhead of encryption, a page of this size still fits into one block of the file.
_PAGE_BYTES: Final = 4000
#: A page with so few rows may be this many times as large. It keeps the list of pages short.
_FEW_ROWS: Final = 8
_LARGE_FACTOR: Final = 8
_PAGE_ROWS: Final = 256
#: About what encoding adds to the lengths of a row's sort key, key and value.
_FRAMING_BYTES: Final = 10
#: The number of pages that a scan caches. A long scan would otherwise evict all other pages.
_KEPT_BY_SCAN: Final = 2

_encode: Final = msgspec.msgpack.Encoder().encode


class PagedCollection(Collection):
    """A `Collection` whose blocks of rows can be evicted to a file. Any read may raise `UnreadablePage`.

    Attributes:
        key_length: The total length of the keys, which is included in `length`.
        hides_values: True for the result of `fork_keys`, which shares its source's pages and is only read.
    """

    def __init__(self, pool: PagePool, *, is_indexed: bool) -> None:
        super().__init__(is_indexed=is_indexed)
        self._pool: Final = pool
        self.key_length = 0
        self.hides_values = False
        self._leaves = [self._new_page(([], [], []), 0)]

    @property
    def pages(self) -> list[Page]:
        return cast("list[Page]", self._leaves)

    @property
    def bounds(self) -> list[Any]:
        return self._bounds

    def adopt(self, pages: list[Page], bounds: list[Any]) -> None:
        """Fill this collection with pages that are already in the file, to resume from a checkpoint.

        `bounds` has the lowest sort key of each page but the first. The pages are read only to rebuild a
        dict's index of keys.
        """
        self.pages[:] = pages
        self._bounds = bounds
        self._counts = [0] * len(pages)
        for sort_keys, keys, _ in self.scan() if self.is_indexed else ():
            self._index_all(sort_keys, keys)

    def fork(self, low: Any = None, high: Any = None) -> PagedCollection:
        fork = PagedCollection(self._pool, is_indexed=self.is_indexed)
        self._share_with(fork, low, high)
        fork.key_length = self.key_length
        fork.hides_values = self.hides_values
        return fork

    def fork_keys(self) -> PagedCollection:
        fork = PagedCollection(self._pool, is_indexed=False)
        self._share_with(fork)
        fork._shards.clear()
        fork.length = fork.key_length = self.key_length
        fork.has_encoded_values = False
        fork.hides_values = True
        return fork

    # -- reading ------------------------------------------------------------------------------------

    def get(self, sort_key: Any) -> Row | None:
        sort_keys, keys, values = self._pool.load(self.pages[bisect_right(self._bounds, sort_key)])
        at = bisect_right(sort_keys, sort_key) - 1
        if at < 0 or sort_keys[at] != sort_key:
            return None
        return keys[at], None if self.hides_values else values[at]

    def scan(
        self, low: Any = None, high: Any = None, *, reverse: bool = False
    ) -> Iterator[Columns]:
        """Yield the rows in a range, finding each page anew, since any write may split a page."""
        bounds = self._bounds
        for done in count():
            first = 0 if low is None else bisect_right(bounds, low)
            last = len(bounds) if high is None else bisect_left(bounds, high)
            read = self._pool.load if done < _KEPT_BY_SCAN else self._pool.peek
            columns = read(self.pages[last if reverse else first])
            start = 0 if low is None else bisect_left(columns[0], low)
            part = slice(start, None if high is None else bisect_left(columns[0], high))
            sort_keys, keys, values = columns[0][part], columns[1][part], columns[2][part]
            if reverse:
                sort_keys, keys, values = sort_keys[::-1], keys[::-1], values[::-1]
            if first < last:
                low, high = (low, bounds[last - 1]) if reverse else (bounds[first], high)
            if sort_keys:
                yield sort_keys, keys, [None] * len(sort_keys) if self.hides_values else values
            if first >= last:
                return

    def _count_leaves(self, part: slice, check: Callable[[], None]) -> int:
        counts = self._counts[part]
        total = sum(counts)
        for page in () if all(counts) else compress(self.pages[part], map(not_, counts)):
            if not page.count:
                check()
                page.count = self._pool.count(page)
            total += page.count
        return total

    def estimate_between(self, low: Any, high: Any) -> int:
        """Estimate the rows in a range from its two end pages and the average size of the others."""
        first, last = bisect_right(self._bounds, low), bisect_left(self._bounds, high)
        if (inner := last - first - 1) <= 0:
            return self.count_between(low, high)
        head, tail = self.pages[first].sort_keys, self.pages[last].sort_keys
        at_ends = len(head) - bisect_left(head, low) + bisect_left(tail, high)
        return at_ends + inner * (self.count - len(head) - len(tail)) // (len(self.pages) - 2)

    def changed_since(self, fork: Collection) -> Iterator[tuple[Any, Cell, Cell]]:
        """Yield the rows added or changed since the copy `fork` was made, skipping the shared pages."""
        shared = set(map(id, fork._leaves))
        bounds = [None, *self._bounds, None]
        for number, page in enumerate(self.pages):
            if id(page) not in shared:
                rows = {_encode(row): row for row in zip(*self._pool.peek(page), strict=True)}
                for columns in fork.scan(bounds[number], bounds[number + 1]):
                    for known in map(_encode, zip(*columns, strict=True)):
                        rows.pop(known, None)
                yield from rows.values()

    # -- writing ------------------------------------------------------------------------------------

    def put(self, sort_key: Any, key: Cell, value: Cell) -> Row | None:
        with self._pool.lock:
            length = self.length
            old = super().put(sort_key, key, value)
            number = bisect_right(self._bounds, sort_key)
            page = self.pages[number]
            page.size += self.length - length
            if old is None:
                page.size += length_hint(sort_key) + _FRAMING_BYTES
            self.key_length += length_hint(key) - (length_hint(old[0]) if old else 0)
            if _fits(len(page.sort_keys), page.size):
                self._pool.charge(page)
            else:
                # When rows are appended at the end, keep the old page full instead of halving it.
                is_last = number == len(self._bounds) and sort_key == page.sort_keys[-1]
                most = _PAGE_ROWS if is_last else (len(page.sort_keys) + 1) // 2
                self._replace(number, self._paginate(self._pool.peek(page), most))
        return old

    def delete(self, sort_key: Any) -> Row | None:
        with self._pool.lock:
            number, pages_before = bisect_right(self._bounds, sort_key), len(self._leaves)
            if (old := super().delete(sort_key)) is not None:
                self.key_length -= length_hint(old[0])
                if len(self._leaves) == pages_before:
                    page = self.pages[number]
                    page.size = max(page.size - _size_of(sort_key, *old), 0)
                    self._pool.charge(page)
                    if page.size < SPARSE * _PAGE_BYTES:
                        self._join_small(number)
        return old

    def _replace_values(self, *columns: Sequence[Any]) -> int:
        """Write nothing, because a new value may split its page."""
        return 0

    def _split(self, number: int, at: int) -> None:
        """Do nothing. `put` splits pages, because it also knows their size in bytes."""

    def _join_sparse(self, number: int) -> None:
        """Do nothing. `delete` joins pages, because it also knows their size in bytes."""

    def _join_small(self, number: int) -> None:
        """Merge a small page with a neighbour, because every page takes at least one block of the file."""
        for first in self._pairs_with(number):
            one, other = self.pages[first : first + 2]
            for page in one, other:
                if not page.size:  # A checkpoint's page has no size until it is read.
                    self._pool.load(page)
            if (size := one.size + other.size) > JOINED * _PAGE_BYTES:
                continue
            left, right = self._pool.peek(one), self._pool.peek(other)
            if len(left[0]) + len(right[0]) <= _PAGE_ROWS:
                columns = left[0] + right[0], left[1] + right[1], left[2] + right[2]
                del self.pages[first + 1], self._counts[first + 1], self._bounds[first]
                self._replace(first, [self._new_page(columns, size)])
                return

    def _append_leaves(self, sort_keys: list[Any], keys: list[Cell], values: list[Cell]) -> None:
        self.key_length += sum(map(length_hint, keys))
        pages = self._paginate((sort_keys, keys, values), _PAGE_ROWS)
        if self.count:
            self._bounds.append(sort_keys[0])
        self.count += len(sort_keys)
        with self._pool.lock:
            self._replace(len(self._bounds), pages)

    def _copy_leaf(self, number: int) -> Page:
        assert not self.hides_values
        old = self.pages[number]
        sort_keys, keys, values = self._pool.load(old)
        self.pages[number] = page = self._new_page((sort_keys[:], keys[:], values[:]), old.size)
        return page

    def _new_page(self, columns: Columns, size: int) -> Page:
        """Return a new page in memory. It cannot be evicted until `PagePool.charge` has counted it."""
        page = Page(self._pool)
        page.owner = self._owner
        page.columns = columns
        page.size = size
        return page

    def _paginate(self, columns: Columns, most: int) -> list[Page]:
        """Spread rows over full pages of at most `most` rows."""
        sort_keys, keys, values = columns
        starts, sizes = [0], [0]
        for at, size in enumerate(map(_size_of, sort_keys, keys, values, strict=False)):
            rows = at - starts[-1] + 1
            if rows > most or not _fits(rows, sizes[-1] + size):
                starts.append(at)
                sizes.append(0)
            sizes[-1] += size
        parts = map(slice, starts, [*starts[1:], None], strict=False)
        return [
            self._new_page((sort_keys[part], keys[part], values[part]), size)
            for part, size in zip(parts, sizes, strict=True)
        ]

    def _replace(self, number: int, pages: list[Page]) -> None:
        self.pages[number : number + 1] = pages
        self._counts[number : number + 1] = [len(page.sort_keys) for page in pages]
        self._bounds[number:number] = [page.sort_keys[0] for page in pages[1:]]
        for page in pages:
            self._pool.charge(page)


def _size_of(sort_key: Any, key: Cell, value: Cell) -> int:
    return length_hint(sort_key) + length_hint(key) + length_hint(value) + _FRAMING_BYTES


def _fits(rows: int, size: int) -> bool:
    if rows > _FEW_ROWS:
        return size <= _PAGE_BYTES and rows <= _PAGE_ROWS
    return size <= _LARGE_FACTOR * _PAGE_BYTES or rows == 1
