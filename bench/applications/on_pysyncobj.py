"""The bank as a replicated object of PySyncObj, with a member in each application process."""

import asyncio
from concurrent.futures import Future
from contextlib import AsyncExitStack
from importlib import import_module
from typing import Any, Final

from bench.applications.bank import ACCOUNTS, OPENING_BALANCE, Bank, Workload

_pysyncobj: Any = import_module("pysyncobj")
#: Seconds. With the defaults, each command waits for timers of 50 and 100 ms.
_TIMER: Final = 0.001


class _Ledger(_pysyncobj.SyncObj):  # type: ignore[misc]
    """Reads are commands too, because PySyncObj has no other way to make them linearizable."""

    funds: list[int]

    @_pysyncobj.replicated  # type: ignore[untyped-decorator]
    def apply(self, operation: str, *arguments: int) -> object:
        return getattr(self, operation)(*arguments)

    def open_accounts(self) -> None:
        self.funds = [OPENING_BALANCE] * ACCOUNTS

    def transfer(self, source: int, target: int) -> bool:
        is_covered = self.funds[source] > 0
        if is_covered:
            self.funds[source] -= 1
            self.funds[target] += 1
        return is_covered

    def balance(self, account: int) -> int:
        return self.funds[account]

    def balances(self) -> list[int]:
        return self.funds.copy()


class _Bank(Bank):
    def __init__(self, ledger: Any) -> None:
        self._ledger = ledger

    def tune(self, workload: Workload) -> None:
        # Without batches, a lone caller on an idle loop is faster, and the others are slower.
        self._ledger.conf.appendEntriesUseBatch = workload.callers > 1 or workload.busy > 0

    async def _replicate(self, operation: str, *arguments: int) -> Any:
        loop = asyncio.get_running_loop()
        reply: asyncio.Future[tuple[object, int]] = loop.create_future()

        def on_reply(result: object, reason: int) -> None:
            loop.call_soon_threadsafe(reply.set_result, (result, reason))

        self._ledger.apply(operation, *arguments, callback=on_reply)
        result, reason = await reply
        if reason:
            raise RuntimeError(f"{operation} ended with FAIL_REASON {reason}")
        return result

    async def open_accounts(self) -> None:
        await self._replicate("open_accounts")

    async def transfer(self, source: int, target: int) -> bool:
        return bool(await self._replicate("transfer", source, target))

    async def balance(self, account: int) -> int:
        return int(await self._replicate("balance", account))

    async def balances(self) -> list[int]:
        return list(await self._replicate("balances"))


async def connect(
    stack: AsyncExitStack, number: int, *, directory: str, addresses: list[str]
) -> Bank:
    ready = Future[None]()
    config = _pysyncobj.SyncObjConf(
        journalFile=f"{directory}/{number}.journal",
        fullDumpFile=f"{directory}/{number}.dump",
        onReady=lambda: ready.set_result(None),
        autoTickPeriod=_TIMER,
        appendEntriesPeriod=_TIMER,
        appendEntriesUseBatch=False,  # Only then does it create the pipe that `tune` may need.
    )
    own = addresses[number]
    ledger: Any = _Ledger(own, [each for each in addresses if each != own], config)
    stack.callback(ledger.destroy)
    await asyncio.wrap_future(ready)
    return _Bank(ledger)
