"""The client process of every system.

``python -m bench.groups.client load TARGET WORKLOAD SECONDS`` prints a `Sample`.
``python -m bench.groups.client failover TARGET PID`` kills the leader and prints the seconds until
a new put is acknowledged.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import time
from contextlib import AbstractAsyncContextManager
from importlib import import_module
from itertools import count
from typing import Final

import msgspec

from bench.groups.system import Done, Send, Target, Workload
from bench.load import ClosedLoop, Sample
from mosaik.cli.node.run import run_async

__all__ = ["WARM_UP"]

#: Seconds of load before a measurement begins.
WARM_UP: Final = 0.5
#: Seconds between puts during a failover. No put waits for an earlier one, which may never return.
_PROBE_INTERVAL: Final = 0.01
_TIMEOUT: Final = 60.0


def _connect(target: Target, workload: Workload, done: Done) -> AbstractAsyncContextManager[Send]:
    connection: AbstractAsyncContextManager[Send]
    connection = import_module(target.module).connect(target, workload, done)
    return connection


async def _load(target: Target, workload: Workload, seconds: float) -> Sample:
    loop = ClosedLoop(seconds, WARM_UP)
    async with _connect(target, workload, loop.done) as send:
        return await loop.run(send, workload.outstanding)


async def _failover(target: Target, leader: int) -> float:
    acknowledged: list[tuple[float, float]] = []
    numbers = count()

    def done(started: float, succeeded: bool) -> None:
        if succeeded:
            acknowledged.append((started, time.perf_counter()))

    async def first_acknowledgement(send: Send) -> float:
        since = time.perf_counter()
        while not (times := [ended for started, ended in acknowledged if started >= since]):
            send(next(numbers))
            await asyncio.sleep(_PROBE_INTERVAL)
        return min(times) - since

    async with asyncio.timeout(_TIMEOUT), _connect(target, Workload("put", 1), done) as send:
        await first_acknowledgement(send)
        os.kill(leader, signal.SIGKILL)
        return await first_acknowledgement(send)


def main(action: str, target_json: str, *arguments: str) -> None:
    target = msgspec.json.decode(target_json, type=Target)
    result: Sample | float
    if action == "load":
        workload = msgspec.json.decode(arguments[0], type=Workload)
        result = run_async(_load(target, workload, float(arguments[1])))
    else:
        result = run_async(_failover(target, int(arguments[0])))
    print(msgspec.json.encode(result).decode(), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
