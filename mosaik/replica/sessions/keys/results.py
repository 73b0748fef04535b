"""The results of commands with idempotency keys, which are kept for retries in compressed pages.

Each replica has its own budget of bytes for them. The newest results are in no page yet.
"""

import sys
from bisect import bisect_left, bisect_right
from copy import copy
from operator import attrgetter
from typing import Final, Self

from msgspec import msgpack

from mosaik._util import zstd
from mosaik.replica.sessions.keys.pages import Page, PageRow, PageStore

#: Results are compressed together once they have this many bytes. A larger one has its own page.
RESULT_PAGE_BYTES: Final = 64 << 10
#: The approximate bytes that a result takes in a list, besides its own.
_OVERHEAD: Final = 48
_DROPPED_AT_ONCE: Final = 256

_decode: Final = msgpack.Decoder(list[bytes]).decode


class ResultPageRow(PageRow, tag=11):
    """A page of results: one zstd frame that contains a MessagePack array of encoded results."""


class Results:
    """The results of the commands with idempotency keys, by the positions of those keys in the table.

    Attributes:
        pages: The compressed pages in ascending order. There may be gaps.
        size: Their bytes.
        open: The results of the newest keys, which are in no page yet, up to the position before ``stop``.
        dropped_ms: The timestamp of the newest result that was dropped to stay within a budget, or -1.
    """

    def __init__(self, store: PageStore) -> None:
        self._store = store
        self.pages: list[Page] = []
        self.size = 0
        self._size_in_memory = 0
        self.open: list[bytes] = []
        self._open_size = 0
        self.stop = 0
        self._last_ms = 0
        self.dropped_ms = -1

    def copy(self, store: PageStore) -> Self:
        twin = copy(self)
        twin._store = store
        twin.pages = self.pages.copy()
        twin.open = self.open.copy()
        return twin

    def get(self, number: int) -> bytes:
        """Return the encoded result for the key at position ``number``, or ``b""`` if it was dropped.

        Raise `UnreadablePage` if its page is corrupt.
        """
        if number >= self.stop - len(self.open):
            return self.open[number - self.stop]
        at = bisect_right(self.pages, number, key=attrgetter("first")) - 1
        if at < 0 or number >= (page := self.pages[at]).stop:
            return b""
        return _decode(zstd.decompress(page.read(), sys.maxsize))[number - page.first]

    def must_close_before(self, result: bytes) -> bool:
        """Return True if ``result`` does not fit into one page with the results that are in no page yet."""
        return bool(self.open) and self._open_size + len(result) > RESULT_PAGE_BYTES

    @property
    def is_open_full(self) -> bool:
        return self._open_size >= RESULT_PAGE_BYTES

    def add(self, result: bytes, time_ms: int) -> None:
        self.open.append(result)
        self._open_size += len(result) + _OVERHEAD
        self._last_ms = time_ms
        self.stop += 1

    def close(self) -> ResultPageRow:
        """Compress the results that are in no page yet into a `ResultPageRow`, for the caller's new page."""
        data = zstd.compress(msgpack.encode(self.open))
        row = ResultPageRow(self.stop - len(self.open), self.stop, self._last_ms, data)
        self._clear_open()
        return row

    def add_page(self, page: Page) -> None:
        self.pages.append(page)
        self._account(page, 1)
        self.fit_budgets()

    @property
    def exceeds_budget(self) -> bool:
        """True if the results take more memory or disk space than allowed, so a page must be dropped.

        The newest page stays, however large it is.
        """
        is_over = self.size > self._store.budget or self._size_in_memory > self._store.memory_budget
        return is_over and self._victim() < len(self.pages) - 1

    def fit_budgets(self) -> None:
        """Drop the oldest pages until the results fit the memory and disk space that they may take.

        One call drops only a limited number of pages.
        """
        for _ in range(_DROPPED_AT_ONCE):
            if not self.exceeds_budget:
                return
            page = self.pages.pop(self._victim())
            self._account(page, -1)
            self.dropped_ms = max(self.dropped_ms, page.last_ms)

    def _victim(self) -> int:
        if self.size > self._store.budget:
            return 0
        return next(at for at, page in enumerate(self.pages) if page.file is None)

    def expire(self, oldest: int) -> None:
        """Drop the pages whose results are all older than the timestamp ``oldest``, in milliseconds."""
        count = bisect_left(self.pages, oldest, key=attrgetter("last_ms"))
        if count == len(self.pages):
            self._drop_pages()
        else:
            for page in self.pages[:count]:
                self._account(page, -1)
            self._store.garbage.extend(self.pages[:count])
            del self.pages[:count]
        if self._last_ms < oldest:
            self._clear_open()

    def clear(self) -> None:
        self._drop_pages()
        self._clear_open()
        self.dropped_ms = -1

    def _drop_pages(self) -> None:
        self._store.garbage.extend(self.pages)
        self.pages = []
        self.size = self._size_in_memory = 0

    def _clear_open(self) -> None:
        self.open = []
        self._open_size = 0

    def _account(self, page: Page, sign: int) -> None:
        self.size += sign * page.size
        if page.file is None:
            self._size_in_memory += sign * page.size
