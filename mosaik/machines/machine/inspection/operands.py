"""`Operand`: the value with which a condition compares a field.

A value may be written as in a cell of a CSV file, or as the table of ``mosaik state show`` prints it. The
types come from the schema that the log records.
"""

import json
import re
from ast import literal_eval
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import cache
from types import NoneType
from typing import Any, Final
from uuid import UUID

from mosaik._util.text import format_some
from mosaik.encoding.tabular import unescape_formula
from mosaik.machines.machine.inspection.plain import Plain
from mosaik.machines.machine.inspection.text import key_text, to_json
from mosaik.machines.machine.inspection.values import EnumMember
from mosaik.machines.schema.model import (
    ANY,
    Alternative,
    ClassKind,
    Constant,
    Container,
    EnumValue,
    Reference,
    Type,
    tag_of,
)
from mosaik.protocol.calls.cells.reader import CellReader
from mosaik.protocol.calls.cells.spellings import respell_number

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


class Operand:
    """A text that spells a value for a field of the type ``of``, which is empty if it is unknown."""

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
        self.is_null = self._json is None and "None" in of
        self.is_null |= not text and (not of or "None" in of or ANY in of)
        self._as: Callable[[type], Any] = cache(self._convert)
        self._bound: Callable[[type], Any] = cache(self._convert_bound)
        named = [it[self._bare] for it in map(self._members, of) if self._bare in it]
        self._is_member_name = bool(named)
        #: The value of the member that the text names.
        self._named = plain.scalar(named[0]) if named else _UNREADABLE
        #: For each time that was compared, whether it had a zone.
        self._zones: set[bool] = set()

    def matches(self, value: Any) -> bool:
        """Return True if a decoded value equals this one."""
        if self.is_null:
            return value is None
        if value.__class__ is not EnumMember:
            return self._is_printed_as(value) or self._equals(value)
        # If the text is one member's name and another's value, it means what the table prints.
        return self._is_printed_as(value) or (not self._is_member_name and self._equals(value))

    def compare(self, value: Any) -> int | None:
        """Return -1, 0 or 1 if a decoded value is below, at or above this one, or None if they have no order.

        The members of an enum are ordered by their values, as in an index.
        """
        value = self._comparable(value)
        bound = self._named if self._is_member_name else self._bound(value.__class__)
        try:
            return -1 if value < bound else 1 if value > bound else 0 if value == bound else None
        except TypeError, ArithmeticError:  # It is None, a NaN, or of another kind.
            return None

    def _comparable(self, value: Any) -> Any:
        """Return the scalar for which a decoded value stands, and note whether a time has a zone."""
        value = self._plain.scalar(value)
        if (cls := value.__class__) is datetime or cls is time:
            self._zones.add(value.tzinfo is not None)
        if cls is datetime and value.tzinfo is not None and type(value.tzinfo) is not timezone:
            # In an hour that the clocks repeat or skip, a time equals none of another zone (PEP 495).
            return value.replace(tzinfo=timezone(value.utcoffset()))
        return value

    def _convert_bound(self, cls: type) -> Any:
        """Return the text as a value that orders against those of the class ``cls``, or `_UNREADABLE`."""
        if cls is bytes and _PRINTED[bytes].fullmatch(self._bare):
            return bytes.fromhex(self._bare[2:])
        if cls is timedelta and _PRINTED[timedelta].fullmatch(self._bare):
            days, _, clock = self._bare.rpartition(", ")
            hours, minutes, seconds = map(float, clock.split(":"))
            return timedelta(int(days.split()[0]) if days else 0, seconds, 0, 0, minutes, hours)
        if cls is int and _PRINTED[int].fullmatch(self._bare):
            return int(self._bare, 16)
        if cls is int and self._as(int) is _UNREADABLE and not isinstance(self._json, str):
            return self._as(Decimal)  # A whole number may lie above 2.5.
        return self._as(cls) if cls in _EXAMPLES or cls is str else _UNREADABLE

    def members(self) -> list[EnumMember]:
        """Return the members of the declared enums that have a number, a text or bytes as their value."""
        found = (
            it
            for of in self._of
            if tag_of(of)
            for it in self._members(Reference(tag_of(of))).values()
        )
        return [it for it in found if type(it.value) in (bool, int, float, str, bytes)]

    def readings(self) -> list[Any] | None:
        """Return each scalar with which a value may be compared, or None unless the type has only scalars."""
        names = [it.of if isinstance(it, Constant) else it for it in self._of]
        if not names or not all(it in (*_SCALARS, "str", "None") for it in names):
            return None
        # A field of text or numbers may hold the member of any enum, which is printed by its name.
        enums = (self._members(Reference(tag)) for tag in self._plain.schema.classes)
        named = [it[self._bare].value for it in enums if self._bare in it]
        found = [*map(self._bound, (*_EXAMPLES, str)), *named]
        return [it for it in found if it is not _UNREADABLE]

    def is_ordered(self) -> bool:
        """Return True unless the declared type rules out that any value has an order against this one."""
        return not self.is_null and any(map(self._has_order, self._of or (ANY,)))

    def _has_order(self, of: Alternative) -> bool:
        of = of.of if isinstance(of, Constant) else of
        if isinstance(of, str) and of in _SCALARS:
            return self._bound(_SCALARS[of]) is not _UNREADABLE
        if members := self._members(of):
            return any(self.compare(each) is not None for each in members.values())
        return not (of == "None" or isinstance(of, Container) or self._plain.records((of,)))

    def expected(self) -> str:
        """Describe what the field can hold, or return "" if that may include the wanted value."""
        refusals = [*map(self._refusal, self._of)]
        if refusals and all(refusals):
            return format_some([*dict.fromkeys(refusals)])
        return self.expected_zone()

    def expected_zone(self) -> str:
        """Say how to write a time, if it is naive and all compared ones were aware, or the reverse."""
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
        value = self._comparable(value)
        cls = value.__class__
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
            return None if self.is_null or is_empty or self._json is None else _UNREADABLE
        if cls is str:
            return self._json if isinstance(self._json, str) else unescape_formula(self.text)
        if cls in _PRINTED and _PRINTED[cls].fullmatch(self._bare):
            return _UNREADABLE  # 0x00 is Base64 too.
        cell = self.text if cls in (bool, int, float) else self._bare
        marks = [it for it in ("point", "comma") if respell_number(cell.strip(), it)]
        if cls in (int, float, Decimal) and marks == ["comma"]:
            return _UNREADABLE  # No column tells what it means, and 10,5 may be meant as a list.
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
