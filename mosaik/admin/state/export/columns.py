"""`Column`: chooses a type for a column of exported state that can hold each of its values exactly.

The declared type comes first, so that an empty table has typed columns too. But it does not say whether a
`datetime` has a zone, how many digits a number has, or whether the code has kept to its annotation. So a
column widens with the values that it sees: to text if they are all text in JSON, and otherwise to JSON.
"""

from collections.abc import Iterator
from datetime import MAXYEAR, MINYEAR, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, auto
from typing import Any, Final, NamedTuple
from uuid import UUID

from mosaik.encoding.tabular import COLLECTIONS, json_scalar
from mosaik.machines.machine.inspection.plain import Plain
from mosaik.machines.machine.inspection.values import Record
from mosaik.machines.schema.model import Alternative, ClassKind, Constant, Container, Type, tag_of

DECIMAL_DIGITS: Final = 38
_MAX_INTEGER: Final = 2**63 - 1
#: A float holds every integer up to this one.
_MAX_EXACT: Final = 2**53
_MAX_DURATION: Final = timedelta(microseconds=_MAX_INTEGER)


class Kind(Enum):
    """The type of the values in a column of an export, apart from nulls.

    An `INSTANT` is a `datetime` with a time zone.
    """

    BOOLEAN = auto()
    INTEGER = auto()
    FLOAT = auto()
    DECIMAL = auto()
    TEXT = auto()
    BYTES = auto()
    UUID = auto()
    DATE = auto()
    TIME = auto()
    DATETIME = auto()
    INSTANT = auto()
    DURATION = auto()
    JSON = auto()


_NOT_TEXTUAL: Final = frozenset((Kind.BOOLEAN, Kind.INTEGER, Kind.FLOAT, Kind.JSON))
_BY_CLASS: Final[dict[type, Kind]] = {
    bool: Kind.BOOLEAN,
    int: Kind.INTEGER,
    float: Kind.FLOAT,
    Decimal: Kind.DECIMAL,
    str: Kind.TEXT,
    bytes: Kind.BYTES,
    bytearray: Kind.BYTES,
    UUID: Kind.UUID,
    date: Kind.DATE,
    time: Kind.TIME,
    datetime: Kind.INSTANT,
    timedelta: Kind.DURATION,
}
_BY_NAME: Final = {
    **{cls.__name__: kind for cls, kind in _BY_CLASS.items()},
    **dict.fromkeys(("Index", "Term"), Kind.INTEGER),
    **dict.fromkeys(("Digest", "PeerId", "ZoneInfo", "timezone"), Kind.TEXT),
}


class Heading(NamedTuple):
    """The name and the type of a column.

    ``scale`` is the number of decimal places in a decimal column. ``has_decimals`` says that a column of text
    holds decimals, for which no other type was wide enough.
    """

    name: str
    kind: Kind
    scale: int
    has_decimals: bool


class Column:
    """A column of an export, whose values have one declared type."""

    def __init__(self, name: str, of: Type, plain: Plain) -> None:
        self._name = name
        self._of = of
        self._plain = plain
        self._declared = {kind for each in of for kind in self._kinds_of(each)}
        self._seen: set[Kind] = set()
        self._fits_float = True
        self._has_decimals = Kind.DECIMAL in self._declared
        #: The most digits of a decimal before and after its point.
        self._whole_digits = 0
        self._scale = 0

    @property
    def heading(self) -> Heading:
        kind = self._kind()
        scale = self._scale if kind is Kind.DECIMAL else 0
        return Heading(self._name, kind, scale, kind is Kind.TEXT and self._has_decimals)

    def take(self, values: list[Any]) -> list[Any]:
        """Return the values converted to the column's type, which is first widened if they do not fit."""
        values = [*map(self._plain.scalar, values)]
        for cls in {each.__class__ for each in values if each is not None}:
            self._seen.update(self._examine(cls, [it for it in values if it.__class__ is cls]))
        kind = self._kind()
        if kind is Kind.JSON:
            return [self._plain.json(each, self._of) for each in values]
        return [*map(json_scalar, values)] if kind is Kind.TEXT else values

    def _kind(self) -> Kind:
        declared = self._declared
        if Kind.DATETIME in self._seen:
            declared = declared - {Kind.INSTANT}
        kinds = declared | self._seen
        if (
            kinds == {Kind.INTEGER, Kind.FLOAT}
            and self._fits_float
            and Kind.INTEGER not in declared
        ):
            return Kind.FLOAT
        if len(kinds) == 1:
            return kinds.pop()
        return Kind.JSON if kinds & _NOT_TEXTUAL else Kind.TEXT

    def _examine(self, cls: Any, values: list[Any]) -> Iterator[Kind]:
        """Yield the column types that are needed to hold these values, which all have the class ``cls``."""
        if cls is int:
            self._fits_float &= max(abs(each) for each in values) <= _MAX_EXACT
            fits = min(values) >= -_MAX_INTEGER - 1 and max(values) <= _MAX_INTEGER
            yield Kind.INTEGER if fits else Kind.JSON
        elif cls is datetime:
            yield from (Kind.INSTANT if each.tzinfo else Kind.DATETIME for each in values)
            if any(each.year in (MINYEAR, MAXYEAR) and each.utcoffset() for each in values):
                yield Kind.TEXT  # In UTC, it may be outside the calendar.
        elif cls is time:
            yield Kind.TEXT if any(each.tzinfo for each in values) else Kind.TIME
        elif cls is timedelta:
            yield Kind.DURATION if max(abs(each) for each in values) <= _MAX_DURATION else Kind.TEXT
        elif cls is Decimal:
            self._has_decimals = True
            yield Kind.DECIMAL if all(map(self._fit_decimal, values)) else Kind.TEXT
        elif issubclass(cls, (Record, dict, *COLLECTIONS)):
            yield Kind.JSON
        else:
            yield _BY_CLASS.get(cls, Kind.TEXT)

    def _fit_decimal(self, value: Decimal) -> bool:
        exponent = value.as_tuple().exponent
        if not isinstance(exponent, int):  # It is not finite.
            return False
        self._scale = max(self._scale, -exponent)
        self._whole_digits = max(self._whole_digits, value.adjusted() + 1)
        return self._whole_digits + self._scale <= DECIMAL_DIGITS

    def _kinds_of(self, each: Alternative) -> Iterator[Kind]:
        if isinstance(each, Constant):
            yield from self._kinds_of(each.of)
        elif isinstance(each, str):
            if each not in ("None", "UnsetType"):
                yield _BY_NAME.get(each, Kind.JSON)
        elif isinstance(each, Container) or self._plain.records((each,)):
            yield Kind.JSON
        elif (cls := self._plain.schema.classes[tag_of(each)]).kind is ClassKind.OPAQUE:
            yield Kind.TEXT
        else:
            yield from (_kind_of_repr(member.value) for member in cls.members.values())


def _kind_of_repr(text: str) -> Kind:
    """Return the kind of column for an enum member, given the ``repr`` of the member's value.

    A member without a recorded value is exported by its name, as text.
    """
    if not text or text.endswith(("'", '"')):
        return Kind.TEXT
    return Kind.INTEGER if text.removeprefix("-").isdigit() else Kind.JSON
