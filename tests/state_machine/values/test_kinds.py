"""Finding the part of a value that has a certain kind."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal, TypedDict

import pytest

from mosaik.state_machine.values.kinds import find_kind, kinds_within
from mosaik.state_machine.values.sets import StableSet
from mosaik.state_machine.values.table import Table


@dataclass
class Order:
    note: int | None
    next: "Order | None" = None


@dataclass
class Refund:
    note: int | None


@dataclass
class Pair:
    first: Order
    second: list[Order]


class Options(TypedDict, total=False):
    size: int | None


@pytest.mark.parametrize(
    ("of", "path", "kind", "old", "new"),
    [
        (int | None, "x", "NoneType", 1, None),
        (int | bool, "x", "bool", 1, True),
        (str | float, "x", "float", "a", 1),
        (int | Literal["all"], "x", "str", 1, "all"),
        (int | Sequence[int], "x", "Any", 1, [1]),
        (Order | None, "x", "record", None, Order(1)),
        (set[int] | None, "x", "set", None, StableSet()),
        (dict[int | str, str], "x[key]", "str", {1: "a"}, {"a": "a"}),
        (
            Table[int, Order],
            "x[value].note",
            "NoneType",
            Table({1: Order(1)}),
            Table({1: Order(None)}),
        ),
        (deque[int | None], "x[item]", "NoneType", deque([1]), deque([1, None])),
        (tuple[int | None, int | None], "x[1]", "NoneType", (None, 1), (1, None)),
        (Options, "x.size", "NoneType", {}, {"size": None}),
        (Order | Refund, "x(Refund).note", "NoneType", Order(None), Refund(None)),
        (
            Pair,
            "x.first.note",
            "NoneType",
            Pair(Order(1), [Order(1)]),
            Pair(Order(1), [Order(None)]),
        ),
    ],
)
def test_kind_is_found_only_at_its_path(of: Any, path: str, kind: str, old: Any, new: Any) -> None:
    assert (path, kind) in kinds_within(of, "x")
    assert not find_kind(old, of, "x", {path: [kind]})
    assert find_kind(new, of, "x", {path: [kind]}).endswith(f" in {path}")


def test_long_cycle_is_searched_to_its_end() -> None:
    first = last = Order(1)
    for _ in range(3000):
        first = Order(1, first)
    last.next = first
    assert not find_kind(first, Order, "x", {"x.note": ["NoneType"]})
    last.note = None
    assert find_kind(first, Order, "x", {"x.note": ["NoneType"]}) == "None in x.note"
