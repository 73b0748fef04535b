"""One step of the measurement, in a process of its own. It prints its figures as JSON.

    python -m bench.keys.member STEP DIRECTORY STORAGE KEYS

This runs on earlier commits too, so it uses only the public API.
"""

import asyncio
import gc
import json
import os
import random
import sys
import time
import tracemalloc
from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final
from uuid import NAMESPACE_OID, uuid5

from bench.keys.meter import Entry, Meter
from bench.stalls.loopwatch import LoopWatch, worst
from mosaik import ConsensusConfig, Group, GroupKey, Network
from mosaik.errors import ResultUnavailable

IN_FLIGHT: Final = 50
#: The number of repeats, and of writes that are timed one at a time.
_SAMPLES: Final = 1000
_TIMEOUT: Final = 600.0
#: The highest limit that 0.12 accepts. Its default is too low for a million keys.
_OLD_MAX_KEYS: Final = 10**7

_Group = Group[Any, Any, Any]


@asynccontextmanager
async def _member(directory: Path, storage: str) -> AsyncGenerator[_Group]:
    """Start the member, and yield it once it has applied a new key."""
    limit = max(ConsensusConfig().max_idempotency_keys, _OLD_MAX_KEYS)
    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0, max_idempotency_keys=limit)
    async with Network("keys", data_dir=directory) as network:
        builder = network.groups().with_key(GroupKey.from_secret(bytes(range(32))))
        meter = builder.with_consensus_config(config).with_state_machine(Meter())
        async with meter.with_log_storage(storage).join() as group:
            await group.when().online()
            await _record(group, -time.time_ns())
            yield group


async def _record(group: _Group, number: int) -> Entry:
    key = str(uuid5(NAMESPACE_OID, str(number)))
    applied = await group.execute(Meter.record(key), idempotency_key=key, timeout=_TIMEOUT)
    assert applied.result.event_id == key
    return applied.result


async def _write(group: _Group, numbers: Iterable[int], callers: int) -> float:
    """Use a new key for each number, and return the CPU seconds."""
    remaining, started = iter(numbers), time.process_time()

    async def call() -> None:
        for number in remaining:
            await _record(group, number)

    await asyncio.gather(*(call() for _ in range(callers)))
    return time.process_time() - started


async def _fill(directory: Path, storage: str, keys: int) -> None:
    async with _member(directory, storage) as group:
        watch = LoopWatch()
        together = await _write(group, range(keys), IN_FLIGHT)
        watch.close()
        alone = await _write(group, range(keys, keys + _SAMPLES), 1)
        _report(
            pause=worst(watch.stalls()).seconds, together=together / keys, alone=alone / _SAMPLES
        )
        os._exit(0)  # The next step starts as it would after a kill.


async def _restart(directory: Path, storage: str, keys: int) -> None:
    started = time.process_time()
    async with _member(directory, storage) as group:
        restart, answered = time.process_time() - started, 0
        for number in random.Random(0).choices(range(keys), k=_SAMPLES):
            with suppress(ResultUnavailable):
                # A command that ran again would have a higher number than any of the first ones.
                answered += (await _record(group, number)).number <= keys + 1
        watch = LoopWatch()
        await group.snapshot()
        watch.close()
        _report(restart=restart, answered=answered / _SAMPLES, pause=worst(watch.stalls()).seconds)


async def _start(directory: Path, storage: str, _: int) -> None:
    started = time.process_time()
    async with _member(directory, storage):
        _report(restart=time.process_time() - started)


async def _heap(directory: Path, storage: str, _: int) -> None:
    tracemalloc.start()
    async with _member(directory, storage):
        gc.collect()
        _report(heap=tracemalloc.get_traced_memory()[0])


def _report(**figures: float) -> None:
    print(json.dumps(figures), flush=True)


if __name__ == "__main__":
    step = {"fill": _fill, "restart": _restart, "start": _start, "heap": _heap}[sys.argv[1]]
    asyncio.run(step(Path(sys.argv[2]), sys.argv[3], int(sys.argv[4])))
