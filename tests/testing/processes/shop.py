"""Machines for the nodes of a test cluster to import."""

from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import BaseModel

from mosaik import Digest, Machine, Since, command, query
from mosaik.machines import ApplyContext, StateMachine


class Item(BaseModel):
    name: str


class Stock(Machine, name="stock"):
    items: list[Item] = []

    @command
    def add(self, item: Item) -> Item:
        self.items.append(item)
        return item


class StockV2(Stock, version=2):
    total: int = 0

    def migrate(self, version: int) -> None:
        self.total = len(self.items)

    @command
    def add(self, item: Item, amount: Annotated[int, Since(2)] = 1) -> Item:
        self.items += [item] * amount
        if self.context.version >= 2:
            self.total += amount
        return item

    @query(since=2)
    def size(self) -> int:
        return self.total


@dataclass
class Buy:
    name: str


@dataclass
class Sell:
    name: str


class Basket(BaseModel):
    trades: list[Buy | Sell]


Trade = Buy | Sell | Basket


class Echo(StateMachine[Trade, Trade, Trade]):
    command_type: Any = Trade
    query_type: Any = Trade
    result_type: Any = Trade

    def signature(self) -> Digest:
        return Digest("echo")

    def apply(self, command: Trade, context: ApplyContext) -> Trade:
        return command

    def query(self, query: Trade) -> Trade:
        return query

    def reset(self) -> None:
        pass
