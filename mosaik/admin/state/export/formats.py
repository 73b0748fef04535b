"""Encodes batches of columns as Parquet, CSV or JSON Lines."""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, BinaryIO, Final

import msgspec

from mosaik._util.arrow import load_arrow
from mosaik.admin.state.export.columns import DECIMAL_DIGITS, Heading, Kind
from mosaik.admin.state.export.plain import json_scalar, json_text

Batches = Iterable[list[list[Any]]]
Writer = Callable[[BinaryIO, list[Heading], Batches], None]

#: The bytes of columns that are gathered for one row group of a Parquet file.
_GROUP_BYTES: Final = 16 << 20
_needs_quotes: Final = re.compile(r'[",\r\n]|\A\Z').search
#: A spreadsheet may run a text that starts so, whether or not it has quotes.
_is_formula: Final = re.compile(r"[\t\r]|\s*[-=+@\uff0d\uff1d\uff0b\uff20]").match


def _write_parquet(file: BinaryIO, headings: list[Heading], batches: Batches) -> None:
    arrow = load_arrow()
    schema = arrow.schema([(each.name, _arrow_type(arrow, each)) for each in headings])
    with arrow.parquet.ParquetWriter(file, schema, compression="zstd") as writer:
        group: list[Any] = []
        size = 0
        for batch in batches:
            if size >= _GROUP_BYTES:
                writer.write_table(arrow.Table.from_batches(group))
                group = []
                size = 0
            arrays = map(
                arrow.array,
                map(_arrow_values, headings, batch, strict=False),
                schema.types,
                strict=False,
            )
            group.append(arrow.record_batch([*arrays], schema=schema))
            size += group[-1].nbytes
        writer.write_table(arrow.Table.from_batches(group))


def _arrow_type(arrow: Any, heading: Heading) -> Any:
    return {
        Kind.BOOLEAN: arrow.bool_(),
        Kind.INTEGER: arrow.int64(),
        Kind.FLOAT: arrow.float64(),
        Kind.DECIMAL: arrow.decimal128(DECIMAL_DIGITS, heading.scale),
        Kind.TEXT: arrow.string(),
        Kind.BYTES: arrow.binary(),
        Kind.UUID: arrow.uuid(),
        Kind.DATE: arrow.date32(),
        Kind.TIME: arrow.time64("us"),
        Kind.DATETIME: arrow.timestamp("us"),
        Kind.INSTANT: arrow.timestamp("us", "UTC"),
        Kind.DURATION: arrow.duration("us"),
        Kind.JSON: arrow.json_(),
    }[heading.kind]


def _arrow_values(heading: Heading, values: list[Any]) -> list[Any]:
    if heading.kind is Kind.JSON:
        return [None if each is None else json_text(each) for each in values]
    if heading.kind is Kind.UUID:
        return [None if each is None else each.bytes for each in values]
    return values


def _write_csv(file: BinaryIO, headings: list[Heading], batches: Batches) -> None:
    file.write(f"{','.join(_quoted(each.name) for each in headings)}\n".encode())
    for batch in batches:
        rows = zip(*map(_csv_cells, headings, batch, strict=False), strict=True)
        file.write("".join(f"{','.join(row)}\n" for row in rows).encode())


def _csv_cells(heading: Heading, values: list[Any]) -> Iterable[str]:
    is_json = heading.kind is Kind.JSON
    for value in _json_values(heading, values):
        if value is None:
            yield ""
        else:
            yield _quoted(value if type(value) is str and not is_json else json_text(value))


def find_formulas(headings: list[Heading], batch: list[list[Any]]) -> Iterator[str]:
    """Yield a column's name once for each of its CSV cells that a spreadsheet would run as a formula.

    Numeric columns are not checked, because a negative number is not a formula.
    """
    for heading, values in zip(headings, batch, strict=True):
        if heading.kind in (Kind.TEXT, Kind.BYTES):
            texts = filter(None, _json_values(heading, values))
            yield from (heading.name for _ in filter(_is_formula, texts))


def find_formula_headings(headings: list[Heading]) -> list[str]:
    """Return the column names that a spreadsheet would run as formulas.

    Column names are untrusted, because the caller of a command may have named a model's extra field.
    """
    return [each.name for each in headings if _is_formula(each.name)]


def _quoted(text: str) -> str:
    return '"' + text.replace('"', '""') + '"' if _needs_quotes(text) else text


def _write_jsonl(file: BinaryIO, headings: list[Heading], batches: Batches) -> None:
    names = [each.name for each in headings]
    encoder = msgspec.json.Encoder()
    for batch in batches:
        rows = zip(*map(_json_values, headings, batch, strict=False), strict=True)
        file.write(encoder.encode_lines([dict(zip(names, row, strict=True)) for row in rows]))


def _json_values(heading: Heading, values: list[Any]) -> Iterable[Any]:
    return values if heading.kind in (Kind.JSON, Kind.TEXT) else map(json_scalar, values)


#: By the name of the format, which is also the suffix of its files.
WRITERS: Final[dict[str, Writer]] = {
    "parquet": _write_parquet,
    "csv": _write_csv,
    "jsonl": _write_jsonl,
}
