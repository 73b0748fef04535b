"""Measures the systems in alternating runs, and reduces the runs to medians."""

import asyncio
import sys
import tempfile
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

import msgspec

from bench.alternation import in_turns
from bench.groups.client import WARM_UP
from bench.groups.relay import routes
from bench.groups.system import System, Target, Workload
from bench.load import Sample
from bench.processes import ClientFailed, NotRun, cpu_seconds, open_client, resident_mib, run_client

__all__ = [
    "Comparison",
    "Failure",
    "Measurement",
    "Result",
    "client_of",
    "compare",
    "measure",
    "running",
    "settle",
    "summarize",
]

_CLIENT = "bench.groups.client"
_SETTLE_INTERVAL = 0.05
_SETTLE_POLLS = 40


class Result(msgspec.Struct, frozen=True):
    """The medians of one system's runs of one workload.

    Attributes:
        system: The system's name.
        workload: The workload.
        rate: Operations per second.
        rates: The rate of each run.
        p50_ms: The median latency.
        p99_ms: Its 99th percentile.
        members_cpu_us: The CPU time of all three members per operation, in microseconds.
        client_cpu_us: That of the client.
        resident_mib: The resident memory of the largest member after the workload.
        failed: The number of failed operations in all runs.
    """

    system: str
    workload: Workload
    rate: float
    rates: list[float]
    p50_ms: float
    p99_ms: float
    members_cpu_us: float
    client_cpu_us: float
    resident_mib: float
    failed: int


class Failure(msgspec.Struct, frozen=True):
    """A measurement that ended with an error. A workload of None stands for the failover."""

    system: str
    workload: Workload | None
    error: str


class Comparison(msgspec.Struct, frozen=True):
    """The results, and by system the seconds of each failover or the reason why it did not run."""

    results: list[Result]
    failovers: dict[str, list[float]]
    not_run: dict[str, str]
    failures: list[Failure] = []


class Measurement(NamedTuple):
    """One run of one workload: the client's sample, and what the members consumed."""

    sample: Sample
    members_cpu: float
    resident_mib: float


async def compare(
    systems: Sequence[System],
    workloads: Sequence[Workload],
    *,
    runs: int,
    seconds: float,
    delay: float = 0.0,
    kill: bool = True,
) -> Comparison:
    """Start each system in turn, run the workloads in order and kill its leader, ``runs`` times.

    A measurement that fails is left out of the medians, and listed in `Comparison.failures`.

    Args:
        systems: The systems.
        workloads: The workloads. Gets must follow puts that have written all keys.
        runs: The number of runs.
        seconds: The duration of each measurement.
        delay: The one-way delay of every connection, in seconds.
        kill: Whether each run ends with a failover.
    """
    measured: defaultdict[tuple[Workload, str], list[Measurement]] = defaultdict(list)
    comparison = Comparison([], {}, {})

    async def run_step(system: System, workload: Workload | None) -> str:
        if workload is None:
            failover = await _failover(system)
            comparison.failovers.setdefault(system.name, []).append(failover)
            return f"failover: {failover:.2f} s"
        result = await measure(system, workload, seconds)
        measured[workload, system.name].append(result)
        return f"{workload}: {result.sample.rate:,.0f}/s"

    for number, system in in_turns(systems, runs):
        steps: list[Workload | None] = [*workloads, None] if kill else [*workloads]
        while steps and system.name not in comparison.not_run:
            try:
                async with running(system, delay):
                    while steps:
                        line = f"{system.name}, {await run_step(system, steps[0])}"
                        print(f"run {number}/{runs}: {line}", file=sys.stderr, flush=True)
                        del steps[0]
            except NotRun as reason:
                comparison.not_run[system.name] = str(reason)
            except ClientFailed as error:
                print(f"run {number}/{runs}: {system.name}: {error}", file=sys.stderr, flush=True)
                comparison.failures.append(Failure(system.name, steps.pop(0), error.summary))
                # New members take the remaining steps. They have no keys to read.
                for read in [each for each in steps if each and each.operation == "get"]:
                    comparison.failures.append(Failure(system.name, read, "skipped"))
                    steps.remove(read)
    for workload, name in sorted(measured, key=lambda key: workloads.index(key[0])):
        comparison.results.append(summarize(name, workload, measured[workload, name]))
    return comparison


@asynccontextmanager
async def running(system: System, delay: float) -> AsyncGenerator[None]:
    """Run a system in a temporary directory for the block."""
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as directory:
        async with routes(Path(directory), delay) as addresses:
            try:
                await system.start(Path(directory, "data"), addresses)
                yield
            finally:
                await system.stop()


async def measure(system: System, workload: Workload, seconds: float) -> Measurement:
    """Run a workload from a new client process that is connected to the leader."""
    async with client_of(system, workload) as take_turn:
        return await take_turn(seconds, WARM_UP)


@asynccontextmanager
async def client_of(
    system: System, workload: Workload
) -> AsyncGenerator[Callable[[float, float], Awaitable[Measurement]]]:
    """Start a client of the leader. Yield a function that measures for some seconds after a warm-up."""
    is_connected = False

    async def take_turn(seconds: float, warm_up: float) -> Measurement:
        nonlocal is_connected
        if not is_connected:  # Waiting only now lets several clients start at once.
            await exchange("")
            is_connected = True
        before = cpu_seconds(system.pids)
        sample = msgspec.json.decode(await exchange(f"{seconds} {warm_up}\n"), type=Sample)
        await settle(system)
        cpu = cpu_seconds(system.pids) - before
        return Measurement(sample, cpu, max(map(resident_mib, system.pids)))

    target = system.target([system.addresses[await system.leader()]])
    arguments = "load", _json(target), _json(workload)
    async with open_client(_CLIENT, *arguments, wrapper=target.wrapper) as exchange:
        yield take_turn


async def settle(system: System) -> None:
    """Wait for work that outlasts the load, such as a snapshot, so that the right system pays for it."""
    for _ in range(_SETTLE_POLLS):
        before = cpu_seconds(system.pids)
        await asyncio.sleep(_SETTLE_INTERVAL)
        if cpu_seconds(system.pids) - before < _SETTLE_INTERVAL / 4:
            return


async def _failover(system: System) -> float:
    leader = await system.leader()
    followers = [each for number, each in enumerate(system.addresses) if number != leader]
    target = _json(system.target(followers))
    return await run_client(float, _CLIENT, "failover", target, str(system.pids[leader]))


def _json(value: Target | Workload) -> str:
    return msgspec.json.encode(value).decode()


def summarize(name: str, workload: Workload, runs: list[Measurement]) -> Result:
    """Reduce a system's runs. CPU times are means, because only some runs include a snapshot."""
    samples = [each.sample for each in runs]
    rates = [workload.weight * each.rate for each in samples]
    completed = workload.weight * sum(each.completed for each in samples)
    return Result(
        name,
        workload,
        rate=median(rates),
        rates=rates,
        p50_ms=median(each.p50 for each in samples),
        p99_ms=median(each.p99 for each in samples),
        members_cpu_us=1e6 * sum(each.members_cpu for each in runs) / completed,
        client_cpu_us=1e6 * sum(each.cpu for each in samples) / completed,
        resident_mib=median(each.resident_mib for each in runs),
        failed=sum(each.failed for each in samples),
    )
