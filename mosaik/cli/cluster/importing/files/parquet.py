"""`ParquetFile`, which reads a Parquet file in batches of a bounded size.

Parquet stores a repeated text once, so a small file can stand for gigabytes. Texts are therefore read as
dictionaries, and rows are measured before they are expanded.
"""

from collections.abc import Iterator
from io import BufferedIOBase
from math import inf
from typing import Any, Final

import msgspec

from mosaik._util.arrow import load_arrow
from mosaik.cli.cluster.importing.commands import ColumnError, CommandBuilder
from mosaik.cli.cluster.importing.files.base import Row, RowFile, UnreadableFile
from mosaik.errors import ConfigError
from mosaik.protocol.calls.cells.dialect import Dialect
from mosaik.protocol.calls.cells.limits import MAX_ROW_SIZE, MAX_VALUES

_READ_BYTES: Final = 1 << 20
_READ_ROWS: Final = 4096
#: What an item of a list adds to the size of its row, so that one limit also bounds their number.
_ITEM_SIZE: Final = MAX_ROW_SIZE // MAX_VALUES
#: With these encodings, the rows share their texts.
_SHARING: Final = frozenset(("PLAIN_DICTIONARY", "RLE_DICTIONARY", "DELTA_BYTE_ARRAY"))
#: Arrow cannot read texts with these encodings as dictionaries.
_DELTAS: Final = frozenset(("DELTA_BYTE_ARRAY", "DELTA_LENGTH_BYTE_ARRAY"))
_TOO_LARGE: Final = (
    f"the row exceeds the limit of {MAX_ROW_SIZE >> 20} MiB or of {MAX_VALUES:,} values; split it"
)


