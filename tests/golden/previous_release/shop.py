"""An application of the previous release. The tests edit its source text."""

from dataclasses import dataclass

from mosaik import Machine, command, query


@dataclass
class Order:
    item: str


class Shop(Machine, name="shop"):
    orders: dict[int, Order] = {}
    limit: int = 5

    @command
    def place(self, item: str) -> None:
        self.orders[len(self.orders)] = Order(item)

    @command
    def use(self) -> None:
        self.place("now")
        self.schedule(Shop.place("later"), after=3600, key=str(len(self.orders)))

    @query
    def everything(self) -> str:
        return f"{self.limit} {' '.join(each.item for each in self.orders.values())}"
