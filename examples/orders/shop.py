"""The models, the tasks and the machine. This module imports no web framework."""

import logging
import os
from typing import Annotated

import httpx
from pydantic import BaseModel, Field

from mosaik import IndexOf, Machine, Rejected, Table, TaskRun, command, query, task
from mosaik.machines import Command

PAGE_SIZE = 20
warehouse = httpx.Client(base_url=os.environ.get("WAREHOUSE_URL", "http://127.0.0.1:9000"))


class NewOrder(BaseModel, extra="forbid"):
    item: str = Field(min_length=1, max_length=64)
    quantity: int = Field(default=1, ge=1, le=100)


class Order(NewOrder):
    number: int
    customer: str
    is_sent: bool = False


class Page(BaseModel):
    orders: list[Order]
    after: int | None  # the cursor of the next page


class NoSuchOrder(Rejected):
    http_status = 404


@task
def send_webhook(run: TaskRun, order: Order) -> Command[None]:
    body = order.model_dump(mode="json")
    warehouse.post("/orders", json=body, headers={"Idempotency-Key": run.id}).raise_for_status()
    return Shop.mark_sent(order.number)


@task(every=60.0)
async def report_backlog(run: TaskRun) -> None:
    if unsent := await run.group.query(Shop.backlog()):
        logging.getLogger("shop").warning("orders that the warehouse lacks: %d", unsent)


class Shop(Machine, name="shop", tasks=[send_webhook, report_backlog]):
    orders: dict[int, Order] = {}
    by_customer: Annotated[Table[tuple[str, int], int], IndexOf("orders", "customer")]
    last_number: int = 0
    sent: int = 0

    @command
    def place(self, customer: str, new: NewOrder) -> Order:
        self.last_number += 1
        order = Order(number=self.last_number, customer=customer, **new.model_dump())
        self.orders[order.number] = order
        send_webhook.enqueue(order)
        return order

    @command
    def mark_sent(self, number: int) -> None:
        self.orders[number].is_sent = True
        self.sent += 1

    @query
    def order(self, number: int) -> Order:
        if number not in self.orders:
            raise NoSuchOrder(f"there is no order {number}")
        return self.orders[number]

    @query
    def page(self, customer: str, after: int) -> Page:
        found = self.by_customer.range(prefix=(customer,), after=(customer, after), limit=PAGE_SIZE)
        orders = [self.orders[number] for _, number in found]
        return Page(orders=orders, after=orders[-1].number if len(orders) == PAGE_SIZE else None)

    @query
    def backlog(self) -> int:
        return self.last_number - self.sent
