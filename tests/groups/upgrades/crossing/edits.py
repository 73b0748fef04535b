"""The table of edits: the source of a type ``T`` in each release, and values that mean the same in them."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final


class Promise(Enum):
    """What the documentation promises for an edit, beyond that it changes no value."""

    #: It is accepted, and no call fails unless its value is unknown to one of the releases.
    WORKS = auto()
    #: The same, if the new release can express every value that was written.
    WORKS_IF_DATA_FITS = auto()
    #: It is accepted, but calls may be refused.
    ACCEPTED = auto()
    NOTHING = auto()


class Abridged(str):
    """What a release may read in place of a value that is returned to it, and that it cannot express."""

    __slots__ = ()


class Forbidden(str):
    """A value that a release can express, but that its annotations forbid. Any use may be refused."""

    __slots__ = ()


#: One value, as an expression for each release. None means that a release cannot express it.
Value = tuple[str | None, ...]

#: The base classes that ``Record`` can stand for.
KINDS: Final = ("dataclass", "attrs", "struct", "model")
_TAGGED_BY_NAME: Final = ("dataclass", "attrs", "model")


@dataclass(frozen=True)
class Edit:
    """Two or more releases that are deployed in order.

    Attributes:
        releases: The source of each. It defines ``T``.
        values: The values that are written. Two of them never mean the same.
        promise: What holds for each step forward.
        promise_back: What holds for the step from the last release to the one before.
        kinds: The kinds of class to which the promises apply.
        deletions: The stored values that the edit replaces on purpose, and their replacements, by number.
        applies_to_keys: Whether they also apply to a key.
        is_hashable: Whether a value can be the key of a dict.
        is_sortable: Whether it can be the key of a `Table`.
    """

    name: str
    releases: tuple[str, ...]
    values: list[Value]
    promise: Promise = Promise.NOTHING
    promise_back: Promise = Promise.NOTHING
    kinds: tuple[str, ...] = KINDS
    deletions: Mapping[int, int] = field(default_factory=dict[int, int])
    applies_to_keys: bool = True
    is_hashable: bool = True
    is_sortable: bool = True

    def reversed(self) -> "Edit":
        """Return the opposite edit, for a group that starts with the last release."""
        return replace(
            self,
            name=f"undo: {self.name}",
            releases=self.releases[::-1],
            values=[value[::-1] for value in self.values],
            promise=self.promise_back,
            promise_back=Promise.NOTHING,
        )


def _class(head: str, *lines: str) -> str:
    name = head.partition("(")[0]
    return "\n    ".join([f"class {head}:", *lines]) + f"\nT = {name}\n"


def _receipt(*fields: str, head: str = "Receipt(Record)") -> str:
    return _class(head, "number: int", *fields)


def _speed(*members: str, base: str = "Enum") -> str:
    return _class(f"Speed({base})", *members)


def _stages(*names: str) -> str:
    classes = "".join(_class(f"{name}(Record)", "number: int") for name in names)
    return f"{classes}T = {' | '.join(names)}"


def _same(*values: str) -> list[Value]:
    return [(value, value) for value in values]


_FREE: Final = Promise.WORKS, Promise.WORKS
_WIDENING: Final = Promise.WORKS, Promise.WORKS_IF_DATA_FITS
_ADDITION: Final = Promise.WORKS, Promise.NOTHING

_TOTAL: Final = "total: int = 0"
_RETIRED: Final = "total: Annotated[int, Retired()] = 0"
_PAID: Final = "Receipt(number=1, total=700)"
_UNPAID: Final = "Receipt(number=2, total=0)"
_NO_FEE: Final = "Receipt(number=1, total=700, fee=0)"
_FEE: Final = "Receipt(number=3, total=700, fee=30)"
_WITHOUT_FEE: Final = Abridged("Receipt(number=3, total=700)")
_ARRAY: Final = "Receipt(Struct, frozen=True, array_like=True)"
_SPARSE: Final = "Receipt(Struct, frozen=True, omit_defaults=True)"

_OF_CLASSES: Final = [
    Edit(
        "reorder fields",
        (_receipt("total: int"), _class("Receipt(Record)", "total: int", "number: int")),
        _same(_PAID),
        *_FREE,
    ),
    Edit(
        "reorder the fields of an array",
        (_class(_ARRAY, "number: int", "total: int"), _class(_ARRAY, "total: int", "number: int")),
        _same(_PAID),
    ),
    Edit(
        "reorder the fields of a named tuple",
        (
            _class("Receipt(NamedTuple)", "number: int", "total: int"),
            _class("Receipt(NamedTuple)", "total: int", "number: int"),
        ),
        _same(_PAID),
    ),
    Edit(
        "change the kind of class",
        (_receipt(_TOTAL), _receipt(_TOTAL, head="Receipt(OtherRecord)")),
        _same(_PAID),
        *_FREE,
    ),
    Edit(
        "change a default",
        (_receipt(_TOTAL), _receipt("total: int = 700")),
        _same(_PAID, _UNPAID),
        *_FREE,
    ),
    Edit(
        "change a default that is omitted",
        (_receipt(_TOTAL, head=_SPARSE), _receipt("total: int = 700", head=_SPARSE)),
        _same(_PAID, _UNPAID),
    ),
    Edit(
        "rename a field with StoredAs",
        (_receipt(_TOTAL), _receipt("amount: Annotated[int, StoredAs('total')] = 0")),
        [(_PAID, "Receipt(number=1, amount=700)")],
        *_FREE,
    ),
    Edit(
        "rename a field without a mark",
        (_receipt(_TOTAL), _receipt("amount: int = 0")),
        [(_PAID, "Receipt(number=1, amount=700)")],
    ),
    Edit(
        "swap the encoded names of two fields",
        (
            _receipt(_TOTAL),
            _receipt(_TOTAL, head="Receipt(Record, rename={'number': 'total', 'total': 'number'})"),
        ),
        _same(_PAID),
        kinds=("struct",),
    ),
    Edit(
        "add a field",
        (_receipt(_TOTAL), _receipt(_TOTAL, "fee: int = 0")),
        [(_PAID, _NO_FEE), (_WITHOUT_FEE, _FEE)],
        *_ADDITION,
    ),
    Edit(
        "add a field, and then change its default",
        (_receipt(_TOTAL), _receipt(_TOTAL, "fee: int = 0"), _receipt(_TOTAL, "fee: int = 30")),
        [(_PAID, _NO_FEE, _NO_FEE), (_WITHOUT_FEE, _FEE, _FEE)],
        *_FREE,
    ),
    Edit(
        "add a field in the middle of an array",
        (_receipt(_TOTAL, head=_ARRAY), _receipt("fee: int = 0", _TOTAL, head=_ARRAY)),
        [(_PAID, _NO_FEE), (_WITHOUT_FEE, _FEE)],
    ),
    Edit(
        "add a required field",
        (_receipt(_TOTAL), _receipt("fee: int", _TOTAL)),
        [(_PAID, None), (_WITHOUT_FEE, _FEE)],
    ),
    Edit(
        "add a field whose default reads the clock",
        (_receipt(_TOTAL), _receipt(_TOTAL, "fee: int = field(default_factory=today)")),
        [(_PAID, None), (_WITHOUT_FEE, _FEE)],
        kinds=("dataclass",),
    ),
    Edit(
        "retire a field",
        (_receipt(_TOTAL), _receipt(_RETIRED)),
        [(_PAID, Forbidden(_PAID)), *_same("Receipt(number=1, total=0)")],
        deletions={0: 1},
    ),
    Edit(
        "retire an unused field, and then delete it",
        (_receipt(_TOTAL), _receipt(_RETIRED), _receipt()),
        [
            (_UNPAID, _UNPAID, "Receipt(number=2)"),
            (None, Abridged("Receipt(number=3)"), "Receipt(number=3)"),
        ],
        Promise.ACCEPTED,
        applies_to_keys=False,
    ),
    Edit(
        "leave a field out of comparisons",
        (_receipt(_TOTAL), _receipt("total: int = field(default=0, compare=False)")),
        _same(_PAID, "Receipt(number=1, total=800)"),
        kinds=("dataclass",),
    ),
    Edit(
        "let a field be None",
        (_receipt(_TOTAL), _receipt("total: int | None = 0")),
        [(_PAID, _PAID), (None, "Receipt(number=2, total=None)")],
        *_WIDENING,
    ),
    Edit(
        "give a field another type",
        (_receipt(_TOTAL), _receipt("total: str = ''")),
        [(_PAID, None), (None, "Receipt(number=2, total='700')")],
    ),
    Edit(
        "rename a class with a tag",
        (_receipt(_TOTAL), _receipt(_TOTAL, "__tag__ = 'Receipt'", head="Slip(Record)")),
        [(_PAID, "Slip(number=1, total=700)")],
        *_FREE,
        kinds=_TAGGED_BY_NAME,
    ),
    Edit(
        "rename a class without a tag",
        (_receipt(_TOTAL), _receipt(_TOTAL, head="Slip(Record)")),
        [(_PAID, "Slip(number=1, total=700)")],
        Promise.ACCEPTED,
        Promise.ACCEPTED,
    ),
    Edit(
        "add a class to a union",
        (_stages("Placed", "Shipped"), _stages("Placed", "Returned", "Shipped")),
        [*_same("Shipped(number=1)"), (None, "Returned(number=2)")],
        *_WIDENING,
        kinds=_TAGGED_BY_NAME,
    ),
    Edit(
        "replace a class of a union",
        (_stages("Placed", "Shipped"), _stages("Placed", "Returned")),
        [*_same("Placed(number=1)"), ("Shipped(number=2)", None), (None, "Returned(number=3)")],
        kinds=_TAGGED_BY_NAME,
    ),
]

_SLOW_FAST: Final = _speed("SLOW = 1", "FAST = 2")
_TEXTS: Final = "SLOW = 'slow'", "FAST = 'fast'"
_BOTH: Final = _same("Speed.SLOW", "Speed.FAST")

_OF_ENUMS: Final = [
    Edit("reorder members", (_SLOW_FAST, _speed("FAST = 2", "SLOW = 1")), _BOTH, *_FREE),
    Edit(
        "add a member",
        (_SLOW_FAST, _speed("SLOW = 1", "FAST = 2", "EXPRESS = 3")),
        [*_same("Speed.FAST"), (None, "Speed.EXPRESS")],
        *_WIDENING,
    ),
    Edit(
        "add a member that renumbers the others",
        (_SLOW_FAST, _speed("EXPRESS = 1", "SLOW = 2", "FAST = 3")),
        [*_BOTH, (None, "Speed.EXPRESS")],
    ),
    Edit("swap the values of members", (_SLOW_FAST, _speed("SLOW = 2", "FAST = 1")), _BOTH),
    Edit(
        "rename a member with a mark",
        (_SLOW_FAST, _speed("__stored_as__ = {'ECONOMY': 'SLOW'}", "ECONOMY = 1", "FAST = 2")),
        [("Speed.SLOW", "Speed.ECONOMY")],
        *_FREE,
    ),
    Edit(
        "replace a member",
        (_SLOW_FAST, _speed("EXPRESS = 1", "FAST = 2")),
        [("Speed.SLOW", None), (None, "Speed.EXPRESS")],
    ),
    Edit(
        "remove a member, and then reuse its value",
        (_SLOW_FAST, _speed("FAST = 2"), _speed("EXPRESS = 1", "FAST = 2")),
        [("Speed.SLOW", None, None), ("Speed.FAST",) * 3, (None, None, "Speed.EXPRESS")],
    ),
    Edit(
        "make another name of a member the first",
        (_speed("SLOW = 1", "ECONOMY = 1"), _speed("ECONOMY = 1", "SLOW = 1")),
        _same("Speed.SLOW"),
    ),
    Edit(
        "make a member an alias",
        (_SLOW_FAST, _speed("SLOW = 1", "FAST = 1")),
        [*_same("Speed.SLOW"), ("Speed.FAST", None)],
    ),
    Edit(
        "replace an enum",
        (_SLOW_FAST, _class("Priority(Enum)", "HIGH = 1", "LOW = 2")),
        [("Speed.SLOW", None), (None, "Priority.HIGH")],
    ),
    Edit(
        "renumber flags",
        (
            _speed("SLOW = 1", "FAST = 2", "SAFE = 4", base="Flag"),
            _speed("SAFE = 1", "SLOW = 2", "FAST = 4", base="Flag"),
        ),
        _same("Speed.SLOW | Speed.FAST"),
    ),
    Edit(
        "put an alias before a member",
        (_SLOW_FAST, _speed("ECONOMY = 1", "SLOW = 1", "FAST = 2")),
        _same("Speed.SLOW"),
    ),
    Edit("Enum to StrEnum", (_speed(*_TEXTS), _speed(*_TEXTS, base="StrEnum")), _BOTH),
    Edit(
        "str to StrEnum",
        ("T = str", _speed(*_TEXTS, base="StrEnum")),
        [("'slow'", "Speed.SLOW"), ("'other'", None)],
    ),
    Edit(
        "add a member to a Literal",
        ("T = Literal['slow', 'fast']", "T = Literal['slow', 'fast', 'express']"),
        [*_same("'slow'"), (None, "'express'")],
        *_WIDENING,
    ),
]

_DAY: Final = "date(2026, 3, 1)"
_NOON: Final = "datetime(2026, 3, 2, 12, tzinfo=UTC)"
_SIGNED: Final[list[Value]] = [("7", "7"), ("-5", Forbidden("-5"))]
_UUID: Final = "'7d444840-9dc0-11d1-b245-5ffdce74fad2'"

_OF_SCALARS: Final = [
    Edit("int to int | str", ("T = int", "T = int | str"), [("7", "7"), (None, "'7'")], *_WIDENING),
    Edit("int to float", ("T = int", "T = float"), [("7", "7.0"), (None, "7.5")]),
    Edit("int to bool", ("T = int", "T = bool"), [("1", None), (None, "False")]),
    Edit("str to bytes", ("T = str", "T = bytes"), [("'dGVh'", None), (None, "b'tea'")]),
    Edit("str to Decimal", ("T = str", "T = Decimal"), [("'7'", None), (None, "Decimal('8')")]),
    Edit(
        "str to str | UUID",
        ("T = str", "T = str | UUID"),
        [(_UUID, _UUID), (None, f"UUID({_UUID})")],
    ),
    Edit("date to datetime", ("T = date", "T = datetime"), [(_DAY, None), (None, _NOON)]),
    Edit(
        "add a datetime to dates",
        ("T = date", "T = date | datetime"),
        [(_DAY, _DAY), (Forbidden(_NOON), _NOON)],
    ),
    Edit("add a constraint", ("T = int", "T = Annotated[int, Meta(gt=0)]"), _SIGNED),
    Edit(
        "tighten a constraint",
        ("T = Annotated[int, Field(gt=-9)]", "T = Annotated[int, Field(gt=0)]"),
        _SIGNED,
    ),
    Edit(
        "loosen a constraint",
        ("T = Annotated[int, Meta(gt=0)]", "T = Annotated[int, Meta(gt=-9)]"),
        [value[::-1] for value in _SIGNED],
    ),
    Edit(
        "add a part to a tuple",
        ("T = tuple[str, int]", "T = tuple[str, int, int]"),
        [("('tea', 1)", None), (None, "('tea', 2, 0)")],
    ),
]

_OF_CONTAINERS: Final = [
    Edit("list to set", ("T = list[int]", "T = set[int]"), [("[2, 1, 2]", None), (None, "{3}")]),
    Edit("list to deque", ("T = list[int]", "T = deque[int]"), [("[2, 1]", "deque([2, 1])")]),
    Edit(
        "dict to Counter",
        ("T = dict[str, int]", "T = Counter[str]"),
        [("{'tea': 0}", "Counter(tea=0)")],
    ),
]

_FORWARD: Final = [
    *(replace(edit, is_sortable=False) for edit in _OF_CLASSES),
    *_OF_ENUMS,
    *_OF_SCALARS,
    *(replace(edit, is_sortable=False, is_hashable=False) for edit in _OF_CONTAINERS),
]
#: An addition is also undone in a group that has never been without it. Every edit is rolled back.
_UNDONE: Final = [it for it in _FORWARD if it.promise is Promise.WORKS is not it.promise_back]
EDITS: Final = {edit.name: edit for edit in (*_FORWARD, *map(Edit.reversed, _UNDONE))}
