"""`CommandBuilder`, which turns each row of an imported file into a command.

A column supplies an argument of the command. If exactly one argument is a record (a class with fields, such
as a dataclass), a column may instead supply a field of that record.
"""

from collections.abc import Callable, Collection, Mapping, Set
from typing import Any, NamedTuple, get_args

from mosaik.admin.state.export.plain import KEY_COLUMN
from mosaik.cli.cluster.importing.cells import OMITTED, CellReader, describe_lacking
from mosaik.cli.cluster.importing.files import ColumnError
from mosaik.encoding.annotations import bare_type, bound_fields, class_in, unaliased
from mosaik.encoding.masking import excluded_fields, masked_text
from mosaik.encoding.records import construct_record, is_record
from mosaik.encoding.wire_type import allows_extra, extra_type

#: The name of a field, its column, and what reads a cell of that.
_Source = tuple[str, str, Callable[[Any], Any]]


class _Fields:
    """A `CellReader` for each field of a class such as a dataclass, or for each argument of a command."""

    def __init__(self, of: Any, *, is_text: bool) -> None:
        self.cls = class_in(of)
        optional = getattr(self.cls, "__optional_keys__", ())
        self.required = {it.name for it in bound_fields(of) if not it.has_default} - {*optional}
        self.readers = {
            it.name: CellReader(
                it.annotation, is_optional=it.name not in self.required, is_text=is_text
            )
            for it in bound_fields(of)
        }
        self.excluded = excluded_fields(self.cls)
        self.extra: CellReader | None = None
        if allows_extra(self.cls):
            values = get_args(bare_type(extra_type(self.cls)))[-1]
            self.extra = CellReader(values, is_optional=True, is_text=is_text)

    def sources(self, columns: Mapping[str, str], others: Set[str] = frozenset()) -> list[_Source]:
        """Return the field name, the column and the function that reads a cell, for each field's column.

        ``columns`` maps field names to columns. If the class allows extra fields, every other column is read
        as an extra field, unless its name is in ``others``.
        """
        sources: list[_Source] = []
        for name, column in columns.items():
            if name in self.readers:
                sources.append((name, column, self.readers[name].read))
            elif self.extra is not None and name not in others:
                sources.append((name, column, self.extra.read_extra))
        return sources


class _Layout(NamedTuple):
    """The columns from which a row of an import takes a command's arguments and a record's fields.

    ``record`` is None unless the record's fields are spread over several columns.
    """

    columns: tuple[str, ...]
    arguments: list[_Source]
    record: list[_Source] | None


class CommandBuilder:
    """Creates a command of one class from each row of a file.

    ``is_text`` says that the file writes every type as text, as CSV does.
    """

    def __init__(self, name: str, call: Any, *, is_text: bool) -> None:
        self._arguments = _Fields(call, is_text=is_text)
        types = {it.name: bare_type(unaliased(it.annotation)) for it in bound_fields(call)}
        records = [argument for argument, of in types.items() if is_record(class_in(of))]
        self._takes = f"{name} takes the columns: {', '.join(types) or 'none'}"
        self._record_name = records[0] if len(records) == 1 else ""
        self._record: _Fields | None = None
        if self._record_name:
            self._record = _Fields(types[self._record_name], is_text=is_text)
            self._takes += f"; or in place of {records[0]}: {', '.join(self._record.readers)}"
        #: The layout of the previous row, which the next row usually has too.
        self._layout: _Layout | None = None

    def build(self, cells: dict[str, Any]) -> Any:
        """Return the command of a row, or raise `ValueError`. Validators and default factories run."""
        layout, columns = self._layout, tuple(cells)
        if layout is None or layout.columns != columns:
            layout = self._layout = self._match(columns)
        values = _read(layout.arguments, cells)
        if self._record is not None and layout.record is not None:
            fields = _read(layout.record, cells)
            values[self._record_name] = self._construct(self._record, fields)
        return self._construct(self._arguments, values)

    def _match(self, columns: tuple[str, ...]) -> _Layout:
        """Find the field of each column, or raise `ColumnError`."""
        arguments = self._arguments
        named = {column: column for column in columns if column != KEY_COLUMN}
        given = named.copy()
        if KEY_COLUMN in columns and "key" in arguments.readers:
            given["key"] = KEY_COLUMN
        unknown = named.keys() - arguments.readers.keys()
        record = self._record if self._has_fields(named, unknown) else None
        if record is not None:
            unknown -= record.readers.keys()
            given.pop(self._record_name, None)
        if unknown and (record or arguments).extra is None:
            name = min(unknown)
            has_other_separator = len(named) == 1 and (";" in name or "\t" in name)
            remedy = "separate the columns with commas" if has_other_separator else self._takes
            raise ColumnError(f"unknown column {name!r:.100}; {remedy}")
        if record is not None and (lacking := record.excluded - named.keys()):
            raise ColumnError(describe_lacking(record.cls, min(lacking)))
        fields = None if record is None else record.sources(named, arguments.readers.keys())
        return _Layout(columns, arguments.sources(given), fields)

    def _has_fields(self, columns: Collection[str], unknown: Set[str]) -> bool:
        """Return True if the command's record argument has one column per field, instead of one cell."""
        name = self._record_name
        if name in columns:
            return bool(unknown) and self._record is not None and name in self._record.readers
        return bool(unknown) or name in self._arguments.required

    def _construct(self, fields: _Fields, values: dict[str, Any]) -> Any:
        try:
            return construct_record(fields.cls, values)
        except TypeError as error:
            text, may_lack_field = f"{error}; {self._takes}", True
        except ValueError as error:
            text = masked_text(error)
            may_lack_field = "Field required" in text  # Pydantic's words
        # A required field has a value if it has a column.
        lacks_column = may_lack_field and not fields.required <= values.keys()
        raise ColumnError(text) if lacks_column else ValueError(text)


def _read(sources: list[_Source], cells: dict[str, Any]) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for name, column, read in sources:
        try:
            value = read(cells[column])
        except (ValueError, TypeError) as error:
            raise ValueError(f"{name}: {masked_text(error)}") from None
        if value is not OMITTED:
            values[name] = value
    return values
