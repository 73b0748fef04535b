"""`PagePool`, the buffer pool that limits the memory for a machine's state by evicting pages to a file.

Theory of operation
-------------------
A `Page` is a leaf whose columns are in memory, in the `PageFile`, or in both. Eviction changes the `Page`
object itself, so it frees the memory for all forks that share the page, and no collection needs to be told.
The page that was least recently loaded or changed is evicted first.

A page that has been written never changes. Writing clears its `owner`, so the next change copies the page, as
it would any shared leaf. The page's space in the file is freed when the last reference to the page is
dropped. The pool holds only weak references, so the pages of a dropped fork are never written.

Any thread that reads may evict. A collection therefore holds `PagePool.lock` while it changes a page. Readers
need no lock, because eviction only drops a reference to the columns.

A page that cannot be written stays in memory, beyond the budget. A page that cannot be read raises
`UnreadablePage`. The application may catch that, and so may code that turns the application's errors into
results. So `Runner.query` and the leader's `Evaluator` with its `Tip`, the two points where results leave the
rows, do not rely on the exception. They ask the pool whether any read has failed.
"""

import threading
from collections import OrderedDict
from typing import Any, Final
from weakref import ref

import msgspec

from mosaik._util.untracked import untrack
from mosaik.machines.machine.rows.collection import Cell, Columns
from mosaik.primitives.page_file import PageFile

#: What the objects of a row and of a page take in memory, besides the encoded bytes.
ROW_OVERHEAD: Final = 140
_PAGE_OVERHEAD: Final = 500
#: The bytes that one call evicts beyond what it adds. After a full disk, there may be gigabytes to write.
_CATCH_UP_BYTES: Final = 256 << 10

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Columns).decode
_decode_sort_keys: Final = msgspec.msgpack.Decoder(
    tuple[list[Any], msgspec.Raw, msgspec.Raw]
).decode


class Page:
    """A leaf of a container's rows that can be evicted to a file. Reading it loads it again.

    Attributes:
        columns: The rows, or None while they are only in the file.
        count: The number of rows, for a collection that does not know it. It is 0 until one has asked.
        size: About the bytes of their encoding, once they have been in memory.
        extent: Where the file has them. Empty until they are written.
    """

    __slots__ = ("__weakref__", "_pool", "columns", "count", "extent", "owner", "size")

    def __init__(self, pool: PagePool, extent: bytes = b"") -> None:
        self._pool = pool
        self.extent = extent
        self.owner: object = None
        self.columns: Columns | None = None
        self.count = self.size = 0

    @property
    def sort_keys(self) -> list[Any]:
        return (self.columns or self._pool.load(self))[0]

    @property
    def keys(self) -> list[Cell]:
        return (self.columns or self._pool.load(self))[1]

    @property
    def values(self) -> list[Cell]:
        return (self.columns or self._pool.load(self))[2]

    def __del__(self) -> None:
        if self.extent:
            self._pool.file.free(self.extent)


class PagePool:
    """The memory budget and eviction order for all pages of a machine's state, and of copies of that state.

    Attributes:
        limit: The bytes of memory for pages, of which `used` are taken.
        evicted: The bytes that have left memory so far.
    """

    def __init__(self, file: PageFile, limit: int) -> None:
        self.file: Final = file
        self.limit: Final = limit
        self.used = 0
        self.evicted = 0
        self.lock: Final = threading.RLock()
        #: The bytes of each page in memory, the oldest first.
        self._resident: Final = OrderedDict[ref[Page], int]()
        #: References to the pages that were garbage-collected, which may happen in any thread and at any
        #: time.
        self._dropped: Final[list[ref[Page]]] = []

    def require_intact(self) -> None:
        """Raise `UnreadablePage` if any read has failed, even if that error was caught."""
        if self.file.fault:
            raise self.file.error()

    def peek(self, page: Page) -> Columns:
        """Return the rows of a page, reading them from the file if needed, without caching them."""
        return page.columns or _decode(self.file.read(page.extent))

    def count(self, page: Page) -> int:
        """Return the number of rows in a page, reading it from the file if needed, without caching it."""
        return len((page.columns or _decode_sort_keys(self.file.read(page.extent)))[0])

    def load(self, page: Page) -> Columns:
        """Return the rows of a page, and keep them in memory."""
        if (columns := page.columns) is None:
            data = self.file.read(page.extent)
            columns = _decode(data)
            with self.lock:
                page.columns = columns
                page.size = len(data)
                self.charge(page)
        return columns

    def store(self, page: Page) -> bytes:
        """Write a page to the page file unless it is there already, and return its location in the file.

        The page must not change meanwhile.
        """
        columns = page.columns
        if not page.extent:
            extent = self.file.write(_encode(columns))
            with self.lock:
                if page.extent:  # Another thread has evicted it since.
                    self.file.free(extent)
                else:
                    page.extent = extent
                    page.owner = None
        return page.extent

    def charge(self, page: Page) -> None:
        """Count the memory of a loaded or changed page, and evict others. The caller must hold `lock`."""
        resident, columns = self._resident, page.columns
        assert columns is not None
        while self._dropped:
            self.used -= resident.pop(self._dropped.pop(), 0)
        entry = ref(page, self._dropped.append)
        if not (before := resident.pop(entry, 0)):
            for column in columns:
                untrack(column)
        used = self.used
        resident[entry] = after = page.size + ROW_OVERHEAD * len(columns[0]) + _PAGE_OVERHEAD
        self.used += after - before
        if self.used > self.limit:
            self._evict_down_to(max(self.limit, used - _CATCH_UP_BYTES))

    def _evict_down_to(self, target: int) -> None:
        resident = self._resident
        while self.used > target and len(resident) > 1:
            entry, size = resident.popitem(last=False)
            if (page := entry()) is not None:
                try:
                    self.store(page)
                except OSError:  # The status reports `PageFile.write_error`.
                    resident[entry] = size
                    return
                page.columns = None
            self.used -= size
            self.evicted += size
