"""Where a node keeps the rows of a `Machine`, and what the machine offers for keeping them in a file."""

from collections.abc import Iterator
from typing import Literal, NamedTuple, Protocol

from mosaik.config import DEFAULT_ROW_CACHE, DEFAULT_ROW_MEMORY
from mosaik.primitives.page_file import PageFile


class RowStorage(NamedTuple):
    """Whether a `Machine`'s rows are kept in memory or in a file, and how many bytes are cached.

    These are the settings ``rows``, ``row_memory`` and ``row_cache`` in the ``[storage]`` section of the
    configuration.
    """

    kind: Literal["memory", "file"] = "memory"
    memory: int = DEFAULT_ROW_MEMORY
    cache: int = DEFAULT_ROW_CACHE


class Paging(Protocol):
    """The interface for keeping a machine's rows in a file of pages, and for checkpoints of that file.

    A checkpoint is like a snapshot, but refers to the pages instead of copying the rows. Those pages are not
    overwritten while the objects in the checkpoint's ``pins`` list exist.
    """

    def limit_cache(self, size: int) -> None:
        """Cache ``size`` bytes of decoded values while all rows are in memory. Call this before the start."""
        ...

    def use(self, file: PageFile | None, memory: int) -> None:
        """From the next reset or restore on, keep the rows in ``file``, with at most ``memory`` bytes cached.

        If ``file`` is None, keep all rows in memory.
        """
        ...

    def checkpoint(self, pins: list[object]) -> Iterator[bytes]:
        """Capture the state as ``snapshot`` does, but return chunks that list the rows' pages, not the rows.

        Iterating over the chunks writes those pages to the file.
        """
        ...

    def resume(self, chunks: Iterator[bytes], pins: list[object]) -> None:
        """Replace the machine's state with the one that `checkpoint` captured as ``chunks``.

        The checkpoint must refer to the page file that is in use. This call blocks.
        """
        ...

    def memory_bytes(self) -> int:
        """Estimate the memory that rows and their decoded values take. It is quick."""
        ...
