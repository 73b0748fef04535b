"""Measures the systems in turn, and formats the results.

Each run starts its system anew, because an idle queue that polls would take CPU time from the others.
"""

import asyncio
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from bench.alternation import in_turns
from bench.processes import NotRun, cpu_seconds
from bench.report import table
from bench.tasks import computing, on_dbos, on_mosaik, waiting
from bench.tasks.machine import KINDS
from bench.tasks.starts import listening
from bench.tasks.system import TaskSystem

_CALLERS: Final = 64
_SINGLE_TASKS: Final = 15
_KILLS: Final = 7
# All times are in seconds.
_WARM_UP: Final = 0.5
_TIMEOUT: Final = 300.0
_DEFAULT_POLL: Final = 1.0
_FAST_POLL: Final = 0.02


class _Row(NamedTuple):
    """A system. The pauses between single tasks cover its polling ``period`` evenly."""

    running: Callable[[Path], AbstractAsyncContextManager[TaskSystem]]
    period: float = _FAST_POLL


class _Result(NamedTuple):
    """Tasks per second, and seconds per task."""

    rate: float
    cpu: float
    worker_cpu: float
    since_acknowledgement: float
    since_call: float


async def _start_one(system: TaskSystem) -> tuple[float, float]:
    """Enqueue a task, and return the seconds from the acknowledgement and from the call to its start."""
    with listening() as (port, started):
        called, acknowledged = await system.enqueue(port)
        start = await started()
    return start - acknowledged, start - called


async def _complete_load(system: TaskSystem, seconds: float) -> int:
    """Enqueue for some time, wait until the backlog is done too, and return the number of tasks."""
    count = await system.load(_CALLERS, time.monotonic() + seconds)
    # Polling costs CPU time, so it begins only when the last task has started.
    await _start_one(system)
    async with asyncio.timeout(_TIMEOUT):
        while not await system.is_idle():
            await asyncio.sleep(0.02)
    return count + 1


async def _measure(system: TaskSystem, period: float, seconds: float) -> _Result:
    await _complete_load(system, _WARM_UP)
    delays: list[tuple[float, float]] = []
    for number in range(_SINGLE_TASKS):
        await asyncio.sleep(_FAST_POLL + period * number / _SINGLE_TASKS)
        delays.append(await _start_one(system))

    before = {pid: cpu_seconds([pid]) for pid in await system.pids()}
    began = time.monotonic()
    count = await _complete_load(system, seconds)
    rate = count / (time.monotonic() - began)
    cpu = {pid: (cpu_seconds([pid]) - before.get(pid, 0)) / count for pid in await system.pids()}
    medians = (median(each) for each in zip(*delays, strict=True))
    return _Result(rate, sum(cpu.values()), cpu[system.worker.pid], *medians)


def _table(results: Mapping[str, Sequence[_Result]]) -> str:
    medians = {
        name: _Result(*(median(each) for each in zip(*runs, strict=True)))
        for name, runs in results.items()
    }
    rival = max((it.rate for name, it in medians.items() if name.startswith("DBOS")), default=0.0)
    lines = [
        [
            "System",
            "Tasks/s",
            "Ratio to the faster DBOS",
            "CPU per task (ms)",
            "Of that, leader or worker",
            "Commit to start (ms)",
            "Call to start (ms)",
        ]
    ]
    for name, it in medians.items():
        ratio = f"{it.rate / rival:.1f}" if rival else "not run"
        cpu = f"{it.cpu * 1000:.2f}", f"{it.worker_cpu * 1000:.2f}"
        delays = f"{it.since_acknowledgement * 1000:.1f}", f"{it.since_call * 1000:.1f}"
        lines.append([name, f"{it.rate:,.0f}", ratio, *cpu, *delays])
    return table(lines, labels=1)


async def run(
    storage: str, *, postgres: str | None, dbos_python: str, runs: int, seconds: float
) -> str:
    """Return the tables. The callers enqueue for ``seconds`` in each run."""
    mosaik = partial(on_mosaik.running, storage=storage)
    dbos = partial(on_dbos.running, python=dbos_python, server=postgres)
    rows = {
        **{f"mosaik on {storage}, {kind}": _Row(partial(mosaik, kind=kind)) for kind in KINDS},
        f"DBOS, polling every {_FAST_POLL:g} s": _Row(
            partial(dbos, options={"polling_interval_sec": _FAST_POLL})
        ),
        "DBOS, default queue": _Row(partial(dbos, options={}), _DEFAULT_POLL),
    }
    results: dict[str, list[_Result]] = {}
    notes: set[str] = set()
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as directory:
        for _, (name, row) in in_turns([*rows.items()], runs):
            try:
                async with row.running(Path(tempfile.mkdtemp(dir=directory))) as system:
                    results.setdefault(name, []).append(await _measure(system, row.period, seconds))
            except NotRun as reason:
                notes.add(f"DBOS was not run: {reason}.")
        delays = await on_mosaik.reruns(Path(directory), storage, _KILLS)
        writes = await computing.run(Path(tempfile.mkdtemp(dir=directory)), storage)
    reruns = [
        ["Leaders killed", "Kill to rerun: median (ms)", "Longest (ms)"],
        [str(len(delays)), f"{median(delays) * 1000:,.0f}", f"{max(delays) * 1000:,.0f}"],
    ]
    kills = table(reruns, labels=0)
    return "\n\n".join([_table(results), *sorted(notes), kills, await waiting.run(seconds), writes])
