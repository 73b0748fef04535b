"""Where a node keeps the rows of a `Machine`, and what the machine offers for keeping them in a file."""

from collections.abc import Iterator
from typing import Literal, NamedTuple, Protocol

from mosaik.config import DEFAULT_ROW_MEMORY
from mosaik.storage.page_file import PageFile


class RowStorage(NamedTuple):
    """The settings ``rows`` and ``row_memory`` of ``[storage]``."""

    kind: Literal["memory", "file"] = "memory"
    memory: int = DEFAULT_ROW_MEMORY


class Paging(Protocol):
    """Keeps a machine's rows in a page file, and takes checkpoints of that file.

    The pages of a checkpoint are not overwritten while the objects in its ``pins`` list exist.
    """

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
        """Replace the state with a checkpoint of the file in use. It blocks."""
        ...

    def memory_bytes(self) -> int:
        """Estimate the memory that rows and their decoded values take. It is quick."""
        ...
