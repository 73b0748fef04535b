"""The record of most rows, and a small machine. Programs import it, so it needs nothing but mosaik."""

from dataclasses import dataclass
from itertools import islice
from typing import Any

from mosaik import Machine, command, query


@dataclass
class Order:
    """A flat, mutable record."""

    id: int
    customer: str
    status: str
    cents: int


def fields_of(number: int) -> dict[str, Any]:
    status = "paid" if number % 100 else "open"
    cents = number * 7919 % 10_000
    return {"id": number, "customer": f"customer{number % 997}", "status": status, "cents": cents}


def new_orders(count: int, start: int = 0) -> list[Order]:
    return [Order(**fields_of(number)) for number in range(start, start + count)]


class Orders(Machine, name="orders"):
    """Orders by id."""

    orders: dict[int, Order] = {}

    @command
    def put(self, order: Order) -> None:
        self.orders[order.id] = order

    @command
    def put_many(self, orders: list[Order]) -> None:
        for order in orders:
            self.orders[order.id] = order

    @query
    def get(self, id: int) -> Order:
        return self.orders[id]

    @query
    def first(self, count: int) -> list[Order]:
        return list(islice(self.orders.values(), count))
