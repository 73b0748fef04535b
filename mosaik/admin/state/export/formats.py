"""Encodes batches of columns as Parquet, CSV or JSON Lines."""

import re
from collections.abc import Callable, Iterable
from typing import Any, BinaryIO, Final

import msgspec

from mosaik._util.arrow import load_arrow
from mosaik.admin.state.export.columns import DECIMAL_DIGITS, Heading, Kind
from mosaik.encoding.tabular import NULL_ROW, escape_formula, fold_name, json_scalar
from mosaik.machines.machine.inspection.plain import json_text

Batches = Iterable[list[list[Any]]]
Writer = Callable[[BinaryIO, list[Heading], Batches], None]

#: The bytes of columns that are gathered for one row group of a Parquet file.
_GROUP_BYTES: Final = 16 << 20
#: The kinds for which an empty text is a value.
_TEXTS: Final = (Kind.TEXT, Kind.BYTES)
_needs_quotes: Final = re.compile(rf'[",\r\n]|\A(?:\s*+|{re.escape(NULL_ROW)})\Z').search
_is_negative_number: Final = re.compile(r"-[0-9]+(?:\.[0-9]+)?(?:E[-+][0-9]+)?").fullmatch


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


def write_csv(
    file: BinaryIO, headings: list[Heading], batches: Batches, *, raw: bool = False
) -> None:
    """Write a CSV file in which no text runs as a formula, or with ``raw`` one with unchanged texts."""
    # The caller of a command may have named a model's extra field, so names are users' text too.
    names = [each.name if raw else escape_formula(each.name) for each in headings]
    file.write(f"{','.join(map(_quoted, names))}\n".encode())
    folded = {*map(fold_name, names)}
    nulls = _null_row(headings)
    for batch in batches:
        columns = [_csv_cells(*each, raw=raw) for each in zip(headings, batch, strict=True)]
        if headings[0].kind in _TEXTS:
            columns[0] = [_marked(cell, folded) for cell in columns[0]]
        lines = (",".join(row) if any(row) else nulls for row in zip(*columns, strict=True))
        file.write("".join(f"{line}\n" for line in lines).encode())


def _marked(cell: str, names: set[str]) -> str:
    """Quote a row's first cell if it looks like a column's name, or an import could skip the row."""
    return f'"{cell}"' if cell and fold_name(cell) in names and cell[0] != '"' else cell


def _null_row(headings: list[Heading]) -> str:
    """Return the line for a row of only nulls, which an import must not skip as empty."""
    cells = [""] * len(headings)
    # Other programs read "" as null too, where it cannot be a text.
    at = next((at for at, each in enumerate(headings) if each.kind not in _TEXTS), None)
    cells[at or 0] = NULL_ROW if at is None else '""'
    return ",".join(cells)


def _csv_cells(heading: Heading, values: list[Any], *, raw: bool) -> Iterable[str]:
    is_json = heading.kind is Kind.JSON
    escapes = not raw and heading.kind in (*_TEXTS, Kind.DURATION)
    for value in _json_values(heading, values):
        if value is None:
            yield ""
        elif is_json or type(value) is not str:
            yield _quoted(json_text(value))
        elif escapes and not (heading.has_decimals and _is_negative_number(value)):
            yield _quoted(escape_formula(value))
        else:
            yield _quoted(value)


def _quoted(text: str) -> str:
    return '"' + text.replace('"', '""') + '"' if _needs_quotes(text) else text


def _write_jsonl(file: BinaryIO, headings: list[Heading], batches: Batches) -> None:
    names = [each.name for each in headings]
    encoder = msgspec.json.Encoder()
    for batch in batches:
        rows = zip(*map(_json_values, headings, batch, strict=False), strict=True)
        objects = [dict(zip(names, row, strict=True)) for row in rows]
        try:
            file.write(encoder.encode_lines(objects))
        except UnicodeEncodeError:
            file.write("".join(f"{json_text(each)}\n" for each in objects).encode())


def _json_values(heading: Heading, values: list[Any]) -> Iterable[Any]:
    return values if heading.kind in (Kind.JSON, Kind.TEXT) else map(json_scalar, values)


#: By the name of the format, which is also the suffix of its files.
WRITERS: Final[dict[str, Writer]] = {
    "parquet": _write_parquet,
    "csv": write_csv,
    "jsonl": _write_jsonl,
}
