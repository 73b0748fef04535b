"""Measures the systems in alternating turns, and reduces the turns to medians.

In its turn, a system starts with empty directories, runs every workload, is audited, and stops. So no
system's background work slows another. A turn counts only if no call failed and the audit passed.
"""

import asyncio
import json
import os
import sys
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AsyncExitStack
from itertools import chain
from math import inf
from pathlib import Path
from statistics import median
from subprocess import CalledProcessError
from time import monotonic
from typing import Final

import msgspec
from msgspec.structs import asdict, astuple

from bench.alternation import in_turns
from bench.applications.bank import PROCESSES, AuditFailed, Books, Workload, audit
from bench.applications.systems import SYSTEMS, Deployment, System
from bench.commits import wrapper_of
from bench.processes import NotRun, children_of, cpu_seconds_with_children, is_running
from bench.report import ROOT
from mosaik import MosaikError
from mosaik.testing import Process

#: The load begins earlier than a measurement by this share of its length.
_WARM_UP: Final = 0.2
#: Seconds for a process to start, or to finish its last calls.
_TIMEOUT: Final = 60.0


class Figures(msgspec.Struct, frozen=True):
    """One system on one workload. If no call completed, the times are infinite.

    Attributes:
        rate: The calls per second of all processes.
        slowest_rate: Those of the process that made the fewest.
        p50_ms: The median latency.
        p99_ms: Its 99th percentile.
        cpu_us: The CPU time of the applications and the servers per call, in microseconds.
    """

    rate: float
    slowest_rate: float
    p50_ms: float
    p99_ms: float
    cpu_us: float


class Row(msgspec.Struct, frozen=True):
    """A workload, and by system the figures of each turn and their medians. A system may lack a row."""

    workload: Workload
    turns: dict[str, list[Figures]]
    medians: dict[str, Figures]


class Results(msgspec.Struct, frozen=True):
    """The rows, and by system its description, why it did not run, or the errors of failed turns."""

    rows: list[Row] = []
    descriptions: dict[str, str] = {}
    not_run: dict[str, str] = {}
    failures: dict[str, list[str]] = {}


async def run(
    names: Sequence[str], workloads: Sequence[Workload], *, turns: int, seconds: float
) -> Results:
    """Give each of these `SYSTEMS` some turns, in which each workload is measured for ``seconds``."""
    results = Results()
    measured: defaultdict[Workload, dict[str, list[Figures]]] = defaultdict(dict)
    for turn, name in in_turns(names, turns):
        _show(f"turn {turn}/{turns}, {name}, calls/s:", end="")
        system = SYSTEMS[name]
        own = [it for it in workloads if system.has_synchronous_client or not it.is_synchronous]
        try:
            description, figures = await _take_turn(system, own, turn, seconds)
        except NotRun as reason:
            _show(f" not run: {reason}")
            results.not_run[name] = str(reason)
        except (AuditFailed, MosaikError, OSError, CalledProcessError) as error:
            message = str(error).strip() or repr(error)
            _show(f" failed: {message}")
            results.failures.setdefault(name, []).append(message.splitlines()[-1])
        else:
            _show(" (audit passed)")
            results.descriptions[name] = description
            for workload, each in zip(own, figures, strict=True):
                measured[workload].setdefault(name, []).append(each)
    for workload, by_system in measured.items():
        medians = {name: _medians(by_system[name]) for name in names if name in by_system}
        results.rows.append(Row(workload, by_system, medians))
    return results


def _show(progress: str, end: str = "\n") -> None:
    print(progress, end=end, file=sys.stderr, flush=True)


def _medians(turns: Sequence[Figures]) -> Figures:
    columns = zip(*map(astuple, turns), strict=True)
    return Figures(*(median(column) for column in columns))


async def _take_turn(
    system: System, workloads: Sequence[Workload], turn: int, seconds: float
) -> tuple[str, list[Figures]]:
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mosaik-bench-")))
        deployment = await system.deploy(stack, directory)
        applications = await _start_applications(stack, directory, system, deployment)
        await applications[0].request("open_accounts", timeout=_TIMEOUT)
        os.sync()  # No commit should wait for what the setup wrote.
        figures: list[Figures] = []
        for workload in workloads:
            if workload.is_synchronous:
                await asyncio.gather(
                    *(it.request("connect_synchronously", timeout=_TIMEOUT) for it in applications)
                )
            figures.append(await _measure(applications, deployment.pids, workload, turn, seconds))
            _show(f" {figures[-1].rate:.0f}", end="")
        audit([msgspec.convert(await each.request("books"), Books) for each in applications])
    return deployment.description, figures


async def _start_applications(
    stack: AsyncExitStack, directory: Path, system: System, deployment: Deployment
) -> list[Process]:
    command = [sys.executable, "-m", "bench.applications.application"]
    module = f"bench.applications.{system.module}"
    options = json.dumps(deployment.options)
    applications = [
        Process(
            [
                *wrapper_of(ROOT),
                *deployment.prefixes[number],
                *command,
                module,
                str(number),
                options,
            ],
            log=directory / f"{number}.log",
            environ={"MOSAIK_ASSUME_DISK": "1"},  # The benchmark may run in a container.
        )
        for number in range(PROCESSES)
    ]
    for each in applications:
        await each.start()
        stack.push_async_callback(_kill, each)
    await asyncio.gather(*(each.wait_for_event("ready", timeout=_TIMEOUT) for each in applications))
    return applications


async def _kill(application: Process) -> None:
    """Kill a process, and wait for its children, which may still write to the turn's directory."""
    children = children_of(application.pid)
    await application.kill()
    while any(map(is_running, children)):
        await asyncio.sleep(0.01)


async def _measure(
    applications: Sequence[Process],
    servers: Sequence[int],
    workload: Workload,
    turn: int,
    seconds: float,
) -> Figures:
    pids = [*servers, *(each.pid for each in applications)]
    begin = monotonic() + _WARM_UP * seconds
    end = begin + seconds

    async def cpu_at(moment: float) -> float:
        await asyncio.sleep(moment - monotonic())
        return cpu_seconds_with_children(pids)

    async def load(application: Process) -> list[float]:
        fields = {"begin": begin, "end": end, "turn": turn, **asdict(workload)}
        return list(await application.request("load", timeout=2 * seconds + _TIMEOUT, **fields))

    loads = asyncio.gather(*map(load, applications))
    by_process, cpu_before, cpu_after = await asyncio.gather(loads, cpu_at(begin), cpu_at(end))
    latencies = sorted(chain.from_iterable(by_process))
    calls = len(latencies)
    if not calls:
        return Figures(0, 0, inf, inf, inf)
    return Figures(
        rate=calls / seconds,
        slowest_rate=min(len(each) for each in by_process) / seconds,
        p50_ms=1000 * median(latencies),
        p99_ms=1000 * latencies[int(0.99 * calls)],
        cpu_us=1e6 * (cpu_after - cpu_before) / calls,
    )
