"""`RowFile`, the interface of each format, and `TextFile`, which reads the lines of the text formats."""

import re
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from io import BufferedIOBase, StringIO
from itertools import chain
from typing import Any, Final

from mosaik._util.text_files import iter_text
from mosaik.cli.cluster.importing.commands import CommandBuilder
from mosaik.cli.encoding_option import describe_encoding
from mosaik.protocol.calls.cells.dialect import Dialect
from mosaik.protocol.calls.cells.limits import MAX_ROW_SIZE

#: The names of the columns and the cells, of which an empty one is None. Or why the row cannot be read.
type Row = tuple[tuple[str, ...], Sequence[Any]] | ValueError

_READ_BYTES: Final = 64 << 10
#: Finds a byte that was not valid in the file's encoding.
find_undecoded: Final = re.compile(r"[\udc80-\udcff]").search


class UnreadableFile(ValueError):
    """A file cannot be read from some row on, so an import cannot pass that row."""


class RowFile(ABC):
    """An open, seekable file of rows for the commands of ``builder``.

    Attributes:
        unit: What `position` counts.
        position: Where the row starts that is being read or was read last, counted from 1.
        is_text: Whether a cell is text of any type. Otherwise it is a typed value, or JSON as a `Raw`.
        has_header: Whether the file names the columns once, for all rows.
        has_commas: Whether a point has its usual meaning, as it does where commas separate the values.
        skipped: How many rows without data were passed, by what they are called.
    """

    unit = "line"
    is_text = False
    has_header = True
    has_commas = True

    def __init__(self, file: BufferedIOBase, builder: CommandBuilder, dialect: Dialect) -> None:
        self._file = file
        self._builder = builder
        self._dialect = dialect
        self.position: int = 1
        self.skipped = Counter[str]()

    def may_vote(self) -> bool:
        """Return False if no cell can have a vote on the notation of its column."""
        return self._builder.needs_votes

    @abstractmethod
    def length(self) -> int:
        """Return the number of lines (of rows, for Parquet). Call this before `rows`."""

    @abstractmethod
    def rows(self) -> Iterator[Row]:
        """Yield each row, or its error, so that an import can pass it.

        Raise `UnreadableFile` if no later row can be read either, and `ColumnError` for a bad header.
        """


class TextFile(RowFile):
    """A file whose rows are lines of text."""

    def length(self) -> int:
        count = sum(chunk.count(b"\n") or chunk.count(b"\r") for chunk in self._chunks())
        self._file.seek(0)
        return count

    def _chunks(self) -> Iterator[bytes]:
        return iter(partial(self._file.read1, _READ_BYTES), b"")

    def _lines(self) -> Iterator[str]:
        """Return the lines with their ends. One that is longer than `MAX_ROW_SIZE` is cut, but stays so."""
        return chain.from_iterable(self._line_batches())

    def _line_batches(self) -> Iterator[list[str]]:
        start: list[str] = []
        size = 0
        for text in self._texts():
            lines = StringIO(text, newline="").readlines()
            rest = lines.pop() if lines and not text.endswith(("\r", "\n")) else ""
            if lines:
                if size > MAX_ROW_SIZE:
                    del lines[0]
                else:
                    lines[0] = "".join([*start, lines[0]])
                start.clear()
                size = 0
                yield lines
            if rest and size <= MAX_ROW_SIZE:
                start.append(rest)
                if (size := size + len(rest)) > MAX_ROW_SIZE:
                    yield ["".join(start)]
                    start.clear()
        if start:
            yield ["".join(start)]

    def _texts(self) -> Iterator[str]:
        """Yield the text in pieces, none of which ends within a CR LF."""
        held = ""
        try:
            # With these errors, bad bytes spoil only their own row.
            for text in iter_text(self._chunks(), self._dialect.encoding, "surrogateescape"):
                whole, held = held + text, "\r" if text.endswith("\r") else ""
                yield whole.removesuffix(held)
        except UnicodeDecodeError:
            raise UnreadableFile(
                "the file is cut off or corrupt as UTF-16; save it again"
            ) from None
        yield held

    def _describe_encoding(self) -> str:
        return describe_encoding(self._dialect.encoding)
