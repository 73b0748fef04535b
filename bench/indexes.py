"""Compares an `IndexOf` with the same index kept by hand, by the CPU time of an insert."""

from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Annotated, Any

from bench.alternation import alternate
from bench.machines import start_group, take_turn
from bench.report import table
from mosaik import IndexOf, Machine, Table, command

__all__ = ["run"]


@dataclass
class _Order:
    customer: str
    cents: int


class _ByHand(Machine, name="shop"):
    orders: dict[int, _Order] = {}
    by_customer: Table[tuple[str, int], int]

    @command
    def place(self, number: int, customer: str) -> None:
        self.orders[number] = _Order(customer, 100)
        self.by_customer[customer, number] = number


class _Indexed(Machine, name="shop"):
    orders: dict[int, _Order] = {}
    by_customer: Annotated[Table[tuple[str, int], int], IndexOf("orders", "customer")]

    @command
    def place(self, number: int, customer: str) -> None:
        self.orders[number] = _Order(customer, 100)


def _inserts(cls: Any) -> Callable[[str], Any]:
    numbers = count()
    return lambda customer: cls.place(next(numbers), customer)


async def run(turns: int) -> str:
    """Let two groups on SQLite take turns, and return a table of the medians."""
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory()))
        sides = [
            (await start_group(stack, cls, directory / cls.__name__), _inserts(cls))
            for cls in (_ByHand, _Indexed)
        ]
        measured = await alternate(sides, lambda side: take_turn(*side), 1 + turns)
    # The first round is the warm-up.
    by_hand, indexed = (median(it.cpu_microseconds for it in side[1:]) for side in measured)
    lines = [
        ["index", "CPU µs per insert, all three members", "ratio"],
        ["a `Table`, kept by hand", f"{by_hand:.0f}", "1.00"],
        ["`IndexOf`", f"{indexed:.0f}", f"{indexed / by_hand:.2f}"],
    ]
    return table(lines, labels=1)
