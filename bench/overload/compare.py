"""Floods three members beside bystanders, on this tree and optionally on an earlier commit.

A row is named ``FLOOD/PLACE/MACHINE``, and has new processes. ``bench/RESULTS.md`` explains the method.
"""

import asyncio
import sys
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from statistics import median
from time import monotonic
from typing import Any, Final, NamedTuple

from bench.commits import install, wrapper_of
from bench.overload.machines import SLEEPS
from bench.overload.producers import NUMBERS_PER_SOURCE
from bench.overload.worker import PATIENCE, Sample
from bench.processes import NotRun
from bench.report import ROOT, Report, table, table_rows
from mosaik.errors import MosaikError
from mosaik.testing import Process, free_ports

__all__ = ["ROWS", "AuditFailed", "audit", "run"]

ROWS: Final = (
    "paced-feed/follower/slow",
    "unawaited/leader/machine",
    "unawaited/follower/fast",
    "unawaited/leader/key-value",
    "callers/leader/slow",
    "callers/follower/machine",
    "callers/both/machine",
    "uploads/follower/fast",
    "open-loop/follower/slow",
    "open-loop/leader/machine",
    "clients/leader/machine",
    "client-open-loop/leader/slow",
)
#: The clients that flood, by the name of the flood. One more is a bystander.
_CLIENTS: Final = {"clients": 50, "client-open-loop": 1}
_BYSTANDERS: Final = (
    "write here",
    "write there",
    "query here",
    "query there",
    "client",
    "timer",
    "lock here",
    "lock there",
)
#: The seconds between two calls of a bystander. A group that answers within them has recovered.
_INTERVAL: Final = 0.25
#: The seconds after which a request to a process fails the row, besides the duration of the flood.
_TIMEOUT: Final = 60.0


class AuditFailed(Exception):
    """A member has lost, repeated or reordered a command."""


class _Result(NamedTuple):
    """One row on one version. ``recovery`` is in seconds, or None if it took longer than `PATIENCE`."""

    capacity: float
    rates: Sequence[float]
    recovery: float | None
    bystanders: Mapping[str, Sequence[Sample]]


async def run(storage: str, rows: Sequence[str], *, seconds: float, commit: str | None) -> Report:
    """Measure each row once on each version. The report has failed if a row has, as by its audit."""
    results, failures = dict[tuple[str, str], _Result](), list[str]()
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as name:
        try:
            earlier = {commit: install(Path(name), commit)} if commit else {}
        except NotRun as reason:
            return Report.of_tables(f"Not run: {reason}")
        for row in rows:
            for version, source in {**earlier, "now": ROOT}.items():
                try:
                    results[row, version] = await _measure(row, source, storage, seconds)
                except (AuditFailed, MosaikError, TimeoutError) as error:
                    cause = f"{type(error).__name__}: {error}".splitlines()[0]
                    failures.append(f"- `{row}`, {version}: {cause:.300}")
    work = "sleep" if SLEEPS else "compute"
    method = f"One flood of {seconds:g} s for each row, on `{storage}`. Slow commands {work}."
    ending = "\n".join(["Failed:\n", *failures]) if failures else "Every audit has passed."
    floods, bystanders = _tables(results)
    data = table_rows(floods) + table_rows(bystanders)
    return Report(f"{method}\n\n{floods}\n\n{ending}", data, bool(failures), bystanders)


def audit(acknowledged: Iterable[int], journal: Sequence[int]) -> None:
    """Require that a member has applied what was acknowledged, nothing twice, and each source in order."""
    latest: dict[int, int] = {}
    for number in journal:
        source = number // NUMBERS_PER_SOURCE
        if number <= latest.get(source, -1):
            raise AuditFailed(f"command {number} is repeated or out of order")
        latest[source] = number
    if lost := set(acknowledged).difference(journal):
        raise AuditFailed(f"{len(lost)} acknowledged commands are lost")


async def _measure(row: str, source: Path, storage: str, seconds: float) -> _Result:
    flood, place, machine = row.split("/")
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mosaik-bench-")))
        command = [*wrapper_of(source), sys.executable, "-m", "bench.overload.worker", machine]
        processes = [
            Process([*command, each], log=directory / f"{each}.log", inherit_settings=False)
            for each in "0123"
        ]
        for process in processes:
            await process.start()
            stack.push_async_callback(process.kill)
        *members, clients = processes
        leader, address = await _form_group(members, directory, storage)
        follower, there = (each for each in members if each is not leader)
        here = leader if place == "leader" else follower
        await clients.request("connect", address=address, clients=1 + _CLIENTS.get(flood, 0))
        baseline = "upload-capacity" if flood == "uploads" else "capacity"
        capacity: float = await here.request("flood", name=baseline, seconds=seconds / 3)
        if not capacity:
            raise TimeoutError("no command was acknowledged before the flood")

        bystanders = _bystanders(flood, machine, here, there, clients)
        if machine == "key-value":
            await _ask([here, there], "lock")
        samples = asyncio.gather(*(_watch(*each, seconds) for each in bystanders.values()))
        flooders = [clients] if flood in _CLIENTS else [leader, here] if place == "both" else [here]
        rates = await _ask(flooders, "flood", name=flood, seconds=seconds, capacity=capacity)
        recovery = await _recovery([here, there])
        result = _Result(
            capacity, rates, recovery, dict(zip(bystanders, await samples, strict=True))
        )

        numbers, indices = zip(*await _ask(processes, "acknowledged"), strict=True)
        for journal in await _ask(members, "journal", index=max(indices)):
            audit((number for each in numbers for number in each), journal)
        return result


