"""The immutable pages that hold idempotency keys and their commands' results, in memory or in a file."""

from contextlib import suppress
from typing import Final

from msgspec import Struct

from mosaik.errors import CodecError
from mosaik.primitives.page_file import PageFile, room_of

#: The most bytes of compressed results that one table keeps in memory.
MEMORY_BUDGET: Final = 64 << 20
#: A table whose pages have fewer bytes writes none of them to its file.
FILE_THRESHOLD: Final = 1 << 20


class PageStore:
    """Where a replica keeps the pages of its idempotency keys: in memory or in a file, within budgets.

    The object outlives each `KeyTable`. No command's outcome depends on it.

    Attributes:
        file: The file for new pages, or None. Existing pages stay where they are.
        file_budget: The most bytes of results, if there is a file.
        memory_budget: The most bytes of results in memory, also after the file has refused them.
        threshold: The total bytes of pages above which a table writes new pages to the file.
        garbage: Pages that no table needs. Freeing a day of them at once would stall the event loop.
    """

    def __init__(self, file: PageFile | None = None) -> None:
        self.file = file
        self.memory_budget = MEMORY_BUDGET
        self.file_budget = self.memory_budget
        self.threshold = FILE_THRESHOLD
        self.garbage: Final[list[Page]] = []

    @property
    def budget(self) -> int:
        """The most bytes of results, wherever they are."""
        return self.memory_budget if self.file is None else self.file_budget


class PageRow(Struct, array_like=True, gc=False):
    """One page of idempotency keys or of their results, as a snapshot stores it.

    A checkpoint, which is a local snapshot for a fast restart, may set ``is_extent``. ``data`` then says
    where the page is in the page file, instead of holding its bytes.
    """

    first: int
    stop: int
    last_ms: int
    data: bytes
    is_extent: bool = False


class Page:
    """An immutable block of consecutive idempotency keys, or of their commands' results.

    It covers the table's positions from ``first`` to before ``stop``. Tables, snapshots being written and
    checkpoints share a page. Its space in the file is freed when the last reference to it is gone.

    Attributes:
        last_ms: The timestamp of the log entry with its newest key.
        file: The file that holds it, or None if it is in memory.
        size: The bytes that it takes there.
    """

    __slots__ = ("_data", "file", "first", "last_ms", "size", "stop")

    def __init__(self, row: PageRow, file: PageFile | None) -> None:
        """Create a page from a snapshot's item. Store its data in ``file`` if possible, or else in memory.

        If the item only names a location in ``file`` (``is_extent``), use the data that is already there.
        """
        self.first: Final = row.first
        self.stop: Final = row.stop
        self.last_ms: Final = row.last_ms
        self._data = row.data
        self.file: PageFile | None = None
        if row.is_extent:
            if file is None:
                raise CodecError("it names a page of idempotency keys in a file of another node")
            file.keep(row.data)
            self.file = file
        elif file is not None:
            with suppress(OSError):  # The file notes the error for the status.
                self._data = file.write(row.data)
                self.file = file
        self.size: Final = len(self._data) if self.file is None else room_of(self._data)

    def read(self) -> bytes:
        """Return the page's bytes, or raise `UnreadablePage`."""
        return self._data if self.file is None else self.file.read(self._data)

    def to_row[Row: PageRow](self, row_type: type[Row], named: PageFile | None) -> Row:
        """Return the page as an item of a snapshot.

        If the page is in the file ``named``, the item holds only its location there. Otherwise it holds the
        bytes.
        """
        is_extent = named is not None and self.file is named
        data = self._data if is_extent else self.read()
        return row_type(self.first, self.stop, self.last_ms, data, is_extent)

    def __del__(self) -> None:
        if self.file is not None:
            self.file.free(self._data)
