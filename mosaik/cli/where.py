"""Select rows by the values of their fields, for ``mosaik state show --where``.

A value may be written as in a cell of a CSV file, or as the table of ``mosaik state show`` prints it. The
command has no application code, so the types come from the schema that the log records.
"""

import json
import re
from ast import literal_eval
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from types import NoneType
from typing import Any, Final
from uuid import UUID

from mosaik._util.text import format_some
from mosaik._util.validation import did_you_mean
from mosaik.admin.state.export.plain import Plain, entry_types, item_type
from mosaik.admin.state.text import key_text, to_json
from mosaik.admin.state.values import EnumMember, NoValue, Record
from mosaik.cli.cluster.importing.cells import CellReader
from mosaik.encoding.masking import Masked
from mosaik.encoding.tabular import unescape_formula
from mosaik.errors import ConfigError
from mosaik.machines.schema.model import (
    ANY,
    Alternative,
    ClassKind,
    Constant,
    Container,
    EnumValue,
    Schema,
    Type,
    tag_of,
)

#: The most field names that are remembered for an error. The keys of dicts count, so there may be many.
_MAX_NAMES: Final = 100
#: The classes that a text is converted to, by their names in a schema, with an example of each.
_EXAMPLES: Final[dict[type, str]] = {
    bool: "true",
    int: "12",
    float: "0.5",
    Decimal: "10.50",
    bytes: "0x00ff",
    UUID: str(UUID(int=1)),
    date: "2026-03-01",
    time: "14:30:00",
    datetime: "2026-03-01T14:30:00Z",
    timedelta: "PT90S",
}
_SCALARS: Final = {cls.__name__: cls for cls in _EXAMPLES}
#: What the table prints for the values that a cell spells differently.
_PRINTED: Final[dict[type, re.Pattern[str]]] = {
    int: re.compile(r"-?0x[0-9a-f]{500,}"),
    bytes: re.compile(r"0x([0-9a-f]{2})*"),
    timedelta: re.compile(r"(-?\d+ days?, )?\d+:\d\d:\d\d(\.\d{6})?"),
}
_UNREADABLE: Final = object()


def rows_where(
    rows: Iterable[tuple[Any, Any]],
    conditions: Sequence[tuple[str, str]],
    schema: Schema | None = None,
    of: Type = (),
) -> Iterator[tuple[Any, Any]]:
    """Yield the rows that meet all conditions. A condition is a dotted path and the text of a value.

    ``of`` is the type in ``schema`` that the rows' values declare, and is empty if that is unknown.

    Raises:
        ConfigError: A field is a secret, no row has it, or it cannot have the value. An empty result would
            then be misleading.
    """
    plain = Plain(schema or Schema())
    tests = [_Condition(path, text, plain, of) for path, text in conditions]
    is_empty = True
    for key, value in rows:
        is_empty = False
        results = [each.holds(value) for each in tests]  # Each must see every row.
        if all(results):
            yield key, value
    for each in tests:
        if not is_empty:
            each.require_field()
        each.require_value()


class _Condition:
    def __init__(self, path: str, text: str, plain: Plain, of: Type) -> None:
        self._path, self._steps = path, path.split(".")
        for step in self._steps:
            of = tuple(it for each in of for it in _type_at(step, each, plain))
        self._wanted = _Wanted(text, plain, of)
        self._has_field = self._has_match = False
        self._others: set[str] = set()

    def holds(self, value: Any) -> bool:
        for depth, step in enumerate(self._steps):
            fields = _fields_of(value)
            if (value := fields.get(step, NoValue.ABSENT)) is NoValue.ABSENT:
                if not self._has_field and len(self._others) < _MAX_NAMES:
                    names = [*fields][:_MAX_NAMES]
                    self._others.update(".".join([*self._steps[:depth], it]) for it in names)
                return False
            if isinstance(value, Masked):
                raise ConfigError(
                    f"{self._path} is a secret, and is masked; search by another field"
                )
        self._has_field = True
        is_match = self._wanted.matches(value)
        self._has_match |= is_match
        return is_match

    def require_field(self) -> None:
        if not self._has_field:
            hint = did_you_mean(self._path, self._others)
            raise ConfigError(f"no row has the field {self._path!r:.100}; {hint:.1000}")

    def require_value(self) -> None:
        # A machine can store what its annotation does not allow, and such a row must be found too.
        if not self._has_match and (expected := self._wanted.expected()):
            raise ConfigError(
                f"{self._path} cannot be {self._wanted.text!r:.100}; write {expected}"
            )


