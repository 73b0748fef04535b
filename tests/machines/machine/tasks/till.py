"""Releases of a machine whose tasks send calls that the first release lacks. Child processes import it."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated

from mosaik import IndexOf, Machine, Rejected, Table, TaskRun, command, query, task
from mosaik.errors import VersionNotInForce


class PaymentError(Exception):
    pass


def pay_or_wrap(run):
    try:
        run.group.execute(NewTill.pay())
    except VersionNotInForce:
        raise PaymentError from None


@task(attempts=1)
async def on_loop(run: TaskRun, style: str = "") -> None:
    if style == "group":
        async with asyncio.TaskGroup() as group:
            group.create_task(run.group.execute(NewTill.pay()))
    elif style == "other error":
        with suppress(VersionNotInForce):
            await run.group.execute(NewTill.pay())
        raise PaymentError
    elif style == "verdict":
        try:
            await run.group.execute(NewTill.pay())
        except VersionNotInForce as error:
            raise Rejected("no") from error
    elif style == "version":
        await run.group.execute(LaterTill.pay())
    elif style == "index":
        await run.group.query(IndexedTill.count())
    elif style == "never":
        raise VersionNotInForce("of another group")
    else:
        await run.group.execute(NewTill.pay())


@task(attempts=1)
def on_thread(run: TaskRun) -> None:
    pay_or_wrap(run)


@task(attempts=1, process=True)
def in_process(run: TaskRun) -> None:
    pay_or_wrap(run)


@task(attempts=1, every=10, on_failure=lambda error: Till.begin("on_loop", "never"))
async def periodic(run: TaskRun) -> None:
    await run.group.execute(NewTill.pay())


@dataclass
class Item:
    price: int


class Till(Machine, name="till", tasks=[on_loop, on_thread, in_process, periodic]):
    payments: int = 0
    items: Table[int, Item] = Table()

    @command
    def stock(self, count: int) -> None:
        self.items.update({each: Item(each) for each in range(count)})

    @command
    def begin(self, name: str, style: str = "") -> None:
        globals()[name].enqueue(*filter(None, [style]))

    @query
    def paid(self) -> int:
        return self.payments


class NewTill(Till):
    @command
    def pay(self) -> None:
        self.payments += 1


class IndexedTill(Till):
    by_price: Annotated[Table[tuple[int, int], int], IndexOf("items", "price")] = Table()

    @query
    def count(self) -> int:
        return len(self.by_price)


class LaterTill(Till, version=2):
    @command(since=2)
    def pay(self) -> None:
        self.payments += 1
