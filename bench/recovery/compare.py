"""Measures each way to recover on mosaik and on etcd, in alternating turns."""

import os
import sys
import tempfile
import time
import zlib
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from typing import Final, NamedTuple

from bench.alternation import in_turns
from bench.groups.compare import running, settle
from bench.processes import NotRun, cpu_seconds
from bench.recovery.on_etcd import RecoverableEtcd
from bench.recovery.on_mosaik import RecoverableMosaik
from bench.recovery.system import Recoverable
from bench.report import table

__all__ = ["run"]

_BATCH: Final = 100
_VALUE_SIZE: Final = 112


class _Cost(NamedTuple):
    """The elapsed time and the CPU time, in seconds."""

    elapsed: float
    cpu: float


async def run(storage: str, *, keys: int, runs: int) -> str:
    """Fill both systems with this many keys, measure ``runs`` turns, and return a table."""
    random = Random(0)
    batches = [
        {f"key-{n:012}": random.randbytes(_VALUE_SIZE) for n in range(keys)[at : at + _BATCH]}
        for at in range(0, keys, _BATCH)
    ]
    backups: dict[Recoverable, Path] = {}
    notes: list[str] = []
    async with AsyncExitStack() as stack:
        for system in (RecoverableMosaik(storage), RecoverableEtcd()):
            try:
                await stack.enter_async_context(running(system, 0.0))
            except NotRun as reason:
                notes.append(f"{system.name}: not run: {reason}.")
            else:
                backups[system] = await system.fill(batches)
        costs = {(title, each): list[_Cost]() for title in _STEPS for each in backups}
        for _, each in in_turns([*backups], runs):
            for title, step in _STEPS.items():
                cost = await step(each, backups[each])
                costs[title, each].append(cost)
                print(f"{each.name}, {title}: {cost.elapsed:.2f} s", file=sys.stderr)
                await settle(each)
        sizes = [f"{sum(map(len, _contents(it))) / 1e6:,.1f} MB" for it in backups.values()]
    lines = [["step", "system", "seconds (range)", "CPU seconds"]]
    for (title, each), measured in costs.items():
        elapsed, cpu = zip(*measured, strict=True)
        spread = f"{median(elapsed):.2f} ({min(elapsed):.2f}-{max(elapsed):.2f})"
        lines.append([title, each.name, spread, f"{median(cpu):.2f}"])
    method = f"{keys:,} keys, medians of {runs} turns. Size of the backups: {' and '.join(sizes)}."
    return "\n\n".join([method, table(lines, labels=2), *notes])


def _clocks(pids: list[int]) -> _Cost:
    """Read the time, and the CPU time of these processes and of all commands that have ended."""
    times = os.times()
    ended = times.children_user + times.children_system
    return _Cost(time.perf_counter(), cpu_seconds(pids) + ended)


def _since(before: _Cost, pids: list[int]) -> _Cost:
    now = _clocks(pids)
    return _Cost(now.elapsed - before.elapsed, now.cpu - before.cpu)


def _contents(backup: Path) -> Iterator[bytes]:
    for each in filter(Path.is_file, backup.rglob("*")):
        with suppress(FileNotFoundError):  # The group deletes what its backup no longer needs.
            yield each.read_bytes()


async def _read_once(_: Recoverable, backup: Path) -> _Cost:
    started, cpu = time.perf_counter(), time.thread_time()
    for content in _contents(backup):
        zlib.crc32(content)
    return _Cost(time.perf_counter() - started, time.thread_time() - cpu)


async def _restore(system: Recoverable, _: Path) -> _Cost:
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as directory:
        before = _clocks([])
        async with system.restored(Path(directory)) as pid:
            return _since(before, [pid])


async def _restart(system: Recoverable, _: Path, *, as_new: bool = False) -> _Cost:
    follower = (await system.leader() + 1) % len(system.pids)
    await system.kill(follower)
    if as_new:
        await system.replace(follower)
    before = _clocks([pid for at, pid in enumerate(system.pids) if at != follower])
    await system.start_again(follower)
    return _since(before, system.pids)


_STEPS: Final[dict[str, Callable[[Recoverable, Path], Awaitable[_Cost]]]] = {
    "Read the backup once": _read_once,
    "Restore and start": _restore,
    "Restart": _restart,
    "New member": partial(_restart, as_new=True),
}
