"""A `Machine` with 100,000 records, and the operations of `bench.baseline.node` on it."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass
from random import randrange
from typing import Any, Final

from mosaik import CommandFailed, Group, Machine, command, query

RECORDS: Final = 100_000
_PART: Final = 2000

_Group = Group[Any, Any, Any]


@dataclass
class Account:
    """A mutable record."""

    owner: str
    balance: int = 0
    deposits: int = 0
    is_open: bool = True


@dataclass(frozen=True)
class Statement:
    """A frozen record."""

    owner: str
    balance: int = 0


class Bank(Machine, name="bank"):
    """The same keys with three kinds of values."""

    mutable: dict[str, Account] = {}
    frozen: dict[str, Statement] = {}
    numbers: dict[str, int] = {}

    @command
    def fill(self, kind: str, first: int) -> None:
        make: Any = {"mutable": Account, "frozen": Statement, "numbers": len}[kind]
        for number in range(first, first + _PART):
            getattr(self, kind)[f"account-{number}"] = make(f"customer {number}")

    @command
    def deposit(self, key: str, shares: int) -> int:
        account = self.mutable[key]
        account.deposits += 1
        account.balance += 100 // shares
        return account.balance

    @query
    def scan(self, kind: str) -> float:
        """Add up all values, and return the CPU seconds that it took."""
        started = time.thread_time()
        values = getattr(self, kind).values()
        sum(values if kind == "numbers" else (each.balance for each in values))
        return time.thread_time() - started


async def _fill(group: _Group, kind: str) -> None:
    for first in range(0, RECORDS, _PART):
        await group.execute(Bank.fill(kind, first), timeout=60)


async def _deposit(group: _Group, callers: int, each: int, shares: int) -> None:
    async def call() -> None:
        for _ in range(each):
            with suppress(*([] if shares else [CommandFailed])):
                key = f"account-{randrange(RECORDS)}"
                await group.execute(Bank.deposit(key, shares), timeout=60)

    await asyncio.gather(*(call() for _ in range(callers)))


async def _scan(group: _Group, kind: str) -> float:
    return await group.query(Bank.scan(kind))


async def _snapshot(group: _Group) -> None:
    await group.snapshot()


async def _is_leader(group: _Group) -> bool:
    return group.is_leader


OPERATIONS: Final = {
    "open": _fill,
    "deposit": _deposit,
    "scan": _scan,
    "snapshot": _snapshot,
    "is_leader": _is_leader,
}
