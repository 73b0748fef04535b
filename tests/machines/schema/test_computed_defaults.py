"""A plain default that each process computes at import is not taken for a constant."""

import os
import time
import uuid
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, NewType

import pytest
from pydantic import BaseModel, Field

from mosaik import Machine, command
from mosaik.errors import ConfigError
from mosaik.machines.schema.computed_defaults import find_computation
from mosaik.testing import MachineHarness

LIMIT = 5
UserId = NewType("UserId", int)


class Sample(BaseModel):
    clock: int = int(time.time())
    later: datetime = Field(datetime.now(UTC) + timedelta(days=1))
    random: str = Field(default=uuid.uuid4().hex, max_length=32)
    environment: str = os.environ["PATH"]
    required: int
    literal: int = Field(default=60 * 60, description="one hour".title())
    variable: int = LIMIT
    classes: tuple[Decimal, timedelta] = (Decimal("1.5"), timedelta(days=1))
    user: UserId = UserId(0)
    subscripted: set[int] = set[int]()
    factory: float = Field(default_factory=lambda: time.time() + 1)


class Derived(Sample):
    random: str = ""


def test_calls_of_functions_and_the_environment_are_computations() -> None:
    found = {name: it for name in Sample.model_fields if (it := find_computation(Sample, name))}
    assert found == {
        "clock": "time.time()",
        "later": "datetime.now(UTC)",
        "random": "uuid.uuid4()",
        "environment": "os.environ",
    }


def test_inherited_field_is_read_where_it_was_last_declared() -> None:
    assert find_computation(Derived, "clock") == "time.time()"
    assert not find_computation(Derived, "random")


def test_class_without_source_has_no_computation() -> None:
    assert not find_computation(make_dataclass("Made", [("at", int, field(default=1))]), "at")


@dataclass
class Order:
    item: str


@dataclass
class Stamped:
    __tag__ = "Order"
    item: str
    created: int = int(time.time())


class Storing(Machine, name="shop"):
    orders: dict[int, Order] = {}


class StoringStamped(Machine, name="shop"):
    orders: dict[int, Stamped] = {}


class Returning(Machine, name="shop"):
    @command
    def place(self, item: str) -> Order:
        return Order(item)


class ReturningStamped(Machine, name="shop"):
    @command
    def place(self, item: str) -> Stamped:
        return Stamped(item)


@pytest.mark.parametrize(("old", "new"), [(Storing, StoringStamped), (Returning, ReturningStamped)])
def test_new_field_with_a_computed_default_is_refused(old: Any, new: Any) -> None:
    harness: Any = MachineHarness(old)
    with pytest.raises(ConfigError, match=r"created was added.* computes `time\.time\(\)`"):
        harness.restart(new)
