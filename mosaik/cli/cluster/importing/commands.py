"""`CommandBuilder`, which turns each row of an imported file into a command.

A column supplies an argument of the command. If exactly one argument is a record (a class with fields, such
as a dataclass), a column may instead supply a field of that record. Only the letters and digits of a
column's name matter, in either case.
"""

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence, Set
from functools import lru_cache
from typing import Any, Final, NamedTuple, get_args
from unicodedata import normalize

from mosaik.encoding.annotations import bare_type, bound_fields, class_in, unaliased
from mosaik.encoding.masking import excluded_fields, masked_text
from mosaik.encoding.records import is_record, record_constructor
from mosaik.encoding.tabular import KEY_COLUMN, fold_name
from mosaik.encoding.wire_type import allows_extra, extra_type
from mosaik.errors import ConfigError
from mosaik.protocol.calls.cells.dialect import Dialect
from mosaik.protocol.calls.cells.notation import Place
from mosaik.protocol.calls.cells.reader import OMITTED, CellReader, describe_lacking

#: The name of a field, the position of its column, what reads a cell of that, and the reader behind it.
type _Source = tuple[str, int, Callable[[Any], Any], CellReader]

#: The rows of JSON Lines may have different columns. So many layouts are cached.
_LAYOUTS: Final = 16


class ColumnError(ValueError):
    """The names of a file's columns are wrong, as opposed to the value in one cell."""


class _Fields:
    """A `CellReader` for each field of a class such as a dataclass, or for each argument of a command."""

    def __init__(self, of: Any, dialect: Dialect, *, is_text: bool) -> None:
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
            )
            for it in bound_fields(of)
        }
        self.excluded = excluded_fields(self.cls)
        self.extra: CellReader | None = None
        if allows_extra(self.cls):
            values = get_args(bare_type(extra_type(self.cls)))[-1]
            self.extra = CellReader(values, is_optional=True, is_text=is_text, dialect=dialect)

    def sources(self, columns: Mapping[str, int], others: Set[str] = frozenset()) -> list[_Source]:
        """Return the field name, the column and the function that reads a cell, for each field's column.

        ``columns`` maps field names to positions. If the class allows extra fields, every other column is
        read as an extra field, unless its name is in ``others``.
        """
        sources: list[_Source] = []
        for name, column in columns.items():
            if name in self.readers:
                sources.append((name, column, self.readers[name].specialized(), self.readers[name]))
            elif self.extra is not None and name not in others:
                sources.append((name, column, self.extra.read_extra, self.extra))
        return sources


class _Layout(NamedTuple):
    """The columns from which a row of an import takes a command's arguments and a record's fields.

    ``record`` is None unless the record's fields are spread over several columns. ``unnamed`` has the
    positions of the columns without a name, which must be empty.
    """

    arguments: list[_Source]
    record: list[_Source] | None
    unnamed: list[int]

    @property
    def sources(self) -> list[_Source]:
        return [*self.arguments, *(self.record or ())]