async def _ask(processes: Iterable[Process], op: str, **fields: Any) -> list[Any]:
    timeout = _TIMEOUT + fields.get("seconds", 0)
    return await asyncio.gather(
        *(each.request(op, timeout=timeout, **fields) for each in processes)
    )


async def _form_group(members: list[Process], directory: Path, storage: str) -> tuple[Process, str]:
    """Return the leader and its address."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(len(members))]
    joins = (
        _ask(
            [each], "join", directory=str(directory / str(at)), storage=storage, addresses=addresses
        )
        for at, each in enumerate(members)
    )
    await asyncio.gather(*joins)
    async with asyncio.timeout(_TIMEOUT):
        while sum(leads := await _ask(members, "is_leader")) != 1:
            await asyncio.sleep(0.1)
    return members[leads.index(True)], addresses[leads.index(True)]


def _bystanders(
    flood: str, machine: str, here: Process, there: Process, clients: Process
) -> dict[str, tuple[Process, str]]:
    """Return the process and the kind of call of each bystander of a row."""
    bystanders = {
        "write here": (here, "write"),
        "write there": (there, "write"),
        "query here": (here, "query"),
        "query there": (there, "query"),
        "client": (clients, "write"),
    }
    if flood == "paced-feed":  # The feeds behind an `execute` would wait until they are applied.
        del bystanders["write here"]
    if machine == "machine":
        bystanders["timer"] = there, "timer"
    if machine == "key-value":
        bystanders |= {"lock here": (here, "lock"), "lock there": (there, "lock")}
    return bystanders


async def _watch(process: Process, kind: str, seconds: float) -> list[Sample]:
    """Start a bystander's calls at regular intervals, whether or not the earlier ones have ended."""
    if kind == "lock":
        renewals: list[Sample] = (await _ask([process], "renewals", seconds=seconds))[0]
        return renewals
    calls: list[asyncio.Task[Sample]] = []
    for _ in range(int(seconds / _INTERVAL)):
        await asyncio.sleep(_INTERVAL)
        calls.append(asyncio.create_task(process.request("probe", timeout=_TIMEOUT, name=kind)))
    return await asyncio.gather(*calls)


async def _recovery(members: Sequence[Process]) -> float | None:
    """Return the seconds until these members answer a write and a query quickly again."""
    began = monotonic()
    while (started := monotonic()) < began + PATIENCE:
        probes = [_ask(members, "probe", name=each) for each in ("write", "query")]
        with suppress(TimeoutError):
            async with asyncio.timeout(_INTERVAL):
                writes, queries = await asyncio.gather(*probes)
                if all(has_succeeded for _, has_succeeded in writes + queries):
                    return started - began
        await asyncio.sleep(started + _INTERVAL - monotonic())
    return None


def _tables(results: Mapping[tuple[str, str], _Result]) -> list[str]:
    floods = [
        [
            "flood",
            "version",
            "capacity, commands/s",
            "goodput",
            "bystanders' failures",
            "recovery, s",
        ]
    ]
    bystanders = [["bystanders' median / worst ms", "version", *_BYSTANDERS]]
    for labels, result in results.items():
        goodput = " + ".join(f"{each / result.capacity:.0%}" for each in result.rates)
        samples = [sample for each in result.bystanders.values() for sample in each]
        failed = f"{_failures(samples)} of {len(samples)}"
        recovery = f"over {PATIENCE:g}" if result.recovery is None else f"{result.recovery:.1f}"
        floods.append([*labels, f"{result.capacity:,.0f}", goodput, failed, recovery])
        cells = (_latency(result.bystanders.get(each, ())) for each in _BYSTANDERS)
        bystanders.append([*labels, *cells])
    return [table(floods, labels=2), table(bystanders, labels=2)]


def _failures(samples: Sequence[Sample]) -> int:
    return sum(not has_succeeded for _, has_succeeded in samples)


def _latency(samples: Sequence[Sample]) -> str:
    if not samples:
        return ""
    times = [1000 * seconds for seconds, _ in samples]
    failed = f", **{count} failed**" if (count := _failures(samples)) else ""
    return f"{median(times):,.0f} / {max(times):,.0f}{failed}"
