"""Classes that users write every day, and a description of values that owes nothing to the library."""

# These values may be of any class, so `isinstance` narrows them to containers of unknown items.
# pyright: reportUnknownArgumentType=false, reportUnknownLambdaType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations  # as in many applications

from collections import defaultdict, deque
from dataclasses import InitVar, dataclass, field, is_dataclass
from datetime import datetime, time
from enum import Enum, Flag
from functools import cached_property
from typing import Annotated, Any, Generic, NamedTuple, TypeVar

import attrs
import msgspec
import pydantic

from mosaik import Since

T = TypeVar("T")


@dataclass
class Stock:
    """Its initializer resets a field, and sets an attribute that is not a field."""

    content: Any
    scale: InitVar[int] = 1
    used: int = field(init=False)

    def __post_init__(self, scale: int) -> None:
        self.used = 0
        self.notes: list[Any] = [scale]


@dataclass(slots=True)
class Slotted:
    content: Any
    used: int = field(default=0, compare=False)

    def __post_init__(self) -> None:
        self.used += 1


@dataclass(eq=False)
class Node(Generic[T]):
    content: T
    used: int = 0
    later: Annotated[tuple[int, ...], Since(2)] = ()


def _require_zero(_instance: object, _attribute: object, value: int) -> None:
    if value:
        raise ValueError("must start at 0")


def _bracket(text: str) -> str:
    return f"<{text}>"


@attrs.define(on_setattr=attrs.setters.NO_OP)
class Account:
    """Its validator holds only for a new instance, and its converter is not idempotent."""

    content: Any
    used: int = attrs.field(default=0, validator=_require_zero)
    _secret: str = attrs.field(default="s", converter=_bracket)


class Profile(pydantic.BaseModel, extra="allow"):
    content: Any
    used: int = 0
    _seen: list[int] = pydantic.PrivateAttr(default_factory=list[int])

    @pydantic.field_validator("used")
    @classmethod
    def _increase(cls, used: int) -> int:
        return used + 1

    def model_post_init(self, context: Any, /) -> None:
        self._seen.append(1)


class Ticket(msgspec.Struct):
    content: Any
    used: int = 0

    def __post_init__(self) -> None:
        self.used = 0


@dataclass(frozen=True)
class Price:
    cents: int

    def __post_init__(self) -> None:
        object.__setattr__(self, "cents", self.cents * 100)

    @cached_property
    def text(self) -> str:
        return f"{self.cents} cents"


class Stamp(pydantic.BaseModel, frozen=True):
    at: datetime


class Serial(msgspec.Struct, frozen=True, cache_hash=True):
    number: int

    def __post_init__(self) -> None:
        msgspec.structs.force_setattr(self, "number", self.number + 1)


class Span(msgspec.Struct, frozen=True):
    """Its fields are not in the alphabetical order in which msgspec lays out its slots."""

    start: int
    end: int


class Point(NamedTuple):
    x: Any
    y: int = 0


class Plan(Enum):
    FREE = "free"
    PAID = (1, 2)


class Access(Flag):
    READ = 1
    WRITE = 2


MUTABLE_RECORDS = (Stock, Slotted, Node, Account, Profile, Ticket)
Declared = (
    Stock | Slotted | Node[Any] | Account | Profile | Ticket | Price | Stamp | Serial | Span | Point
) | (Plan | Access | None)


def attributes_of(value: Any) -> dict[str, Any]:
    """Return the attributes of a record as its own library shows them."""
    if isinstance(value, pydantic.BaseModel):
        given = sorted(value.model_fields_set)
        return {**dict(value), **(value.__pydantic_private__ or {}), "set": " ".join(given)}
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    if isinstance(value, Price):
        return {"cents": value.cents, "text": value.text}
    names = vars(value) if hasattr(value, "__dict__") else value.__slots__
    return {name: getattr(value, name) for name in names if name != "__weakref__"}


def describe(value: Any, seen: dict[int, int] | None = None) -> str:
    """Return all that a command can observe: values, classes, order, time zones and shared objects."""
    seen = {} if seen is None else seen
    name, anything = value.__class__.__name__, value
    if isinstance(value, _MUTABLE):
        if id(anything) in seen:
            return f"#{seen[id(anything)]}"
        seen[id(anything)] = len(seen)
    if isinstance(value, set | frozenset):
        name = "set" if isinstance(value, set) else "frozenset"
        parts = sorted(describe(each) for each in anything)
    elif isinstance(value, dict):
        parts = [f"{describe(key)}: {describe(anything[key], seen)}" for key in anything]
        if isinstance(value, defaultdict):
            parts.append(repr(anything.default_factory))
    elif isinstance(value, list | tuple | deque):
        parts = [*(describe(each, seen) for each in anything), str(getattr(anything, "maxlen", ""))]
    elif isinstance(value, datetime | time):
        parts = [repr(value.replace(tzinfo=None)), repr(value.tzinfo)]
    elif is_dataclass(value) or isinstance(value, _WITH_ATTRIBUTES):
        parts = [f"{key}={describe(each, seen)}" for key, each in attributes_of(value).items()]
    else:
        parts = [repr(value)]
    return f"{name}({', '.join(parts)})"


_WITH_ATTRIBUTES = (Account, pydantic.BaseModel, msgspec.Struct)
_MUTABLE = (list, dict, set, deque, bytearray, *MUTABLE_RECORDS)
