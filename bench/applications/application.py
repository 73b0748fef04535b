"""One application process. It serves the requests of a `Process`.

Its arguments are a module, the process's number, and the options of that module's ``connect`` as JSON.
For synchronous workloads, the module also has ``connect_synchronously``.
Like most applications, it leaves the interpreter's switch interval and garbage collector alone.
"""

import asyncio
import ctypes
import json
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from importlib import import_module
from random import Random
from time import monotonic
from typing import Any, Final

import msgspec
import uvloop

from bench.applications.bank import ACCOUNTS, Bank, Books, SynchronousBank, Workload

_HANDLER_SECONDS: Final = 0.001
#: Linux ends a sleep about this many microseconds late.
_OVERSLEEP: Final = 70


async def _run_handlers(share: float, until: float, random: Random) -> None:
    """Occupy a share of the event loop with handlers that arrive at random. None is dropped.

    A call through `ctypes.PyDLL` keeps the interpreter lock. So its sleep blocks this process as a
    computation would, but takes no core from processes that would be on other machines.
    """
    block = ctypes.PyDLL("").usleep
    arrival = monotonic()
    while share and (now := monotonic()) < until:
        while arrival <= now:
            started_at = monotonic()
            block(round(1e6 * _HANDLER_SECONDS) - _OVERSLEEP)
            # With the nominal length, late wake-ups would raise the share.
            arrival += random.expovariate(share / (monotonic() - started_at))
        await asyncio.sleep(arrival - monotonic())


class _Application:
    def __init__(self, bank: Bank, number: int, connect: Callable[[], SynchronousBank]) -> None:
        self._bank = bank
        self._connect = connect
        self._synchronous_bank: SynchronousBank | None = None
        self._number = number
        self._random = Random(number)
        self._transferred = [0] * ACCOUNTS

    async def open_accounts(self) -> None:
        await self._bank.open_accounts()

    async def connect_synchronously(self) -> None:
        """Prepare for synchronous workloads. They come last, so that the others run without these threads."""
        if self._synchronous_bank is None:
            self._synchronous_bank = await asyncio.to_thread(self._connect)

    async def load(self, begin: float, end: float, turn: int, **fields: Any) -> list[float]:
        """Run a workload from now on. Return the latency of each call that ends in the interval."""
        workload = Workload(**fields)
        if workload.is_synchronous:
            return await asyncio.to_thread(self._load_threads, workload, begin, end)
        self._bank.tune(workload)
        latencies: list[float] = []

        async def keep_calling() -> None:
            now = monotonic()
            while now < end:
                called_at = now
                await self._call(workload)
                now = monotonic()
                if begin <= now < end:
                    latencies.append(now - called_at)

        arrivals = Random(f"{turn} {self._number}")  # They are the same for every system.
        callers = [keep_calling() for _ in range(workload.callers)]
        await asyncio.gather(_run_handlers(workload.busy, end, arrivals), *callers)
        return latencies

    async def _call(self, workload: Workload) -> None:
        if self._random.random() < workload.reads:
            await self._bank.balance(self._random.randrange(workload.accounts))
            return
        source, target = self._random.sample(range(workload.accounts), 2)
        if await self._bank.transfer(source, target):
            self._book(source, target)

    def _load_threads(self, workload: Workload, begin: float, end: float) -> list[float]:
        bank = self._synchronous_bank
        assert bank is not None
        latencies: list[float] = []
        transfers: list[tuple[int, int]] = []

        def keep_calling() -> None:
            now = monotonic()
            while now < end:
                called_at = now
                if self._random.random() < workload.reads:
                    bank.balance(self._random.randrange(workload.accounts))
                else:
                    source, target = self._random.sample(range(workload.accounts), 2)
                    if bank.transfer(source, target):
                        transfers.append((source, target))
                now = monotonic()
                if begin <= now < end:
                    latencies.append(now - called_at)

        with ThreadPoolExecutor(workload.callers) as threads:
            for caller in [threads.submit(keep_calling) for _ in range(workload.callers)]:
                caller.result()
        for source, target in transfers:
            self._book(source, target)
        return latencies

    def _book(self, source: int, target: int) -> None:
        self._transferred[source] -= 1
        self._transferred[target] += 1

    async def books(self) -> Books:
        return Books(await self._bank.balances(), self._transferred)


async def _serve(module: str, number: int, options: dict[str, Any]) -> None:
    async with AsyncExitStack() as stack:
        system = import_module(module)
        bank = await system.connect(stack, number, **options)
        application = _Application(
            bank, number, lambda: system.connect_synchronously(stack, **options)
        )
        print('{"event": "ready"}', flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            request = json.loads(line)
            response = {"event": "response", "id": request.pop("id")}
            try:
                response["result"] = await getattr(application, request.pop("op"))(**request)
            except Exception as error:  # noqa: BLE001  # the benchmark reports it
                response["error"] = f"{type(error).__name__}: {error}"
            # The other processes may still need this one's member while the pipe is full.
            await asyncio.to_thread(print, msgspec.json.encode(response).decode(), flush=True)


if __name__ == "__main__":
    uvloop.run(_serve(sys.argv[1], int(sys.argv[2]), json.loads(sys.argv[3])))
