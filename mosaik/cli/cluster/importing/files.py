"""Reads the rows of a CSV, JSON Lines or Parquet file, a few at a time and without interpreting a cell."""

import csv
from abc import ABC, abstractmethod
from codecs import BOM_UTF8
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final

import msgspec

from mosaik._util.arrow import load_arrow
from mosaik.errors import ConfigError
from mosaik.primitives.entry import MAX_ENTRY_SIZE

#: The most bytes of one row in a text file. Text is longer than the command that it stands for.
_MAX_ROW_BYTES: Final = 2 * MAX_ENTRY_SIZE
#: About this many bytes are read at once, and at most this many rows of a Parquet file.
_READ_BYTES: Final = 1 << 20
_READ_ROWS: Final = 256

_decode_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class ColumnError(ValueError):
    """The names of a file's columns are wrong, as opposed to the value in one cell."""


class RowFile(ABC):
    """An open file of rows. Its methods raise `ValueError` for what is malformed.

    Attributes:
        unit: What `position` counts.
        position: Where the row starts that is being read or was read last, counted from 1.
        is_text: Whether a cell is text of any type. Otherwise it is a typed value, or JSON as a `Raw`.
        has_header: Whether the file names the columns once, for all rows.
    """

    unit = "line"
    is_text = False
    has_header = True

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.position = 1

    def length(self) -> int | None:
        """Return the number of lines (of rows, for Parquet), or None for a pipe. Call this before `rows`."""
        if not self._file.seekable():
            return None
        count = sum(each.count(b"\n") for each in iter(partial(self._file.read, _READ_BYTES), b""))
        self._file.seek(0)
        return count

    @abstractmethod
    def rows(self) -> Iterator[Any]:
        """Yield each raw row of the file, to be passed to `cells`.

        Rows are checked as little as possible here, so that an import can skip a bad row.
        """

    @abstractmethod
    def cells(self, row: Any) -> dict[str, Any]:
        """Return the cells of a row by their columns. An empty one is None."""

    def _lines(self) -> Iterator[bytes]:
        read = partial(self._file.readline, _MAX_ROW_BYTES + len(BOM_UTF8) + 1)
        line = read().removeprefix(BOM_UTF8)
        while line:
            yield line
            line = read()


class _JsonLines(RowFile):
    has_header = False

    def rows(self) -> Iterator[bytes]:
        for line in self._lines():
            _check_size(len(line))
            if not line.isspace():
                yield line
            self.position += 1

    def cells(self, row: bytes) -> dict[str, Any]:
        try:
            return _decode_object(row)
        except ValueError as error:
            raise ValueError(f"{error}; each line must be one JSON object") from None


class _Csv(RowFile):
    is_text = True
    _names: Sequence[str] = ()

    def rows(self) -> Iterator[tuple[Sequence[str | None], bytes]]:
        source = bytearray()

        def lines() -> Iterator[str]:
            for line in self._lines():
                source.extend(line)
                _check_size(len(source))
                yield line.decode(errors="replace")  # `cells` refuses it.

        csv.field_size_limit(_MAX_ROW_BYTES)
        reader = csv.reader(lines(), strict=True, quoting=csv.QUOTE_NOTNULL)
        try:
            for texts in reader:
                if not self._names:
                    _decode_text(bytes(source))
                    self._names = _distinct([each or "" for each in texts])
                elif texts or len(self._names) == 1:
                    yield texts or [None], bytes(source)
                source.clear()
                self.position = reader.line_num + 1
        except csv.Error as error:
            problem = f"this is not CSV ({error}); check the quotes of the row"
        except ValueError as error:
            problem = str(error)
        else:
            return
        raise ValueError(problem) if self._names else ColumnError(problem)

    def cells(self, row: tuple[Sequence[str | None], bytes]) -> dict[str, Any]:
        texts = row[0]
        _decode_text(row[1])  # It refuses what is not UTF-8.
        if len(texts) != len(self._names):
            raise ValueError(
                f"the row has {len(texts)} cells, and the header has {len(self._names)}; separate "
                "cells with commas, and put quotes around a cell that contains one"
            )
        return dict(zip(self._names, texts, strict=True))


class _Parquet(RowFile):
    unit = "row"

    def __init__(self, file: BinaryIO) -> None:
        super().__init__(file)
        arrow = load_arrow()
        try:
            self._reader = arrow.parquet.ParquetFile(
                file, buffer_size=_READ_BYTES, pre_buffer=False, arrow_extensions_enabled=True
            )
            schema = self._reader.schema_arrow
            self._names = _distinct(schema.names)
        except (arrow.ArrowException, OSError, ValueError) as error:
            raise ConfigError(f"{file.name} cannot be read as Parquet: {error}") from None
        self._json = {each.name for each in schema if isinstance(each.type, arrow.JsonType)}

    def length(self) -> int:
        return int(self._reader.metadata.num_rows)

    def rows(self) -> Iterator[Any]:
        for number in range(self._reader.num_row_groups):
            group = self._reader.metadata.row_group(number)
            fitting = _READ_BYTES * group.num_rows // max(group.total_byte_size, 1)
            count = min(max(fitting, 1), _READ_ROWS)
            for batch in self._reader.iter_batches(count, [number], use_threads=False):
                for row in zip(*batch.columns, strict=True):
                    yield row
                    self.position += 1

    def cells(self, row: Any) -> dict[str, Any]:
        cells: dict[str, Any] = {}
        for name, scalar in zip(self._names, row, strict=True):
            try:
                value = scalar.as_py(maps_as_pydicts="strict")
            except (KeyError, OverflowError, ValueError) as error:
                raise ValueError(f"{name}: {error}") from None
            cells[name] = msgspec.Raw(value) if value and name in self._json else value
        return cells


_FORMATS: Final[dict[str, type[RowFile]]] = {
    ".csv": _Csv,
    ".jsonl": _JsonLines,
    ".ndjson": _JsonLines,
    ".parquet": _Parquet,
}


def format_of(path: Path) -> type[RowFile]:
    """Return the reader that the suffix of a file names, or raise `ConfigError`."""
    if (found := _FORMATS.get(path.suffix.lower())) is None:
        raise ConfigError(
            f"the format of {path} is unknown; its name must end in one of {', '.join(_FORMATS)}"
        )
    return found


def _check_size(size: int) -> None:
    if size > _MAX_ROW_BYTES:
        raise ValueError(
            f"the row has more than {_MAX_ROW_BYTES} bytes; look for a missing quote or line end"
        )


def _decode_text(source: bytes) -> str:
    try:
        return source.decode()
    except UnicodeDecodeError:
        raise ValueError("the text is not UTF-8; save the file in that encoding") from None


def _distinct(names: list[str]) -> list[str]:
    for name, count in Counter(names).items():
        if count > 1:
            raise ValueError(f"{count} columns have the name {name!r:.100}; keep one")
    return names
