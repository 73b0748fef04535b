"""`CommandBuilder`, which turns each row of an imported file into a command.

A column supplies an argument of the command. If exactly one argument is a record (a class with fields, such
as a dataclass), a column may instead supply a field of that record. The letter case and the spacing of a
column's name do not matter.
"""

from collections.abc import Callable, Collection, Mapping, Sequence, Set
from typing import Any, NamedTuple, get_args

from mosaik.encoding.annotations import bare_type, bound_fields, class_in, unaliased
from mosaik.encoding.masking import excluded_fields, masked_text
from mosaik.encoding.records import is_record, record_constructor
from mosaik.encoding.tabular import KEY_COLUMN, fold_name
from mosaik.encoding.wire_type import allows_extra, extra_type
from mosaik.protocol.calls.cells.dialect import Dialect
from mosaik.protocol.calls.cells.findings import Findings
from mosaik.protocol.calls.cells.reader import OMITTED, CellReader, describe_lacking

#: The name of a field, the position of its column, and what reads a cell of that.
_Source = tuple[str, int, Callable[[Any], Any]]


class ColumnError(ValueError):
    """The names of a file's columns are wrong, as opposed to the value in one cell."""


class _Fields:
    """A `CellReader` for each field of a class such as a dataclass, or for each argument of a command."""

    def __init__(self, of: Any, dialect: Dialect, findings: Findings, *, is_text: bool) -> None:
        self.cls = class_in(of)
        self.construct = record_constructor(self.cls)
        optional = getattr(self.cls, "__optional_keys__", ())
        self.required = {it.name for it in bound_fields(of) if not it.has_default} - {*optional}
        self.readers = {
            it.name: CellReader(
                it.annotation,
                is_optional=it.name not in self.required,
                is_text=is_text,
                dialect=dialect,
                findings=findings,
            )
            for it in bound_fields(of)
        }
        self.excluded = excluded_fields(self.cls)
        self.extra: CellReader | None = None
        if allows_extra(self.cls):
            values = get_args(bare_type(extra_type(self.cls)))[-1]
            self.extra = CellReader(
                values, is_optional=True, is_text=is_text, dialect=dialect, findings=findings
            )

    def sources(self, columns: Mapping[str, int], others: Set[str] = frozenset()) -> list[_Source]:
        """Return the field name, the column and the function that reads a cell, for each field's column.

        ``columns`` maps field names to positions. If the class allows extra fields, every other column is
        read as an extra field, unless its name is in ``others``.
        """
        sources: list[_Source] = []
        for name, column in columns.items():
            if name in self.readers:
                sources.append((name, column, self.readers[name].specialized()))
            elif self.extra is not None and name not in others:
                sources.append((name, column, self.extra.read_extra))
        return sources


class _Layout(NamedTuple):
    """The columns from which a row of an import takes a command's arguments and a record's fields.

    ``record`` is None unless the record's fields are spread over several columns. ``unnamed`` has the
    positions of the columns without a name, which must be empty.
    """

    columns: tuple[str, ...]
    arguments: list[_Source]
    record: list[_Source] | None
    unnamed: list[int]


