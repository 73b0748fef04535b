"""`CommandBuilder`, which matches columns with a command's arguments, or with the fields of its record."""

from collections.abc import Set
from typing import Any, get_args

from mosaik.cli.cluster.importing.cells import OMITTED, CellReader
from mosaik.encoding.annotations import bare_type, bound_fields, class_in, unaliased
from mosaik.encoding.records import construct_record, is_record
from mosaik.encoding.wire_type import allows_extra, extra_type
from mosaik.state.export.plain import KEY_COLUMN


class _Fields:
    """The readers for the fields of a record. A command is the record of its arguments."""

    def __init__(self, of: Any, *, is_text: bool) -> None:
        self.cls = class_in(of)
        optional = getattr(self.cls, "__optional_keys__", ())
        self.readers = {
            it.name: CellReader(
                it.annotation, is_optional=it.has_default or it.name in optional, is_text=is_text
            )
            for it in bound_fields(of)
        }
        self.extra: CellReader | None = None
        if allows_extra(self.cls):
            values = get_args(bare_type(extra_type(self.cls)))[-1]
            self.extra = CellReader(values, is_optional=True, is_text=is_text)

    def read(self, cells: dict[str, Any], others: Set[str] = frozenset()) -> dict[str, Any]:
        """Return the values of the cells that are its fields. ``others`` are no extra fields."""
        values: dict[str, Any] = {}
        for name, cell in cells.items():
            reader = self.readers.get(name) or (None if name in others else self.extra)
            try:
                value = OMITTED if reader is None else reader.read(cell)
            except (ValueError, TypeError) as error:
                raise ValueError(f"{name}: {_describe(error)}") from None
            # A column has a cell in every row, also for an extra field that only some rows have.
            if value is not OMITTED and (value is not None or reader is not self.extra):
                values[name] = value
        return values


class CommandBuilder:
    """Creates a command of one class for each row. See `RowFile` for ``is_text``."""

    def __init__(self, name: str, call: Any, *, is_text: bool) -> None:
        self._arguments = _Fields(call, is_text=is_text)
        self._required = {it.name for it in bound_fields(call) if not it.has_default}
        types = {it.name: bare_type(unaliased(it.annotation)) for it in bound_fields(call)}
        records = [argument for argument, of in types.items() if is_record(class_in(of))]
        self._takes = f"{name} takes the columns: {', '.join(types) or 'none'}"
        self._record_name = records[0] if len(records) == 1 else ""
        self._record: _Fields | None = None
        if self._record_name:
            self._record = _Fields(types[self._record_name], is_text=is_text)
            self._takes += f"; or in place of {records[0]}: {', '.join(self._record.readers)}"

    def build(self, cells: dict[str, Any]) -> Any:
        """Return the command of a row, or raise `ValueError`. Validators and default factories run."""
        arguments = self._arguments
        key = cells.pop(KEY_COLUMN, OMITTED)
        given = cells | {"key": key} if key is not OMITTED and "key" in arguments.readers else cells
        unknown = cells.keys() - arguments.readers.keys()
        record = self._record if self._has_fields(cells, unknown) else None
        if record is not None:
            unknown -= record.readers.keys()
            given = {name: cell for name, cell in given.items() if name != self._record_name}
        if unknown and (record or arguments).extra is None:
            name = min(unknown)
            has_other_separator = len(cells) == 1 and (";" in name or "\t" in name)
            remedy = "separate the columns with commas" if has_other_separator else self._takes
            raise ValueError(f"unknown column {name!r:.100}; {remedy}")
        values = arguments.read(given)
        if record is not None:
            fields = record.read(cells, arguments.readers.keys())
            values[self._record_name] = self._construct(record.cls, fields)
        return self._construct(arguments.cls, values)

    def _has_fields(self, cells: dict[str, Any], unknown: Set[str]) -> bool:
        """Return True if a row has the record as its fields, and not as one cell."""
        name = self._record_name
        if name in cells:
            return bool(unknown) and self._record is not None and name in self._record.readers
        return bool(unknown) or name in self._required

    def _construct(self, cls: Any, values: dict[str, Any]) -> Any:
        try:
            return construct_record(cls, values)
        except TypeError as error:
            raise ValueError(f"{error}; {self._takes}") from None
        except ValueError as error:
            raise ValueError(_describe(error)) from None


def _describe(error: Any) -> str:
    """Return an error's text. That of Pydantic would take several lines, and quote the whole row."""
    if not error.__class__.__module__.startswith("pydantic_core") or not hasattr(error, "errors"):
        return str(error)
    return "; ".join(": ".join([*map(str, each["loc"]), each["msg"]]) for each in error.errors())
