"""A machine's everyday code on lists, sets, numbers and nested containers."""

from collections import deque
from itertools import islice
from types import SimpleNamespace

from bench.features.member import one_member
from bench.features.orders import Order, new_orders
from bench.features.row import Rows
from bench.features.twins import Twin, Twins
from mosaik import command, query


class Shapes(Twin, name="shapes"):
    log: list[Order] = []
    queue: deque[Order] = deque()
    stock: dict[str, dict[str, int]] = {}
    balances: dict[str, int] = {}
    members: set[str] = set()

    @command
    def fill(self) -> None:
        self.log = new_orders(2000)
        self.queue = deque(new_orders(2000))
        self.stock = {f"w{w}": {f"item{n}": n for n in range(1000)} for w in range(20)}
        self.balances = {f"user{number}": number for number in range(20_000)}
        self.members = set(self.balances)

    @query
    def digest(self) -> list[int]:
        money = sum(self.balances.values())
        return [len(self.log), self.queue[0].id, self.stock["w3"]["item7"], money]

    @query
    def last_records(self) -> list[Order]:
        return self.log[-10:]

    @command
    def append_record(self) -> None:
        self.log.append(Order(1, "ann", "open", 100))

    @command
    def rotate_queue(self) -> None:
        self.queue.append(self.queue.popleft())

    @command
    def restock(self) -> None:
        self.stock["w3"]["item7"] += 1

    @query
    def in_stock(self) -> int:
        return sum(items["item7"] for items in self.stock.values())

    @query
    def total(self) -> int:
        return sum(self.balances.values())

    @query
    def all_balances(self) -> dict[str, int]:
        return self.balances

    @command
    def pay_interest(self) -> None:
        for user in islice(self.balances, 2000):
            self.balances[user] += 1

    @query
    def known(self) -> int:
        return sum(f"user{number}" in self.members for number in range(0, 40_000, 40))


async def rows() -> Rows:
    async with one_member(Shapes()) as group:
        pair = Twins(Shapes, group, SimpleNamespace())
        await pair.execute(Shapes.fill)
        yield pair.query("list-2k-last-10", Shapes.last_records)
        yield pair.command("list-2k-append", Shapes.append_record)
        yield pair.command("deque-2k-append", Shapes.rotate_queue)
        yield pair.command("nested-dict-update", Shapes.restock)
        yield pair.query("nested-dict-read-20", Shapes.in_stock)
        yield pair.query("ints-20k-sum", Shapes.total)
        yield pair.query("ints-20k-return", Shapes.all_balances)
        yield pair.command("ints-update-2000", Shapes.pay_interest)
        yield pair.query("set-20k-contains-1000", Shapes.known)
