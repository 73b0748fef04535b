"""Handoffs per second of one contended lock, on mosaik and on etcd."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Sequence
from importlib.metadata import version
from itertools import pairwise, product
from pathlib import Path
from statistics import median
from typing import Final

import mosaik
from bench.alternation import in_turns
from bench.clients.processes import key_value_group, leader_config, workers
from bench.groups.on_etcd import Etcd
from bench.groups.relay import direct_routes
from bench.processes import NotRun
from bench.report import table
from mosaik.testing.processes.process import Process

__all__ = ["run"]

#: The numbers of contending processes.
CONTENDERS: Final = (2, 8)
#: Seconds in which the contenders connect and queue. They are not counted.
_WARM_UP: Final = 0.5


async def run(directory: Path, storage: str, *, runs: int, seconds: float) -> str:
    """Measure the locks in turn, ``runs`` times, and return a table. Both groups run throughout."""
    rates: defaultdict[tuple[int, str], list[float]] = defaultdict(list)
    etcd = Etcd()
    try:
        await etcd.start(directory / "etcd", direct_routes())
        names = {
            "mosaik": f"mosaik {mosaik.__version__}, {storage}, `Lock`",
            "etcd": f"{etcd.name}, its lock service through etcd3gw {version('etcd3gw')}",
            "etcd_polls": f"{etcd.name}, etcd3gw's `Lock` retried in a loop",
        }
        async with (
            key_value_group(directory / "locks", storage) as cluster,
            workers(directory, max(CONTENDERS)) as processes,
        ):
            for _, (count, lock) in in_turns([*product(CONTENDERS, names)], runs):
                if lock == "mosaik":
                    target = await leader_config(cluster)
                else:
                    target = f"http://{etcd.addresses[await etcd.leader()]}"
                rates[count, lock].append(await _measure(processes[:count], lock, target, seconds))
    except NotRun as reason:
        return f"Lock handoffs: not run: {reason}"
    finally:
        await etcd.stop()
    lines = [["lock", "processes", "handoffs/s (median, range)", "of etcd's best"]]
    for (count, lock), samples in rates.items():
        best = max(median(rates[count, each]) for each in names if each != "mosaik")
        rate = f"{median(samples):,.0f} ({min(samples):,.0f}-{max(samples):,.0f})"
        lines.append([names[lock], str(count), rate, f"{median(samples) / best:.2f}"])
    return table(lines, labels=1)


async def _measure(processes: Sequence[Process], lock: str, target: str, seconds: float) -> float:
    async def contend(until: float) -> list[list[float]]:
        calls = [
            each.request(lock, target=target, until=until, timeout=seconds + 60)
            for each in processes
        ]
        return list(await asyncio.gather(*calls))

    await contend(0)  # Each process imports its client library.
    start = time.monotonic() + _WARM_UP
    return _count_handoffs(await contend(start + seconds), start, start + seconds) / seconds


def _count_handoffs(times: Sequence[Sequence[float]], start: float, until: float) -> int:
    """Count the acquisitions in an interval that follow one by another contender."""
    ordered = sorted((entered, number) for number, own in enumerate(times) for entered in own)
    return sum(
        previous != number and start <= entered < until
        for (_, previous), (entered, number) in pairwise(ordered)
    )
