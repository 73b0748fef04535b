"""Installs the earlier commit into a temporary directory, and alternates between the two versions."""

from __future__ import annotations

import asyncio
import shutil
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import product
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from bench import many_groups
from bench.baseline import counted
from bench.commits import install, wrapper_of
from bench.groups.compare import measure, running
from bench.groups.on_mosaik import Mosaik
from bench.groups.system import Workload
from bench.groups.tables import describe
from bench.processes import NotRun, cpu_seconds, resident_mib
from bench.report import ROOT
from mosaik import GroupKey
from mosaik.testing import Cluster, Process, free_ports

__all__ = ["COMMIT", "run"]

#: A commit that handled each call of a client on its own, and left the leaders of many groups on one node.
COMMIT: Final = "4ad19bdf"
_SEQUENTIAL: Final = Workload("put", 1)
_SATURATING: Final = Workload("put", 1000)
_WORKLOADS: Final = (
    *(_SEQUENTIAL, Workload("put", 256), _SATURATING, Workload("get", 256)),
    *(Workload("write", 256), Workload("lock", 4), Workload("put", 256, 4096)),
)
_REPLAYED: Final = 300_000

_Figures = dict[str, float]


class _Version(NamedTuple):
    """What a measurement needs. ``wrapper`` is the command prefix that selects the version."""

    wrapper: Sequence[str]
    storage: str
    seconds: float
    directory: Path


