"""A machine with every kind of container, whose code swallows errors. A plain instance is its model."""

from collections import OrderedDict, deque
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from random import Random
from typing import Annotated

from mosaik import IndexOf, Machine, Table, backfill, command, query
from mosaik.machines.machine.rows import paged


@dataclass
class Order:
    total: int
    note: str


class Shop(Machine, name="paged-shop"):
    orders: Table[int, Order]
    by_total: Annotated[Table[tuple[int, int], int], IndexOf("orders", "total")]
    recent: OrderedDict[str, int] = OrderedDict()
    queue: deque[int] = deque()
    members: set[int] = set()
    steps: int = 0
    visited: int = 0

    @command
    def step(self) -> None:
        self.steps += 1
        with suppress(BaseException):
            for number in Random(self.steps).sample(range(600), 10):
                if number not in self.orders:
                    self.orders[number] = Order(self.steps, "SECRET" * (number % 50))
                elif number % 3:
                    self.orders[number].total += 1
                else:
                    del self.orders[number]
                self.recent[str(number)] = self.steps
                self.recent.move_to_end(str(number))
                self.queue.append(number)
                self.members ^= {number}
            self.queue.popleft()

    @command
    def visit_all(self) -> None:
        self.emit("visit", self.steps)
        self.context.start(Shop.visit(), key="visit")

    @backfill(over="recent")
    def visit(self, key: str, row: int) -> None:
        self.visited += 1

    @query
    def digest(self) -> tuple[int, str]:
        with suppress(BaseException):
            mappings = [[*each.items()] for each in (self.orders, self.by_total, self.recent)]
            state = mappings, [*self.queue], sorted(self.members)
            return self.steps, sha256(repr(state).encode()).hexdigest()
        return self.steps, "swallowed"


def with_tiny_pages() -> Shop:
    """Return the machine for a node in a process of its own."""
    paged.__dict__["_PAGE_BYTES"] = 500
    return Shop()


def flip_bits(data_dir: Path, group: str = "*") -> None:
    """Flip a bit in each block of the page file, which a node may have open."""
    [path] = data_dir.glob(f"pages/{group}/*/pages")
    with path.open("r+b", buffering=0) as file:
        for offset in range(2, path.stat().st_size, 4096):
            file.seek(offset)
            byte = file.read(1)[0]
            file.seek(offset)
            file.write(bytes([byte ^ 1]))
