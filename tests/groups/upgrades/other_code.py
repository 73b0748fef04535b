"""Releases of a shop that add fields with defaults, and the steps of their rollout."""

import asyncio
import sys
from collections.abc import Awaitable
from typing import Any

from mosaik.errors import MosaikError
from tests.groups.upgrades.releases import field, release
from tests.support.members import Member, Members

COMMANDS = """\
    @command
    def place(self, order: Order) -> None:
        self.orders["a"] = order

    @command
    def buy(self) -> Order:
        self.orders["a"] = Order(1)
        return self.orders["a"]

    @command
    def pay(self) -> Receipt:
        return Receipt(1)

    @command
    def add(self, n: int | None) -> int:
        self.limit += 1
        return self.limit

    @query
"""
BASE = (
    ("    @query\n", COMMANDS),
    ("class Shop", "@dataclass\nclass Receipt:\n    total: int\n\nclass Shop"),
)
OLD = release(*BASE)
EUR, USD = (release(*BASE, field(f"currency: str = {it!r}")) for it in ("EUR", "USD"))
CURRENCY = "self.orders['a'].currency"


def order(shop: Any, *currency: str) -> Any:
    return shop.place(sys.modules[shop.__module__].Order(7, *currency))


async def deploy(shop: Any, *members: Member) -> None:
    for member in members:
        await member.stop()
        member.settings["machine"] = shop
        await member.start()
    await asyncio.sleep(0.5)  # virtual time, in which the last connects and catches up


def with_tax(declaration: str) -> Any:
    return release(*BASE, ("total: int\n", f"total: int\n    tax: {declaration}\n"))


async def outcome(call: Awaitable[Any]) -> Any:
    """Return the result of a call, or the name of its error."""
    try:
        done = await call
    except MosaikError as error:
        return type(error).__name__
    return getattr(done, "result", done)


async def currency_after_correction(members: Members) -> Any:
    await deploy(USD, *members)
    await members[0].group.upgrade()
    return await members[0].group.query(USD.read(CURRENCY))
