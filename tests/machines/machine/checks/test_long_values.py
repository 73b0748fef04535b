"""The type check of a long container finds one wrong item, wherever it is among items that are alike."""

from collections import deque
from dataclasses import dataclass
from typing import Any, Literal

import pytest

from mosaik import Machine, command
from mosaik.errors import CodecError
from mosaik.testing import MachineHarness

COUNT = 80


@dataclass
class Line:
    cents: int
    unit: Literal["kg", "m"] = "kg"


@dataclass
class Other:
    cents: int
    unit: str = "kg"


@dataclass
class Order:
    lines: list[Line]
    recent: deque[Line]
    by_name: dict[str, Line]
    prices: dict[str, int]
    other: Other | None = None


class Shop(Machine, name="shop"):
    orders: dict[int, Order] = {}

    @command
    def store(self, field: str, at: int, wrong: str) -> None:
        names = [f"n{it}" for it in range(COUNT)]
        order = Order(
            [*map(Line, range(COUNT))],
            deque(map(Line, range(COUNT)), COUNT),
            {name: Line(1) for name in names},
            dict.fromkeys(names, 1),
        )
        if field:
            container = getattr(order, field)
            container[names[at] if isinstance(container, dict) else at] = WRONG[wrong]()
        self.orders[0] = order


WRONG: dict[str, Any] = {
    "class of a field": lambda: Line(1.5),  # pyright: ignore[reportArgumentType]
    "literal": lambda: Line(1, "l"),  # pyright: ignore[reportArgumentType]
    "class of the record": lambda: Other(1),
    "atom": lambda: None,
}


@pytest.mark.parametrize("wrong", WRONG)
@pytest.mark.parametrize("field", ["lines", "recent", "by_name", "prices"])
def test_one_wrong_item_is_found(field, wrong):
    harness = MachineHarness(Shop)
    harness.execute(Shop.store("", 0, ""))
    for at in 0, 1, 2, COUNT // 2, -2, -1:
        with pytest.raises(CodecError, match="annotation does not allow"):
            harness.execute(Shop.store(field, at, wrong))