class CommandBuilder:
    """Creates a command of one class from each row of a file.

    ``is_text`` says that the file writes every type as text, as CSV does.
    """

    def __init__(self, name: str, call: Any, dialect: Dialect, *, is_text: bool) -> None:
        self.dialect = dialect
        self.findings = Findings()
        self._arguments = _Fields(call, dialect, self.findings, is_text=is_text)
        types = {it.name: bare_type(unaliased(it.annotation)) for it in bound_fields(call)}
        records = [argument for argument, of in types.items() if is_record(class_in(of))]
        #: The end of a message about the columns.
        self.takes = f"{name} takes the columns: {', '.join(types) or 'none'}"
        self._record_name = records[0] if len(records) == 1 else ""
        self._record: _Fields | None = None
        if self._record_name:
            self._record = _Fields(
                types[self._record_name], dialect, self.findings, is_text=is_text
            )
            self.takes += f"; or in place of {records[0]}: {', '.join(self._record.readers)}"
        fields = self._record or self._arguments
        #: True if a file may consist of columns that the command does not declare.
        self.takes_any_columns = fields.extra is not None and not fields.required
        self._names = {KEY_COLUMN, *self._arguments.readers, *fields.readers}
        self._folded = {*map(fold_name, self._names - {KEY_COLUMN})}
        self._ignored = {*map(fold_name, dialect.ignore_column)}
        #: The layout of the previous row, which the next row usually has too.
        self._layout: _Layout | None = None

    def is_known(self, column: str) -> bool:
        """Return True if a column has the name of an argument or a field."""
        return column in self._names or fold_name(column) in self._folded

    def check_columns(self, columns: tuple[str, ...]) -> None:
        """Raise `ColumnError` if the command does not take one of these columns."""
        self._layout = self._match(columns)

    def note_semicolons(self) -> None:
        """Read the following rows as those of a file whose cells are separated by semicolons."""
        self.findings.has_semicolons = True
        self._layout = None

    def build(self, columns: tuple[str, ...], cells: Sequence[Any]) -> Any:
        """Return the command of a row, or raise `ValueError`. Validators and default factories run."""
        layout = self._layout
        if layout is None or layout.columns != columns:
            layout = self._layout = self._match(columns)
        for at in layout.unnamed:
            if cells[at]:
                raise ValueError(
                    f"column {at + 1} has a value but no name; name it, or pass --ignore-column ''"
                )
        problems: list[str] = []
        values = _read(layout.arguments, cells, problems) if layout.arguments else {}
        if self._record is not None and layout.record is not None:
            fields = _read(layout.record, cells, problems)
            if not problems:
                values[self._record_name] = self._construct(self._record, fields)
        if problems:
            raise ValueError(". ".join(problems))
        return self._construct(self._arguments, values)

    def _match(self, columns: tuple[str, ...]) -> _Layout:
        """Find the field of each column, or raise `ColumnError`."""
        arguments = self._arguments
        named = self._positions(columns)
        key = named.pop(KEY_COLUMN, None)
        given = named.copy()
        if key is not None and "key" in arguments.readers:
            given["key"] = key
        unknown = named.keys() - arguments.readers.keys()
        record = self._record if self._has_fields(named, unknown) else None
        if record is not None:
            unknown -= record.readers.keys()
            given.pop(self._record_name, None)
        if unknown and (record or arguments).extra is None:
            listed = ", ".join(f"{name!r:.100}" for name in sorted(unknown)[:10])
            raise ColumnError(
                f"unknown column {listed}; {self.takes}. To leave a column out, name it with "
                "--ignore-column"
            )
        if record is not None and (lacking := record.excluded - named.keys()):
            raise ColumnError(describe_lacking(record.cls, min(lacking)))
        fields = None if record is None else record.sources(named, arguments.readers.keys())
        unnamed = [at for at, column in enumerate(columns) if self._is_unnamed(column)]
        return _Layout(columns, arguments.sources(given), fields, unnamed)

    def _is_unnamed(self, column: str) -> bool:
        return not column.strip() and "" not in self._ignored

    def _positions(self, columns: tuple[str, ...]) -> dict[str, int]:
        """Return the position of each column, by its name as the code spells it."""
        lacking = self._names - {KEY_COLUMN, *columns}
        positions: dict[str, int] = {}
        for at, column in enumerate(columns):
            name = column
            if (self._ignored and fold_name(column) in self._ignored) or not column.strip():
                continue
            if column.strip().lower() == KEY_COLUMN:
                name = KEY_COLUMN
            elif column not in self._names:
                similar = [each for each in lacking if fold_name(each) == fold_name(column)]
                name = similar[0] if len(similar) == 1 else column
            if positions.setdefault(name, at) != at:
                raise ColumnError(f"2 columns have the name {name!r:.100}; keep one")
        return positions

    def _has_fields(self, columns: Collection[str], unknown: Set[str]) -> bool:
        """Return True if the command's record argument has one column per field, instead of one cell."""
        name = self._record_name
        if name in columns:
            return bool(unknown) and self._record is not None and name in self._record.readers
        return bool(unknown) or name in self._arguments.required

    def _construct(self, fields: _Fields, values: dict[str, Any]) -> Any:
        try:
            return fields.construct(values)
        except TypeError as error:
            text, may_lack_field = f"{error}; {self.takes}", True
        except ValueError as error:
            text = masked_text(error)
            may_lack_field = "Field required" in text  # Pydantic's words
        # A required field has a value if it has a column.
        lacks_column = may_lack_field and not fields.required <= values.keys()
        raise ColumnError(text) if lacks_column else ValueError(text)


def _read(sources: list[_Source], cells: Sequence[Any], problems: list[str]) -> dict[str, Any]:
    """Return the values of the fields, and add to ``problems`` what is wrong with each bad cell."""
    values: dict[str, Any] = {}
    for name, at, read in sources:
        try:
            if (value := read(cells[at])) is not OMITTED:
                values[name] = value
        except (ValueError, TypeError) as error:
            problems.append(f"{name}: {masked_text(error)}")
    return values
