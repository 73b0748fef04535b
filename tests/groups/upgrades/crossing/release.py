"""`Release`: the module of one release, made from an edit and the roles of its type."""

import sys
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from textwrap import dedent, indent
from types import ModuleType
from typing import Any, Final, cast

from mosaik import Unknown
from tests.groups.upgrades.crossing.edits import KINDS, Abridged, Edit, Forbidden
from tests.groups.upgrades.crossing.roles import Role, Way

#: What surrounds the edited type, and each of its values. Only the first two can be keys.
SHAPES: Final = {
    "bare": ("T", "{}"),
    "tuple": ("tuple[int, T]", "(5, {})"),
    "list": ("list[T]", "[{}]"),
    "dict": ("dict[str, T]", "{{'a': {}}}"),
    "deque": ("deque[T]", "deque([{}])"),
    "OrderedDict": ("OrderedDict[str, T]", "OrderedDict(a={})"),
    "field": ("Box", "Box(content={})"),
    "Counter": ("Counter[T]", "Counter([{}])"),
}

_HEADER: Final = """\
import copy, time
from collections import Counter, OrderedDict, deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, Flag, StrEnum
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID
import attrs
from msgspec import Meta, Struct
from pydantic import BaseModel, Field
from mosaik import IndexOf, Machine, Rejected, Retired, StoredAs, Table, TaskRun
from mosaik import command, query, task

LISTED = {}

def today():
    return int(time.time()) // 86400

class dataclass_record:
    def __init_subclass__(cls):
        dataclass(cls, frozen=True, kw_only=True)

class attrs_record:
    def __init_subclass__(cls):
        attrs.frozen(cls, slots=False, kw_only=True)

class struct_record(Struct, frozen=True):
    pass

class model_record(BaseModel, frozen=True):
    pass
"""
_BOX: Final = """\
@dataclass
class Box:
    content: T
"""
#: The record whose field is indexed. A model converts a member of an enum to its value.
_ROW: Final = "@dataclass\nclass Row:\n    value: T"
_MODEL_ROW: Final = "class Row(BaseModel, use_enum_values=True):\n    value: T"
_MACHINE: Final = """\
class Shop(Machine, name="shop", **LISTED):
    applied: deque[str] = deque()
    received: deque[tuple[str, int, str]] = deque()

    def take(self, tag, number):
        if number not in VALUES:
            raise Rejected("the leader cannot express this value")
        self.applied.append(tag)
        return copy.deepcopy(VALUES[number])

    @command
    def note(self, tag: str, release: int, text: str) -> None:
        self.received.append((tag, release, text))

    @query
    def journal(self) -> tuple[list[str], list[tuple[str, int, str]]]:
        return [*self.applied], [*self.received]
"""


@dataclass(frozen=True)
class Case:
    """An edit of a type that has some roles, with the drawn kind of class, shape and size of the group."""

    edit: Edit
    roles: Sequence[Role]
    kind: str
    shape: str
    members: int

    def __str__(self) -> str:
        roles = " + ".join(role.name for role in self.roles)
        return f"{self.edit.name!r} as {roles} ({self.kind}, {self.shape}, {self.members} members)"


class Release:
    """The running code of one release. `close` unloads it.

    Attributes:
        values: The values that it can express, by their numbers in the edit.
        abridged: What it may get for some of the others.
        forbidden: The numbers of the values that its annotations forbid.
    """

    def __init__(self, case: Case, number: int) -> None:
        self.number = number
        self.values: dict[int, Any] = {}
        self.abridged: dict[int, Any] = {}
        self.forbidden = {
            index for index, it in enumerate(case.edit.values) if isinstance(it[number], Forbidden)
        }
        self._case = case
        self._module = ModuleType(f"crossed_shop_{number}")
        self._names: dict[str, Any] = vars(self._module)
        self._names.update(RELEASE=number, VALUES=self.values, show=self.show)
        sys.modules[self._module.__name__] = self._module
        exec(self._types(), self._names)
        for index, value in enumerate(case.edit.values):
            if (text := value[number]) is not None:
                known = self.abridged if isinstance(text, Abridged) else self.values
                known[index] = eval(SHAPES[case.shape][1].format(text), self._names)
        self.type: Any = self._names["T"]

    def __repr__(self) -> str:
        return f"release {self.number}"

    def _types(self) -> str:
        case = self._case
        other_kind = KINDS[KINDS.index(case.kind) - 1]
        parts = [_HEADER, f"Record, OtherRecord = {case.kind}_record, {other_kind}_record"]
        parts += [case.edit.releases[self.number], _BOX, f"T = {SHAPES[case.shape][0]}"]
        return "\n".join(parts)

    def define_machine(self) -> None:
        """Define `shop`, which raises `ConfigError` if the type cannot have its roles."""
        roles = self._case.roles
        parts = [dedent(role.globals) for role in roles]
        if any(role.way is Way.INDEXED for role in roles):
            parts.append(_MODEL_ROW if self._case.kind == "model" else _ROW)
        parts.append(_MACHINE)
        parts += [indent(dedent(role.members), "    ") for role in roles]
        exec("\n".join(parts), self._names)

    @property
    def shop(self) -> Any:
        return self._names["Shop"]

    @property
    def declined(self) -> Any:
        return self._names.get("Declined", ())

    def close(self) -> None:
        del sys.modules[self._module.__name__]

    def show(self, value: object) -> str:
        """Return a text that differs for values of different classes or contents. It omits retired fields."""
        cls = type(value)
        if isinstance(value, Unknown):
            return "Unknown"
        if cls.__module__.startswith("crossed_shop") and cls.__module__ != self._module.__name__:
            return f"{value!r} of another release"
        if isinstance(value, Enum):
            return f"{cls.__name__}.{value.name}"
        if cls.__module__ == self._module.__name__:
            names = [it for it, of in cls.__annotations__.items() if "Retired" not in repr(of)]
            parts = [f"{it}={self.show(getattr(value, it, NotImplemented))}" for it in names]
        elif isinstance(value, Mapping):
            parts = [self.show(it) for it in cast("Any", value).items()]
        elif isinstance(value, list | tuple | set | deque):
            parts = [self.show(it) for it in cast("Iterable[Any]", value)]
        else:
            return repr(value)
        return f"{cls.__name__}({', '.join(parts)})"