class _Wanted:
    """The value that a condition asks for, in a field of the type ``of``."""

    def __init__(self, text: str, plain: Plain, of: Type) -> None:
        self.text: Final = text
        self._plain = plain
        self._of = of
        self._json: Any = _UNREADABLE
        with suppress(ValueError, RecursionError):
            self._json = json.loads(text)
        self._is_nested = type(self._json) in (dict, list)
        #: The table prints a text in quotes.
        self._bare: str = self._json if isinstance(self._json, str) else text
        #: An empty text is an empty cell, which is null wherever the field may be null.
        self._is_null = self._json is None and "None" in of
        self._is_null |= not text and (not of or "None" in of or ANY in of)
        self._as: Callable[[type], Any] = cache(self._convert)
        self._is_member_name = any(self._bare in self._members(each) for each in of)
        #: For each time that was compared, whether it had a zone.
        self._zones: set[bool] = set()

    def matches(self, value: Any) -> bool:
        if self._is_null:
            return value is None
        if value.__class__ is not EnumMember:
            return self._is_printed_as(value) or self._equals(value)
        # If the text is one member's name and another's value, it means what the table prints.
        return self._is_printed_as(value) or (not self._is_member_name and self._equals(value))

    def expected(self) -> str:
        """Describe what the field can hold, or return "" if that may include the wanted value."""
        refusals = [*map(self._refusal, self._of)]
        if refusals and all(refusals):
            return format_some([*dict.fromkeys(refusals)])
        for clock in (self._as(datetime), self._as(time)):
            if clock is not _UNREADABLE and self._zones == {clock.tzinfo is None}:
                how = "without a time zone" if clock.tzinfo else "with a time zone, such as Z"
                return f"it {how}, as the rows have it"
        return ""

    def _is_printed_as(self, value: Any) -> bool:
        printed = to_json(value)
        if isinstance(printed, str):
            return bool(printed == self._as(str))
        is_alike = isinstance(printed, bool) == isinstance(self._json, bool)  # True equals 1.
        return is_alike and bool(printed == self._json)

    def _equals(self, value: Any) -> bool:
        value = self._plain.scalar(value)
        cls = value.__class__
        if cls is datetime or cls is time:
            self._zones.add(value.tzinfo is not None)
        if cls in _EXAMPLES or cls is str or cls is NoneType:
            wanted = self._as(cls)
            if cls in (float, Decimal) and "nan" in f"{value}{wanted!s}".lower():
                return str(value) == str(wanted)  # A NaN equals nothing, and may raise.
            return bool(value == wanted)
        if self._is_nested:
            with suppress(RecursionError):  # It contains itself.
                return bool(self._plain.json(value, self._of) == self._json)
        return False

    def _convert(self, cls: type) -> Any:
        """Return the text as a value of a scalar class, or `_UNREADABLE`."""
        if cls is NoneType:
            is_empty = not self.text and "str" not in self._of
            return None if self._is_null or is_empty or self._json is None else _UNREADABLE
        if cls is str:
            return self._json if isinstance(self._json, str) else unescape_formula(self.text)
        if cls in _PRINTED and _PRINTED[cls].fullmatch(self._bare):
            return _UNREADABLE  # 0x00 is Base64 too.
        cell = self.text if cls in (bool, int, float) else self._bare
        try:
            return CellReader(cls, is_optional=False, is_text=True).read(unescape_formula(cell))
        except ValueError, RecursionError:
            return _UNREADABLE

    def _refusal(self, of: Alternative) -> str:
        """Describe the values of one member of the declared union, or return "" if one may be wanted."""
        if isinstance(of, Constant) and isinstance(of.of, str):
            with suppress(ValueError, SyntaxError):
                constant = literal_eval(of.value)
                return "" if self.matches(constant) else key_text(constant)
            return ""
        if isinstance(of, str):
            return self._scalar_refusal(of)
        if isinstance(of, Container) or self._plain.records((of,)):
            return "" if self._is_nested else "an array or object in JSON"
        members = self._members(of)
        if not members or any(map(self.matches, members.values())):
            return ""
        is_flag = self._plain.schema.classes[tag_of(of)].kind is ClassKind.FLAG
        if is_flag and (self._bare.isdecimal() or {*self._bare.split("|")} <= {*members}):
            return ""
        return format_some([key_text(self._plain.scalar(each)) for each in members.values()])

    def _scalar_refusal(self, name: str) -> str:
        if name == "None":
            return "" if self._as(NoneType) is None else "null"
        cls = _SCALARS.get(name)
        if cls is None or self._as(cls) is not _UNREADABLE:
            return ""
        if cls in _PRINTED and _PRINTED[cls].fullmatch(self._bare):
            return ""
        return f"a value of the type {name} such as {_EXAMPLES[cls]}"

    def _members(self, of: Alternative) -> dict[str, Any]:
        """Return the members of an enum by their names, as rows hold them. Other types have none."""
        if not (tag := tag_of(of)):
            return {}
        members: dict[str, Any] = {}
        for stored, member in self._plain.schema.classes[tag].members.items():
            name, value = member.label or stored, None
            with suppress(ValueError, SyntaxError):  # Only its name identifies it.
                value = literal_eval(member.value)
            members[name] = value if isinstance(of, EnumValue) else EnumMember(tag, name, value)
        return members


def _type_at(step: str, of: Alternative, plain: Plain) -> Type:
    """Return the declared type of the field, item or entry ``step`` in a value of the type ``of``."""
    if isinstance(of, Container):
        return entry_types((of,))[1] or item_type((of,))
    for record in plain.records((of,)):
        return plain.field_types(record).get(step, (ANY,))  # A subclass may have the field.
    return () if of == "None" else (ANY,)


def _fields_of(value: Any) -> dict[str, Any]:
    if value.__class__ is Record:
        fields: dict[str, Any] = value.fields
        return fields
    if value.__class__ is list:
        return {str(position): it for position, it in enumerate(value)}
    return (
        {key_text(key): it for key, it in value.items()}
        if issubclass(value.__class__, dict)
        else {}
    )