class CommandBuilder:
    """Creates a command of one class from each row of a file.

    ``is_text`` says that the file writes every type as text, as CSV does. Raises `ConfigError` if the
    dialect maps a column to a name that the command lacks.
    """

    def __init__(self, name: str, call: Any, dialect: Dialect, *, is_text: bool) -> None:
        self._arguments = _Fields(call, dialect, is_text=is_text)
        types = {it.name: bare_type(unaliased(it.annotation)) for it in bound_fields(call)}
        records = [argument for argument, of in types.items() if is_record(class_in(of))]
        #: The end of a message about the columns.
        self.takes = f"{name} takes the columns: {', '.join(types) or 'none'}"
        self._record_name = records[0] if len(records) == 1 else ""
        self._record: _Fields | None = None
        if self._record_name:
            self._record = _Fields(types[self._record_name], dialect, is_text=is_text)
            self.takes += f"; or in place of {records[0]}: {', '.join(self._record.readers)}"
        fields = self._record or self._arguments
        #: True if a file may consist of columns that the command does not declare.
        self.takes_any_columns = fields.extra is not None and not fields.required
        self._names = {KEY_COLUMN, *self._arguments.readers, *fields.readers}
        self._letters = {*map(_letters_of, self._names - {KEY_COLUMN})}
        self._ignored = {*map(fold_name, dialect.ignore_column)}
        self._mapped = {fold_name(column): field for column, field in dialect.column}
        if fields.extra is None and (unknown := {*self._mapped.values()} - self._names):
            raise ConfigError(f"--column names the unknown argument {min(unknown)!r}; {self.takes}")
        self._layout_of = lru_cache(_LAYOUTS)(self._match)

    def _readers(self) -> Iterator[tuple[str, CellReader]]:
        for fields in filter(None, (self._arguments, self._record)):
            yield from fields.readers.items()
            if fields.extra is not None:
                yield "the extra fields", fields.extra

    @property
    def cut_times(self) -> int:
        """How many times have lost a digit other than 0."""
        return sum(reader.cut_times for _, reader in self._readers())

    def is_known(self, column: str) -> bool:
        """Return True if a column has the name of an argument or a field."""
        is_named = column in self._names or _letters_of(column) in self._letters
        return is_named or (bool(column.strip()) and fold_name(column) in self._mapped)

    def takes_numbers(self, column: str) -> bool:
        """Return True if a file's only column supplies a number. Raises `ColumnError`."""
        return any(reader.is_numeric for *_, reader in self._layout_of((column,)).sources)

    def check_columns(self, columns: tuple[str, ...]) -> None:
        """Raise `ColumnError` if the command does not take the columns of a header."""
        if absent := self._mapped.keys() - map(fold_name, columns):
            raise ColumnError(
                f"the column that --column names for {self._mapped[min(absent)]} is not in the file; "
                "write its name as the header does"
            )
        self._layout_of(columns)

    @property
    def needs_votes(self) -> bool:
        """Whether the cells of some column must `vote` on its notation."""
        return any(reader.needs_votes for _, reader in self._readers())

    def voting_columns(self, columns: tuple[str, ...]) -> list[int]:
        """Return the positions of the columns that must `vote`. Raises `ColumnError`."""
        return [at for _, at, _, reader in self._layout_of(columns).sources if reader.needs_votes]

    def vote(
        self,
        columns: tuple[str, ...],
        rows: Sequence[Sequence[Any]],
        places: Sequence[Place],
        *,
        has_commas: bool,
    ) -> None:
        """Let the cells of some rows vote on the notation of their columns. Raises `ColumnError`."""
        for _, at, _, reader in self._layout_of(columns).sources:
            if reader.needs_votes:
                reader.vote([row[at] for row in rows], places, has_commas=has_commas)

    def settle(self, unit: str) -> list[tuple[Place, ValueError]]:
        """Give each column its reading. Return an error and its place for each that has none."""
        self._layout_of.cache_clear()  # A layout's functions depend on the readings.
        doubts = [(name, it.notation.settle(unit)) for name, it in self._readers() if it.notation]
        return [(it[0], ValueError(f"{name}: {it[1]}")) for name, it in doubts if it is not None]

    def build(self, columns: tuple[str, ...], cells: Sequence[Any]) -> Any:
        """Return the command of a row, or raise `ValueError`. Validators and default factories run."""
        layout = self._layout_of(columns)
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
                f"unknown column {listed}; {self.takes}. Pass --column 'NAME=ARGUMENT' to use a "
                "column, or --ignore-column NAME to leave it out"
            )
        if record is not None and (lacking := record.excluded - named.keys()):
            raise ColumnError(describe_lacking(record.cls, min(lacking)))
        fields = None if record is None else record.sources(named, arguments.readers.keys())
        unnamed = [at for at, column in enumerate(columns) if self._is_unnamed(column)]
        return _Layout(arguments.sources(given), fields, unnamed)

    def _is_unnamed(self, column: str) -> bool:
        return not column.strip() and "" not in self._ignored and "" not in self._mapped

    def _positions(self, columns: tuple[str, ...]) -> dict[str, int]:
        """Return the position of each column, by its name as the code spells it."""
        names: dict[int, str] = {}
        for at, column in enumerate(columns):
            if (folded := fold_name(column)) in self._mapped:
                names[at] = self._mapped[folded]
            elif column.strip() and folded not in self._ignored:
                names[at] = KEY_COLUMN if column.strip().lower() == KEY_COLUMN else column
        # The closer spelling comes first, so that `Change` gets its argument beside `Change (%)`.
        for fold in fold_name, _letters_of:
            lacking = self._names - {KEY_COLUMN, *names.values()}
            for at, name in names.items():
                if name not in self._names:
                    similar = [each for each in lacking if fold(each) == fold(name)]
                    names[at] = similar[0] if len(similar) == 1 else name
        positions: dict[str, int] = {}
        for at, name in names.items():
            if (first := positions.setdefault(name, at)) != at:
                raise ColumnError(
                    f"2 columns have the name {name!r:.100}, as {columns[first]!r:.100} and "
                    f"{columns[at]!r:.100}; keep one, or tell them apart with --column or --ignore-column"
                )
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


def _letters_of(column: str) -> str:
    """Return the letters and digits of a name, which ``Price (EUR)`` shares with ``price_eur``."""
    return re.sub(r"\W", "", normalize("NFKC", fold_name(column)))


def _read(sources: list[_Source], cells: Sequence[Any], problems: list[str]) -> dict[str, Any]:
    """Return the values of the fields, and add to ``problems`` what is wrong with each bad cell."""
    values: dict[str, Any] = {}
    for name, at, read, _ in sources:
        try:
            if (value := read(cells[at])) is not OMITTED:
                values[name] = value
        except (ValueError, TypeError) as error:
            problems.append(f"{name}: {masked_text(error)}")
    return values