async def run(storage: str, *, commit: str, runs: int, seconds: float, only_records: bool) -> str:
    """Measure both versions in turn, ``runs`` times, and return a table of the medians."""
    figures: defaultdict[str, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
    parts = [_key_value, _typed, _many_groups, _observer, _replay, _start]
    parts = [_records] * runs if only_records else [*parts * runs, _counts]
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as name:
        try:
            sources = (install(Path(name), commit), ROOT)
        except NotRun as reason:
            return f"Not run: {reason}"
        for part, side in product(parts, (0, 1)):
            with tempfile.TemporaryDirectory(dir=name) as directory:
                version = _Version(wrapper_of(sources[side]), storage, seconds, Path(directory))
                GroupKey.generate().write_file(version.directory / "group.key")
                for what, figure in (await part(version)).items():
                    figures[what][side].append(figure)
                    print(f"{(commit, 'now')[side]}: {what}: {figure:,.2f}", file=sys.stderr)
    lines = [f"| {storage} | commit {commit} | now | ratio |", "|---|--:|--:|--:|"]
    for what, sides in figures.items():
        before, now = map(median, sides)
        places = 2 if before < 20 else 0
        lines.append(f"| {what} | {before:,.{places}f} | {now:,.{places}f} | {now / before:.3g} |")
    return "\n".join(lines)


async def _key_value(version: _Version) -> _Figures:
    system = Mosaik(version.storage, wrapper=version.wrapper)
    async with running(system, 0):
        figures = {"Memory of an idle member, MiB": max(map(resident_mib, system.pids))}
        for workload in _WORKLOADS:
            sample, _, memory = await measure(system, workload, version.seconds)
            if workload == _SEQUENTIAL:
                figures[f"{describe(workload)}: p50, ms"] = sample.p50
            else:
                figures[f"{describe(workload)}, per second"] = sample.rate
            if workload == _SATURATING:
                figures["Memory of a member after those, MiB"] = memory
    return figures


async def _typed(version: _Version) -> _Figures:
    machine = "bench.groups.mosaik_client:Table"
    system = Mosaik(version.storage, machine=machine, wrapper=version.wrapper)
    figures: _Figures = {}
    async with running(system, 0):
        for workload in Workload("call", 256), Workload("call", 1000):
            result = await measure(system, workload, version.seconds)
            figures[f"{describe(workload)}, per second"] = result.sample.rate
    return figures


async def _many_groups(version: _Version) -> _Figures:
    rate = await many_groups.put_rate(version.storage, version.seconds, version.wrapper)
    return {"Puts to 100 groups, 1,000 in flight in total, per second": rate}


async def _start(version: _Version) -> _Figures:
    cluster = Cluster(version.directory, nodes=1, storage=version.storage, wrapper=version.wrapper)
    node = cluster.nodes[0]
    async with cluster:
        await cluster.wait_online()
        await node.restart()
        listening = cpu_seconds([node.process.pid])
        await cluster.wait_online()
        online = cpu_seconds([node.process.pid])
    return {
        "Restart of a node until it listens, CPU seconds": listening,
        "The same until it is online": online,
    }


async def _counts(version: _Version) -> _Figures:
    """Count what all three members do for one sequential put. Counting slows them down."""
    wrapper = [*version.wrapper, f"{counted.DIRECTORY}={version.directory}"]
    system = Mosaik(version.storage, machine=f"{counted.__name__}:key_value", wrapper=wrapper)

    def read() -> list[int]:
        counters = [counted.read(version.directory, pid) for pid in system.pids]
        return list(map(sum, zip(*counters, strict=True)))

    async with running(system, 0):
        before = read()
        puts = (await measure(system, _SEQUENTIAL, version.seconds)).sample.completed
        counts = zip(counted.COUNTERS, before, read(), strict=True)
        figures = {name: (last - first) / puts for name, first, last in counts}
    if shutil.which("strace"):
        figures["system calls"] = await _system_calls(version)
    return {f"One sequential put, all members: {name}": each for name, each in figures.items()}


async def _system_calls(version: _Version) -> float:
    system, report = Mosaik(version.storage, wrapper=version.wrapper), version.directory / "calls"
    async with running(system, 0):
        command = ["strace", "-cfqq", "-U", "calls", "-o", str(report)]
        strace = await asyncio.create_subprocess_exec(*command, *(f"-p{n}" for n in system.pids))
        try:
            puts = (await measure(system, _SEQUENTIAL, version.seconds)).sample.completed
        finally:
            strace.terminate()
            await strace.wait()
    return int(report.read_text().split()[-2]) / puts


@asynccontextmanager
async def _node(
    version: _Version, role: str, name: str, addresses: Sequence[str]
) -> AsyncGenerator[Process]:
    directory = version.directory / name
    storage = "memory" if role == "observer" else version.storage
    command = [*version.wrapper, sys.executable, "-m", "bench.baseline.node", role, str(directory)]
    process = Process([*command, storage, *addresses], log=directory.with_suffix(".log"))
    await process.start()
    try:
        yield process
    finally:
        await process.kill()


async def _observer(version: _Version) -> _Figures:
    addresses, seconds = [f"127.0.0.1:{port}" for port in free_ports(4)], version.seconds
    async with AsyncExitStack() as stack:
        nodes: list[Process] = []
        for number, address in enumerate(addresses):
            role = "voter" if number < 3 else "observer"
            node = _node(version, role, f"node-{number}", [address, *addresses[:number]])
            nodes.append(await stack.enter_async_context(node))
        await asyncio.gather(*(each.request("online", timeout=60) for each in nodes))
        rate = await nodes[3].request(
            "load", outstanding=256, seconds=seconds, timeout=seconds + 60
        )
    return {"`Group.execute` on an observer, 256 in flight, per second": rate}


async def _replay(version: _Version) -> _Figures:
    async with _node(version, "alone", "alone", ["127.0.0.1:0"]) as node:
        await node.request("online", timeout=60)
        index = await node.request("fill", count=_REPLAYED, timeout=300)
    async with _node(version, "alone", "alone", ["127.0.0.1:0"]) as node:
        rate = await node.request("replayed", index=index, timeout=300)
    return {"Entries replayed, per second": rate}


async def _records(version: _Version) -> _Figures:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    async with AsyncExitStack() as stack:

        async def start(number: int) -> Process:
            others = [each for each in addresses if each != addresses[number]]
            node = _node(version, "bank", f"node-{number}", [addresses[number], *others])
            return await stack.enter_async_context(node)

        nodes = [await start(number) for number in range(3)]
        await asyncio.gather(*(each.request("online", timeout=60) for each in nodes))
        at = [await each.request("is_leader") for each in nodes].index(True)
        leader = nodes.pop(at)
        figures = await _commands_on_records(leader, nodes)
        started = time.perf_counter()
        await leader.kill()
        await nodes[0].request("deposit", callers=1, each=1, shares=1, timeout=60)
        figures["From the leader's kill to a result, ms"] = (time.perf_counter() - started) * 1e3
        restarted = await start(at)
        await restarted.request("online", timeout=60)
        figures["Restart from the snapshot, without imports, CPU ms"] = await _cpu([restarted])
        figures["Memory after that restart, MiB"] = resident_mib(restarted.pid)
        for kind in "mutable", "frozen", "numbers":
            if kind != "mutable":
                await restarted.request("open", kind=kind, timeout=300)
            scans = [await restarted.request("scan", kind=kind, timeout=60) for _ in range(4)]
            figures[f"First scan, {kind}, CPU ms"] = scans[0] * 1e3
            figures[f"Later scans, {kind}, CPU ms"] = median(scans[1:]) * 1e3
    return figures


async def _cpu(nodes: Sequence[Process]) -> float:
    """Return the CPU milliseconds of the nodes, once all have applied as much as the first."""
    _, index = await nodes[0].request("cpu")
    times: list[float] = [(await it.request("cpu", index=index, timeout=60))[0] for it in nodes]
    return sum(times) * 1e3


async def _commands_on_records(leader: Process, followers: Sequence[Process]) -> _Figures:
    nodes = [leader, *followers]

    async def cost(targets: Sequence[Process], operation: str, **arguments: Any) -> float:
        before = await _cpu(nodes)
        await asyncio.gather(*(it.request(operation, timeout=300, **arguments) for it in targets))
        return await _cpu(nodes) - before

    await leader.request("open", kind="mutable", timeout=300)
    updates = await cost([leader], "deposit", callers=256, each=100, shares=1)
    figures = {"Update of one record, 256 in flight, CPU µs": updates * 1e3 / (256 * 100)}
    figures["Snapshot, CPU ms"] = await cost(nodes, "snapshot")
    figures["Memory of the leader, MiB"] = resident_mib(leader.pid)
    figures["Memory of a follower, MiB"] = resident_mib(followers[0].pid)
    for name, shares in ("valid", 1), ("failing", 0):
        spent = await cost([leader], "deposit", callers=1, each=5, shares=shares)
        figures[f"One {name} command at a time, CPU ms"] = spent / 5
    return figures
