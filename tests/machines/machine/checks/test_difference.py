"""Finding the part of a stored value that one type allows and another does not."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any, Generic, Literal, TypedDict, TypeVar

import pytest

from mosaik import Machine, Table
from mosaik.machines.machine.checks.difference import Difference

T = TypeVar("T")


@dataclass
class Link(Generic[T]):
    note: T
    next: "Link[T] | None" = None


@dataclass
class Refund:
    note: int | None


class Options(TypedDict, Generic[T], total=False):
    size: T


class Size(Enum):
    SMALL = 1
    LARGE = 2


def runner(of: Any) -> Any:
    class Holder(Machine, name="holder"):
        x: of | None = None  # pyright: ignore[reportInvalidTypeForm]

    return Holder()._mosaik_runner


def misfit(wide: Any, narrow: Any, value: Any) -> str:
    before, after = (runner(each).definition.description.state for each in (wide, narrow))
    rows = runner(wide).rows_with({"x": value})
    found = Difference(before, after, {}).find_in_rows("x", rows, lambda: None)
    return found[0].text if found else ""


CASES: list[tuple[Any, Any, Any, Any, str]] = [
    (int | bool, int, 1, True, "bool in x"),
    (str | float, str, "a", 1, "int in x"),
    (int | float, float, 1.0, 1, "int in x"),
    (Literal["a", "b"], Literal["a"], "a", "b", "str in x"),
    (Size, Literal[Size.SMALL], Size.SMALL, Size.LARGE, "Size in x"),
    (int | Sequence[int], int, 1, [1], "list in x"),
    (Any, list[int], [1], ["a"], "str in x[item]"),
    (list[int] | list[str] | list[bytes], list[int] | list[str], ["a"], [b""], "bytes in x[item]"),
    (set[int | str], set[int], {1}, {"a"}, "str in x[item]"),
    (dict[int | str, str], dict[int, str], {1: "a"}, {"a": "a"}, "str in x[key]"),
    (Table[int, Any], Table[int, int], Table({1: 1}), Table({1: None}), "None in x[value]"),
    (deque[int | None], deque[int], deque([1]), deque([1, None]), "None in x[item]"),
    (tuple[Any, int | None], tuple[Any, int], (None, 1), (1, None), "None in x[1]"),
    (tuple[int, ...], tuple[int, int], (1, 2), (1, 2, 3), "tuple in x"),
    (Options[int | None], Options[int], {}, {"size": None}, "None in Options.size"),
    (Link[Any] | Refund, Link[int] | Refund, Refund(None), Link(None), "None in Link.note"),
    (list[Any] | Refund, list[Any], [1], [Refund(1)], "the class Refund"),
]


@pytest.mark.slow_variants
@pytest.mark.parametrize(("wide", "narrow", "fitting", "value", "text"), CASES)
def test_value_is_found_only_if_the_narrow_type_lacks_it(
    wide: Any, narrow: Any, fitting: Any, value: Any, text: str
) -> None:
    assert not misfit(wide, narrow, fitting)
    assert misfit(wide, narrow, value) == text
    # A row that fits must not vouch for the next.
    assert misfit(deque[wide], deque[narrow], deque([fitting, value]))


def test_value_that_neither_type_allows_is_no_obstacle_and_hides_none() -> None:
    assert not misfit(list[int | None], list[int], ["a"])
    assert misfit(list[int | None], list[int], ["a", None, "b"]) == "None in x[item]"


@pytest.mark.slow
def test_long_cycle_is_searched_to_its_end() -> None:
    last: Link[Any] = Link(1)
    first = last
    for _ in range(3000):
        first = Link[Any](1, first)
    last.next = first
    assert not misfit(Link[int | None], Link[int], first)
    last.note = None
    assert misfit(Link[int | None], Link[int], first) == "None in Link.note"
