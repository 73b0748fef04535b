"""Installs the earlier commit into a temporary directory, and alternates between the two versions."""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from bench.alternation import in_turns
from bench.commits import install, wrapper_of
from bench.processes import NotRun, resident_mib
from bench.report import ROOT, table
from mosaik import GroupKey
from mosaik.testing import Process, free_ports

__all__ = ["COMMIT", "run"]

#: Release 0.11.0.
COMMIT: Final = "1ccbbf4a"

_Figures = dict[str, float]


class _Version(NamedTuple):
    """What a measurement needs. ``wrapper`` is the command prefix that selects the version."""

    wrapper: Sequence[str]
    storage: str
    directory: Path


async def run(storage: str, *, commit: str, runs: int) -> str:
    """Measure both versions in turn, ``runs`` times, and return a table of the medians."""
    figures: defaultdict[str, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as name:
        try:
            sources = (install(Path(name), commit), ROOT)
        except NotRun as reason:
            return f"Not run: {reason}"
        for _, side in in_turns((0, 1), runs):
            with tempfile.TemporaryDirectory(dir=name) as directory:
                version = _Version(wrapper_of(sources[side]), storage, Path(directory))
                GroupKey.generate().write_file(version.directory / "group.key")
                for what, figure in (await _records(version)).items():
                    figures[what][side].append(figure)
                    print(f"{(commit, 'now')[side]}: {what}: {figure:,.2f}", file=sys.stderr)
    lines = [[storage, f"commit {commit}", "now", "ratio"]]
    for what, sides in figures.items():
        before, now = map(median, sides)
        places = 2 if before < 20 else 0
        lines.append([what, f"{before:,.{places}f}", f"{now:,.{places}f}", f"{now / before:.3g}"])
    return table(lines, labels=1)


@asynccontextmanager
async def _node(version: _Version, name: str, addresses: Sequence[str]) -> AsyncGenerator[Process]:
    directory = version.directory / name
    command = [*version.wrapper, sys.executable, "-m", "bench.baseline.node", str(directory)]
    process = Process([*command, version.storage, *addresses], log=directory.with_suffix(".log"))
    await process.start()
    try:
        yield process
    finally:
        await process.kill()


async def _records(version: _Version) -> _Figures:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    async with AsyncExitStack() as stack:

        async def start(number: int) -> Process:
            others = [each for each in addresses if each != addresses[number]]
            node = _node(version, f"node-{number}", [addresses[number], *others])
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
