"""Which defaults may stand for the values that lack their field."""

# A class is built at run time, as if its module had been edited.
# mypy: disable-error-code="valid-type"
# pyright: basic, reportInvalidTypeForm=false

import collections
import itertools
import os
import time
import uuid
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from typing import Any, NamedTuple

import attrs
import msgspec
import pydantic
import pytest

from mosaik import ConfigError, Machine, Table, command
from mosaik.encoding.records import RecordField, fields_of
from mosaik.machines.schema.constant_defaults import constant_default
from mosaik.testing import MachineHarness

REGION = "eu"
COUNTER = itertools.count()


class Color(Enum):
    RED = 1

    @classmethod
    def of_today(cls) -> "Color":
        return cls.RED


def today() -> int:
    return int(time.time() // 86400)


@dataclass
class Money:
    cents: int = 0
    notes: list[str] = field(default_factory=list[str])


@dataclass
class Stamped:
    day: int = field(default_factory=today)


@dataclass
class StampedLater:
    day: int = 0

    def __post_init__(self) -> None:
        self.day = today()


@dataclass
class StampedByHand:
    day: int

    def __init__(self) -> None:
        self.day = today()


class Point(NamedTuple):
    x: int = 0


class Struct(msgspec.Struct):
    items: list[int] = []


class Model(pydantic.BaseModel):
    items: list[int] = [1]


class StampedModel(pydantic.BaseModel):
    day: int = 0

    def model_post_init(self, context: object, /) -> None:
        self.day = today()


@attrs.define
class Converted:
    items: tuple[int, ...] = attrs.field(default=(1,), converter=tuple[int, ...])


@attrs.define
class StampedByConverter:
    day: int = attrs.field(default=0, converter=lambda _: today())  # type: ignore[var-annotated]


CONSTANT: dict[str, Callable[[], Any]] = {
    "class": list,
    "subscripted": dict[str, int],
    "table": Table,
    "literals": lambda: {"a": [1, (2, None)]},
    "standard classes": lambda: (Decimal("1.5"), timedelta(days=1), deque[int](maxlen=5)),
    "through a module": lambda: collections.Counter("aab"),
    "inner lambda": lambda: defaultdict[str, int](lambda: 1),
    "comprehension": lambda: [0 for _ in range(3)],
    "member": lambda: [Color.RED],
    "partial": partial(Decimal, "2"),
    "dataclass": Money,
    "dataclass with arguments": lambda: Money(cents=5),
    "named tuple": Point,
    "struct": Struct,
    "model": Model,
    "attrs": Converted,
}
VARYING: dict[str, Callable[[], Any]] = {
    "seconds": lambda: int(time.time()),
    "days": today,
    "year": lambda: datetime.now(UTC).year,
    "nested clock": lambda: [datetime.now(UTC).date()],
    "comprehension": lambda: [today() for _ in range(1)],
    "slow counter": lambda: next(COUNTER) // 1000,
    "counter": partial(next, COUNTER),
    "environment": lambda: os.environ.get("REGION", ""),
    "copied environment": partial(dict[str, str], os.environ),
    "global": lambda: REGION,
    "import": lambda: __import__("os").getpid(),
    "host": uuid.getnode,
    "method of an enum": lambda: Color.of_today(),
    "factory of a field": Stamped,
    "post init": StampedLater,
    "own init": StampedByHand,
    "model": StampedModel,
    "converter": StampedByConverter,
}


@pytest.mark.parametrize("name", CONSTANT)
def test_factory_of_literals_is_constant(name: str) -> None:
    factory = CONSTANT[name]
    assert constant_default(RecordField("it", Any, factory=factory)) == factory()


@pytest.mark.parametrize("name", VARYING)
def test_factory_that_reaches_anything_else_may_vary(name: str) -> None:
    with pytest.raises(TypeError, match="may vary"):
        constant_default(RecordField("it", Any, factory=VARYING[name]))


def test_mutable_default_of_model_is_constant() -> None:
    assert constant_default(fields_of(Model)[0]) == [1]


def _shop(*added: Any) -> Any:
    order: Any = make_dataclass("Order", [("item", str), *added])

    class Shop(Machine, name="shop"):
        orders: dict[int, order] = {}

        @command
        def place(self, item: str) -> None:
            self.orders[len(self.orders)] = order(item)

    return Shop


def test_new_field_with_clock_in_days_is_refused() -> None:
    old = _shop()
    harness: Any = MachineHarness(old)
    harness.execute(old.place("tea"))
    with pytest.raises(ConfigError, match=r"Order\.day was added.* its default may vary"):
        harness.restart(_shop(("day", int, field(default_factory=today))))


def test_factory_that_uses_an_enclosed_variable_is_constant_only_if_that_is():
    def factory_of(enclosed):
        return RecordField("it", Any, factory=lambda: [enclosed()])

    assert constant_default(factory_of(int)) == [0]
    with pytest.raises(TypeError, match="may vary"):
        constant_default(factory_of(time.time))
