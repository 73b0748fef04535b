"""Installs the earlier commit into a temporary directory, and alternates between the two versions."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from statistics import median
from typing import Final

from bench.processes import NotRun
from bench.report import ROOT
from mosaik import GroupKey
from mosaik.testing import Process, free_ports

__all__ = ["COMMIT", "run"]

#: The last commit that handled each command on its own.
COMMIT: Final = "c5c3b5e"
_OUTSTANDING: Final = (1, 256, 1000)
_REPLAYED: Final = 300_000


async def run(storage: str, *, commit: str, runs: int, seconds: float) -> str:
    """Measure both versions in turn, ``runs`` times, and return a table of the medians."""
    rates: defaultdict[str, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as name:
        try:
            versions = (_install(Path(name), commit), ROOT)
        except NotRun as reason:
            return f"Not run: {reason}"
        for number, side in ((n, each) for n in range(runs) for each in (0, 1)):
            directory = Path(name, f"run-{number}-{side}")
            directory.mkdir()
            GroupKey.generate().write_file(directory / "group.key")
            measured = await _observer(versions[side], directory, storage, seconds)
            measured["entries replayed"] = await _replay(versions[side], directory, storage)
            for what, rate in measured.items():
                rates[what][side].append(rate)
    lines = [f"| per second, {storage} | commit {commit} | now | ratio |", "|---|--:|--:|--:|"]
    for what, sides in rates.items():
        before, now = map(median, sides)
        lines.append(f"| {what} | {before:,.0f} | {now:,.0f} | {now / before:.2f} |")
    return "\n".join(lines)


def _install(directory: Path, commit: str) -> Path:
    source, target = directory / "source.tar", directory / "installed"
    git = ["git", "-C", str(ROOT), "archive", "--prefix=mosaik/", "-o", str(source), commit]
    pip = [sys.executable, "-m", "pip", "install", "--no-deps", "--no-build-isolation"]
    try:
        subprocess.run(git, check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError):
        raise NotRun(f"this needs git and a clone that has the commit {commit}") from None
    subprocess.run([*pip, "--target", str(target), str(source)], check=True, capture_output=True)
    return target


@asynccontextmanager
async def _node(
    version: Path, role: str, directory: Path, storage: str, addresses: Sequence[str]
) -> AsyncGenerator[Process]:
    command = [sys.executable, "-P", "-m", "bench.baseline.node", role, str(directory), storage]
    environ = {"PYTHONPATH": f"{version}{os.pathsep}{ROOT}"}
    process = Process([*command, *addresses], log=directory.with_suffix(".log"), environ=environ)
    await process.start()
    try:
        yield process
    finally:
        await process.kill()


async def _observer(
    version: Path, directory: Path, storage: str, seconds: float
) -> dict[str, float]:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(4)]
    async with AsyncExitStack() as stack:
        nodes: list[Process] = []
        for number, address in enumerate(addresses):
            role, store = ("voter", storage) if number < 3 else ("observer", "memory")
            dialled = [address, *addresses[:number]]
            node = _node(version, role, directory / f"node-{number}", store, dialled)
            nodes.append(await stack.enter_async_context(node))
        await asyncio.gather(*(each.request("online", timeout=60) for each in nodes))
        return {
            f"puts through an observer, {count:,} in flight": await nodes[3].request(
                "load", outstanding=count, seconds=seconds, timeout=seconds + 60
            )
            for count in _OUTSTANDING
        }


async def _replay(version: Path, directory: Path, storage: str) -> float:
    arguments = (version, "alone", directory / "alone", storage, ["127.0.0.1:0"])
    async with _node(*arguments) as node:
        await node.request("online", timeout=60)
        index = await node.request("fill", count=_REPLAYED, timeout=300)
    async with _node(*arguments) as node:
        return float(await node.request("replayed", index=index, timeout=300))
