"""The cost of continuous backup: a group that ships to a directory, against one that does not."""

import asyncio
from collections.abc import Mapping
from statistics import median
from typing import Final, NamedTuple

from bench.alternation import alternate
from bench.groups.client import WARM_UP
from bench.groups.compare import client_of, running
from bench.groups.on_mosaik import Mosaik
from bench.groups.system import Workload
from bench.processes import cpu_seconds
from bench.report import table

__all__ = ["run"]

_WORKLOAD: Final = Workload("put", 16)
#: The name of each row, its `[backup]` settings, and the seconds in which the work after a load ends.
_VARIANTS: Final[tuple[tuple[str, Mapping[str, float], float], ...]] = (
    ("default settings", {}, 6.0),
    ("with a merge and a base every 5 s", {"interval": 0.5, "retention": 20.0}, 14.0),
)


class _Cost(NamedTuple):
    """The members' CPU time per write in microseconds, and the 99th percentile in milliseconds."""

    cpu: float
    p99: float


async def run(storage: str, *, runs: int, seconds: float) -> str:
    """Measure both groups in ``runs`` pairs for each variant, and return a table."""
    seconds *= 4  # A run must span several uploads.
    title = f"{storage}, {_WORKLOAD.outstanding} puts in flight"
    lines = [
        [
            title,
            "CPU µs per put, off",
            "CPU, on",
            "CPU ratio",
            "p99 ms, off",
            "p99, on",
            "p99 ratio",
        ]
    ]
    for name, settings, tail in _VARIANTS:
        off, on = await _compare(storage, settings, runs=runs, seconds=seconds, tail=tail)
        cells = [name]
        for before, after in zip(zip(*off, strict=True), zip(*on, strict=True), strict=True):
            ratio = median(one / other for one, other in zip(after, before, strict=True))
            cells += [f"{median(before):.1f}", f"{median(after):.1f}", f"{ratio:.3f}"]
        lines.append(cells)
    note = (
        f"Each ratio is the median of {runs} pairs of runs of {seconds:g} s. The CPU time is that of all "
        "three members, and includes the shipping and merging after the load."
    )
    return "\n\n".join([table(lines, labels=1), note])


async def _compare(
    storage: str, settings: Mapping[str, float], *, runs: int, seconds: float, tail: float
) -> tuple[list[_Cost], list[_Cost]]:
    plain, shipping = Mosaik(storage), Mosaik(storage, backup=settings)
    async with running(plain, 0.0), running(shipping, 0.0):
        for system in plain, shipping:  # The first run grows the state and the store.
            await _measure(system, min(seconds, 1.0), tail)
        off, on = await alternate((plain, shipping), lambda it: _measure(it, seconds, tail), runs)
        bucket = shipping.cluster.directory.with_name("backup")
        assert await asyncio.to_thread(lambda: any(bucket.rglob("*.base"))), "nothing was shipped"
    return off, on


async def _measure(system: Mosaik, seconds: float, tail: float) -> _Cost:
    async with client_of(system, _WORKLOAD) as take_turn:
        measured = await take_turn(seconds, WARM_UP)
    before = cpu_seconds(system.pids)
    await asyncio.sleep(tail)
    cpu = measured.members_cpu + cpu_seconds(system.pids) - before
    return _Cost(1e6 * cpu / measured.sample.completed, measured.sample.p99)
