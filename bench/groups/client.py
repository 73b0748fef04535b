"""The client process of every system.

``python -m bench.groups.client load TARGET WORKLOAD`` connects, and prints a `Sample` for each line of
input, which has the seconds of a measurement and of its warm-up. The first line of output is empty.
``python -m bench.groups.client failover TARGET PID`` kills the leader and prints the seconds until
a new put is acknowledged.
"""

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
from bench.load import ClosedLoop
from mosaik.cli.node.run import run_async

__all__ = ["WARM_UP"]

#: Seconds of load before a measurement begins.
WARM_UP: Final = 0.5
#: Seconds between puts during a failover. No put waits for an earlier one, which may never return.
_PROBE_INTERVAL: Final = 0.01
_TIMEOUT: Final = 60.0


def _connect(target: Target, workload: Workload, done: Done) -> AbstractAsyncContextManager[Send]:
    connection: AbstractAsyncContextManager[Send] = import_module(target.module).connect(
        target, workload, done
    )
    return connection


async def _load(target: Target, workload: Workload) -> None:
    def done(started: float, succeeded: bool) -> None:
        loop.done(started, succeeded)

    requests = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(requests)
    await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    async with _connect(target, workload, done) as send:
        print(flush=True)
        async for line in requests:
            loop = ClosedLoop(*map(float, line.split()))
            sample = await loop.run(send, workload.outstanding)
            print(msgspec.json.encode(sample).decode(), flush=True)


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


def main(action: str, target_json: str, argument: str) -> None:
    target = msgspec.json.decode(target_json, type=Target)
    if action == "load":
        run_async(_load(target, msgspec.json.decode(argument, type=Workload)))
    else:
        print(run_async(_failover(target, int(argument))), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
