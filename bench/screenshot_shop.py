"""The application in the picture of the dashboard. Its nodes import this module."""

import asyncio
from typing import Annotated

import msgspec

from mosaik import IndexOf, Machine, Table, TaskRun, command, task


class Order(msgspec.Struct):
    """An indexed record."""

    customer: str


@task
async def send_receipt(_run: TaskRun) -> None:
    await asyncio.sleep(0.3)


class Shop(Machine, name="shop", tasks=[send_receipt]):
    """Orders with receipts, and reservations that expire."""

    orders: dict[int, Order] = {}
    by_customer: Annotated[Table[tuple[str, int], int], IndexOf("orders", "customer")]

    @command
    def place(self, number: int, customer: str) -> None:
        self.orders[number] = Order(customer)
        if number % 20 == 0:
            send_receipt.using(after=1.0).enqueue()

    @command
    def reserve(self, number: int) -> None:
        self.schedule(Shop.expire(number), after=1.0, key=str(number))

    @command
    def expire(self, number: int) -> None:
        del self.orders[number]  # It fails for an unknown order, which the picture is to show.