class ParquetFile(RowFile):
    """A file with typed columns."""

    unit = "row"

    def __init__(self, file: BufferedIOBase, builder: CommandBuilder, dialect: Dialect) -> None:
        super().__init__(file, builder, dialect)
        self._arrow = arrow = load_arrow()
        try:
            reader = arrow.parquet.ParquetFile(file, arrow_extensions_enabled=True)
            schema = reader.schema_arrow
            self._names = tuple(schema.names)
        except (arrow.ArrowException, OSError, ValueError) as error:
            name = getattr(file, "name", "the file")
            raise ConfigError(f"{name} cannot be read as Parquet: {error}") from None
        self._metadata = reader.metadata
        self._types = [*map(self._plain_type, schema.types)]
        self._json = {each.name for each in schema if isinstance(each.type, arrow.JsonType)}

    def may_vote(self) -> bool:
        try:
            voting = self._builder.voting_columns(self._names)
        except ColumnError:  # `rows` reports it.
            return False
        texts = self._arrow.string(), self._arrow.large_string()
        return any(self._types[at] in texts for at in voting)

    def length(self) -> int:
        return int(self._metadata.num_rows)

    def rows(self) -> Iterator[Row]:
        self._builder.check_columns(self._names)
        try:
            for number in range(self._metadata.num_row_groups):
                for batch in self._batches(number):
                    for row in self._rows_of(batch):
                        yield row
                        self.position += 1
        except (self._arrow.ArrowException, OSError) as error:
            raise UnreadableFile(f"the file cannot be read as Parquet: {error}") from None

    def _batches(self, number: int) -> Iterator[Any]:
        """Yield the rows of one row group, in batches that take about `_READ_BYTES` as they are stored."""
        group = self._metadata.row_group(number)
        rows = max(group.num_rows, 1)
        sharing: dict[int, Any] = {}
        size = values = 0
        for at in range(group.num_columns):
            chunk, column = group.column(at), self._metadata.schema.column(at)
            size += max(chunk.total_uncompressed_size, chunk.num_values * column.length)
            values += chunk.num_values
            if column.physical_type == "BYTE_ARRAY" and _SHARING.intersection(chunk.encodings):
                sharing[at] = chunk
        if size > rows * MAX_ROW_SIZE or values > rows * MAX_VALUES:
            raise UnreadableFile(
                f"on average from here to row {self.position + rows - 1}, {_TOO_LARGE}"
            )
        count = min(_READ_BYTES * rows // max(size + 8 * values, 1), _READ_ROWS)
        has_deltas = any(_DELTAS.intersection(chunk.encodings) for chunk in sharing.values())
        if has_deltas:  # Each row may repeat nearly all of a column's bytes.
            shared = sum(chunk.total_uncompressed_size for chunk in sharing.values())
            count = min(count, 4 * MAX_ROW_SIZE // max(shared, 1))
        reader = self._arrow.parquet.ParquetFile(
            self._file,
            metadata=self._metadata,
            read_dictionary=None if has_deltas else [*sharing],
            buffer_size=_READ_BYTES,
            pre_buffer=False,
            arrow_extensions_enabled=False,  # Otherwise JSON is not read as a dictionary.
        )
        batches = reader.iter_batches(max(count, 1), [number], use_threads=False)
        yield from self._joined(batches) if has_deltas else batches

    def _joined(self, batches: Iterator[Any]) -> Iterator[Any]:
        """Join batches that have turned out small, because converting a batch has a fixed cost."""
        parts: list[Any] = []
        size = 0
        for batch in batches:
            parts.append(batch)
            size += batch.get_total_buffer_size()
            if size >= _READ_BYTES or len(parts) == _READ_ROWS:
                yield batch if len(parts) == 1 else self._arrow.concat_batches(parts)
                parts, size = [], 0
        if parts:
            yield self._arrow.concat_batches(parts)

    def _rows_of(self, batch: Any) -> Iterator[Row]:
        """Yield the rows of a batch. Halve it until the parts are small and good, or are single rows."""
        try:
            if sum(map(self._size, batch.columns)) > MAX_ROW_SIZE:
                raise ValueError(_TOO_LARGE)
            columns = [*map(self._cells, self._names, self._types, batch.columns, strict=True)]
        except ValueError as error:
            if len(batch) == 1:
                yield error
                return
        else:
            yield from ((self._names, cells) for cells in zip(*columns, strict=True))
            return
        yield from self._rows_of(batch[: len(batch) // 2])
        yield from self._rows_of(batch[len(batch) // 2 :])

    def _size(self, array: Any) -> int:
        """Return about how many bytes the values of an array take once they are expanded."""
        arrow, of = self._arrow, array.type
        if isinstance(of, arrow.BaseExtensionType):
            return self._size(array.storage)
        if isinstance(of, arrow.DictionaryType):
            texts = array.dictionary
            if texts.type not in (arrow.string(), arrow.binary()):
                return int(array.nbytes)
            lengths = arrow.compute.binary_length(texts).take(array.indices)
            return int(lengths.sum().as_py() or 0)
        if isinstance(of, arrow.StructType):
            return sum(map(self._size, array.flatten()))
        if isinstance(of, arrow.MapType):
            start, stop = array.offsets[0].as_py(), array.offsets[-1].as_py()
            return (stop - start) * _ITEM_SIZE + self._size(array.values[start:stop])  # type: ignore[no-any-return]
        if of.num_fields:  # a list
            items = array.flatten()
            return len(items) * _ITEM_SIZE + self._size(items)
        return int(array.nbytes)

    def _cells(self, name: str, of: Any, array: Any) -> list[Any]:
        arrow = self._arrow
        try:
            if array.type != of:
                # A cast of a slice may convert the items of the other rows too.
                array = arrow.concat_arrays([array]).cast(of)
        except arrow.ArrowInvalid as error:
            if "would lose data" not in str(error):
                raise ValueError(f"{name}: {error}") from None
            raise ValueError(
                f"{name}: the time has nanoseconds, which Python cannot hold; round the column to "
                "microseconds"
            ) from None
        try:
            cells: list[Any] = array.to_pylist(maps_as_pydicts="strict")
        except (KeyError, OverflowError, ValueError) as error:
            raise ValueError(f"{name}: {error}") from None
        if arrow.types.is_floating(of) and of.bit_width < 64:
            # With an exponent, it is the same float, but does not pass for a whole number.
            exact = 2 ** (24 if of.bit_width == 32 else 11)
            return [
                msgspec.Raw(f"{it:.16e}") if it and exact <= abs(it) < inf else it for it in cells
            ]
        return [cell and msgspec.Raw(cell) for cell in cells] if name in self._json else cells

    def _plain_type(self, of: Any) -> Any:
        """Return the type with microseconds for nanoseconds, and plain texts for their other forms.

        Arrow would drop the nanoseconds of a time of day, and put others into classes of pandas.
        """
        arrow = self._arrow
        if getattr(of, "unit", None) == "ns":
            if isinstance(of, arrow.TimestampType):
                return arrow.timestamp("us", of.tz)
            return (
                arrow.duration("us") if isinstance(of, arrow.DurationType) else arrow.time64("us")
            )
        if isinstance(of, arrow.JsonType) or of == arrow.string_view():
            return arrow.string()
        if of == arrow.binary_view():
            return arrow.binary()
        if isinstance(of, arrow.DictionaryType):
            return self._plain_type(of.value_type)
        if isinstance(of, arrow.MapType):
            return arrow.map_(self._plain_type(of.key_type), self._plain_type(of.item_type))
        if isinstance(of, arrow.StructType):
            return arrow.struct([each.with_type(self._plain_type(each.type)) for each in of])
        if of.num_fields and (items := self._plain_type(of.value_type)) != of.value_type:
            return arrow.large_list(items)
        return of
