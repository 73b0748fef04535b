"""`CsvFile`, which reads a CSV file as a spreadsheet or a database has saved it.

The command's arguments tell which names to expect. So the header is the line near the top that has the most
of these names, and the separator is the one with which it has them.
"""

import csv
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from io import StringIO
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from mosaik.cli.cluster.importing.commands import ColumnError
from mosaik.cli.cluster.importing.files.base import (
    Row,
    TextFile,
    UnreadableFile,
    find_undecoded,
)
from mosaik.encoding.tabular import NULL_ROW, fold_name, unescape_formula
from mosaik.protocol.calls.cells.limits import MAX_ROW_SIZE, MAX_VALUES, check_csv, row_too_large

_SEPARATORS: Final = {",": "commas", ";": "semicolons", "\t": "tabs"}
#: The header is looked for in this many lines, and in about this many characters.
_HEAD_LINES: Final = 50
_HEAD_SIZE: Final = 64 << 10


class _Header(NamedTuple):
    """Where the header is, counted from 0, and how it is written."""

    at: int
    separator: str
    has_spaces: bool

    def split(self, line: str) -> list[str]:
        start = [line[:_HEAD_SIZE]]
        return next(csv.reader(start, delimiter=self.separator, skipinitialspace=self.has_spaces))


class CsvFile(TextFile):
    """A file with a header, whose cells are separated by commas, semicolons or tabs."""

    is_text = True

    def rows(self) -> Iterator[Row]:
        csv.field_size_limit(MAX_ROW_SIZE)
        lines = self._lines()
        head = _take_head(lines)
        header = self._find_header(head)
        records = self._records(chain(head[header.at :], lines), header)
        first = next(records)
        if isinstance(first, ValueError):
            raise ColumnError(str(first))
        names = tuple(each or "" for each in first[0])
        self._builder.check_columns(names)
        self._pass_title(head[: header.at], header, names)
        self.has_commas = header.separator == ","
        folded = [*map(fold_name, names)]
        # A single cell may well be the word that names its column, as in a list of passwords.
        repeated = folded if sum(map(bool, folded)) > 1 else []
        initials = {name[:1] for name in ("", NULL_ROW, *repeated)}

        @lru_cache(maxsize=1024)
        def is_suspect(initial: str) -> bool:
            return fold_name(initial)[:1] in initials

        for record in records:
            if isinstance(record, ValueError):
                yield record
                continue
            cells, source = record
            initial = (cells[0] or "")[:1] if cells else ""
            # Quotes mark a row as data, unless the file's writer puts them everywhere.
            if is_suspect(initial) and ('"' not in source or first[1].startswith('"')):
                if self._pass_without_data(cells, repeated):
                    continue
                if source.rstrip(f"{header.separator}\r\n") == NULL_ROW:
                    cells[0] = None
            if len(cells) == len(names):
                yield names, cells
            else:
                yield self._broken(_wrong_width(len(cells), len(names), header.separator), source)

    def _broken(self, problem: str, source: str) -> ValueError:
        """Return the error for a malformed record, or raise it if the record may have swallowed rows."""
        if (count := len(StringIO(source, newline="").readlines())) > 1:
            raise UnreadableFile(
                f"{problem}. A quote joins the lines up to {self.position + count - 1}, which may be "
                "rows of their own, so the import cannot pass this row; correct the file"
            )
        return ValueError(problem)

    def _find_header(self, head: list[str]) -> _Header:
        def rank(header: _Header) -> tuple[int, int, int]:
            cells = header.split(head[header.at])
            return sum(map(self._builder.is_known, {*cells})), -header.at, len(cells)

        candidates = [
            _Header(at, separator, f"{separator} " in line)
            for at, line in enumerate(head)
            if not line.isspace()
            for separator in _SEPARATORS
        ]
        if not candidates:
            raise ColumnError(f"the file is empty; {self._builder.takes}")
        best = max(candidates, key=rank)
        if rank(best)[0] or self._builder.takes_any_columns:
            line = head[best.at]
            # One column has no separator, so its numbers may have a decimal comma without quotes.
            if len(cells := best.split(line)) == 1 and self._builder.takes_numbers(cells[0]):
                best = best._replace(separator=";")
            # The spaces within a quoted name say nothing about those after a separator.
            later = line.split(best.separator)[1:]
            return best._replace(
                has_spaces=best.has_spaces and all(it[:1] == " " for it in later if it.strip())
            )
        line = head[candidates[0].at]
        if "\0" in line or find_undecoded(line):
            raise ColumnError(self._describe_encoding())
        raise ColumnError(
            "no line at the top names the columns, separated by commas, semicolons or tabs; "
            f"{self._builder.takes}"
        )

    def _pass_title(self, lines: list[str], header: _Header, names: tuple[str, ...]) -> None:
        """Count the lines above the header, or raise `ColumnError` if one of them could be a row."""
        # In one column, any title could be a row. So only an empty line tells that it is a title.
        is_set_off = len(names) == 1 and bool(lines) and lines[-1].isspace()
        for number, line in enumerate(lines, 1):
            if not is_set_off and self._is_row(names, header.split(line)):
                raise ColumnError(
                    f"line {number} looks like a row, but the header is on line {header.at + 1}; move "
                    "the header to the top, or delete the lines above it"
                )
            self.skipped["title line"] += 1

    def _is_row(self, names: tuple[str, ...], cells: list[str]) -> bool:
        if len(cells) == len(names) and all(cells):
            with suppress(ValueError):
                self._builder.build(names, cells)
                return True
        return False

    def _pass_without_data(self, cells: Sequence[str | None], header: list[str]) -> bool:
        """Count a row and return True if it is empty, or repeats the header's folded names."""
        if not "".join(filter(None, cells)).strip():
            self.skipped["empty row"] += 1
            return True
        if not header or fold_name(cells[0] or "") not in header:
            return False
        folded = [fold_name(cell or "") for cell in cells]
        if folded == header:
            self.skipped["repeated header"] += 1
            return True
        if sorted(folded) == sorted(header):
            raise UnreadableFile(
                "this is a header with the columns in another order; import the rest as a file of its own"
            )
        return False

    def _records(
        self, lines: Iterator[str], header: _Header
    ) -> Iterator[tuple[list[Any], str] | ValueError]:
        """Yield the cells and the text of each record, from the header on."""
        source: list[str] = []

        def feed() -> Iterator[str]:
            size = checked = 0
            for line in lines:
                if not source:
                    size, checked = 0, MAX_VALUES
                source.append(line)
                if (size := size + len(line)) > checked:
                    if size > MAX_ROW_SIZE:
                        raise row_too_large()
                    check_csv("".join(source), header.separator)
                    checked = min(2 * size, MAX_ROW_SIZE)
                yield line

        reader = csv.reader(
            feed(),
            delimiter=header.separator,
            skipinitialspace=header.has_spaces,
            strict=True,
            quoting=csv.QUOTE_NOTNULL,
        )
        unescapes = not self._dialect.raw
        self.position = header.at + 1
        while True:
            try:
                cells = next(reader)
            except StopIteration:
                return
            except csv.Error as error:
                problem = f"this is not CSV ({error}); check the quotes of the row"
                yield self._broken(problem, "".join(source))
            except ValueError as error:  # Nothing tells where such a row ends.
                raise UnreadableFile(str(error)) from None
            else:
                text = "".join(source)
                if unescapes and "'" in text:
                    cells = [cell and unescape_formula(cell) for cell in cells]
                if text.isascii() or not find_undecoded(text):
                    yield cells, text
                else:
                    yield ValueError(self._describe_encoding())
            self.position += len(source)
            source.clear()


def _take_head(lines: Iterator[str]) -> list[str]:
    head: list[str] = []
    for line in islice(lines, _HEAD_LINES):
        head.append(line)
        if sum(map(len, head)) > _HEAD_SIZE:
            break
    return head


def _wrong_width(count: int, expected: int, separator: str) -> str:
    remedy = f"separate the cells with {_SEPARATORS[separator]}, also the empty ones"
    if count > expected:
        remedy = f"put quotes around a cell that contains {_SEPARATORS[separator]}"
        remedy += ", such as a number with a decimal comma" if separator == "," else ""
    cells = "1 cell" if count == 1 else f"{count} cells"
    return f"the row has {cells}, and the header has {expected}; {remedy}"
