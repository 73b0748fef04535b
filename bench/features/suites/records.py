"""A machine's everyday code on a dict of records, for each kind of record."""

from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import islice
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, Literal

import msgspec
import pydantic

from bench.features.member import one_member
from bench.features.orders import Order, fields_of
from bench.features.row import Rows
from bench.features.twins import Twin, Twins
from mosaik import command, query


@dataclass(frozen=True)
class FrozenOrder:
    id: int
    customer: str
    status: str
    cents: int


class StructOrder(msgspec.Struct):
    id: int
    customer: str
    status: str
    cents: int


class ModelOrder(pydantic.BaseModel):
    id: int
    customer: str
    status: str
    cents: int


@dataclass
class Line:
    item: str
    price: Decimal


@dataclass
class NestedOrder(Order):
    placed: datetime
    lines: list[Line]


#: Type checkers see every kind as this one.
Record = Order
_KINDS: Final[dict[str, Any]] = {
    "dataclass": Order,
    "frozen": FrozenOrder,
    "struct": StructOrder,
    "pydantic": ModelOrder,
    "nested": NestedOrder,
}


def _new(kind: str, number: int) -> Any:
    fields = fields_of(number)
    if kind == "nested":
        fields["placed"] = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(seconds=number)
        fields["lines"] = [Line("tea", Decimal("4.50")), Line("cup", Decimal(number % 50))]
    return _KINDS[kind](**fields)


async def rows(kind: str, size: int, where: Literal["memory", "file"] = "memory") -> Rows:
    if not TYPE_CHECKING:
        Record = _KINDS[kind]  # noqa: F841 - the annotations below use it

    class Shop(Twin, name="shop"):
        orders: dict[int, Record] = {}
        owed: int = 0

        @command
        def fill(self, start: int, stop: int) -> None:
            for number in range(start, stop):
                self.orders[number] = _new(kind, number)

        @query
        def digest(self) -> list[int]:
            cents = sum(order.cents for order in self.orders.values())
            return [cents, len(self.orders), next(iter(self.orders)), self.owed]

        @query
        def revenue(self) -> int:
            return sum(order.cents for order in self.orders.values())

        @query
        def largest(self, count: int) -> list[Record]:
            return sorted(self.orders.values(), key=lambda order: -order.cents)[:count]

        @query
        def page(self, offset: int, count: int) -> list[Record]:
            return list(islice(self.orders.values(), offset, offset + count))

        @query
        def by_ids(self, count: int) -> int:
            return sum(self.orders[number].cents for number in range(count))

        @command
        def bill(self, customer: str) -> None:
            self.owed += sum(it.cents for it in self.orders.values() if it.customer == customer)

        @command
        def raise_prices(self, count: int) -> None:
            for number in range(count):
                order = self.orders[number]
                if kind == "frozen":
                    self.orders[number] = replace(order, cents=order.cents + 1)
                else:
                    order.cents += 1

        @command
        def renew_oldest(self, count: int) -> None:
            for number in list(islice(self.orders, count)):
                del self.orders[number]
                self.orders[number] = _new(kind, number)

    settings: dict[str, Any] = {"storage": "sqlite", "data_dir": "data"} if where == "file" else {}
    async with one_member(Shop(), rows=where, **settings) as group:
        shop = Twins(Shop, group, SimpleNamespace(orders={}, owed=0))
        for start in range(0, size, 5000):
            await shop.execute(Shop.fill, start, min(start + 5000, size))
        yield shop.query("sum", Shop.revenue)
        yield shop.query("return-1000", Shop.page, 0, 1000)
        yield shop.command("update-1000", Shop.raise_prices, 1000)
        if kind == "dataclass" and where == "memory":
            yield shop.query("get-1000", Shop.by_ids, 1000)
            yield shop.query("sort", Shop.largest, 10)
            yield shop.query("page-by-offset", Shop.page, size // 2, 50)
            yield shop.command("scan-in-command", Shop.bill, "customer7")
            yield shop.command("delete-insert-500", Shop.renew_oldest, 500)
