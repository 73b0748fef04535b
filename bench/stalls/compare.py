"""The table of the longest stalls of an event loop, for each kind of work and each backend."""

import tempfile
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from bench.report import table
from bench.stalls.batches import catch_up, cluster_of_three, propose_alone, propose_to
from bench.stalls.loopwatch import Stall, worst
from bench.stalls.replay import cluster_of_one, prepare, replay
from bench.stalls.slow_disk import SLOW, can_trace, under_load

__all__ = ["run"]

#: The number of entries that a late joiner must catch up on.
_BEHIND: Final = 200_000

#: Takes a directory, a backend and a number of runs, and yields the stalls of each run.
type _Work = Callable[[Path, str, int], AsyncIterator[list[Stall]]]


async def run(stores: Sequence[str], *, runs: int, entries: int) -> str:
    """Return the table. ``entries`` is the length of the log that is replayed."""
    rows: dict[str, _Work] = {
        "opening a store": _opens,
        f"replaying {entries:,} entries": partial(_replays, entries),
        f"a new member fetches {_BEHIND:,} entries": _catch_ups,
        "batches of 10,000 commands, one member": _batches_alone,
        "batches of 10,000 commands, three members": _batches,
    }
    if can_trace():
        rows["64 callers, and each sync takes 200 ms"] = _slow_syncs
    lines = [["work", *stores]]
    for title, work in rows.items():
        lines.append([title, *[await _cell(work, store, runs) for store in stores]])
    method = f"The longest stall in ms: the best and the median of {runs} runs."
    return "\n\n".join([method, table(lines, labels=1)])


async def _cell(work: _Work, store: str, runs: int) -> str:
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as name:
        longest = [worst(stalls).seconds * 1000 async for stalls in work(Path(name), store, runs)]
    return f"{min(longest):.1f}, {median(longest):.1f}"


async def _starts(
    entries: int, directory: Path, store: str, runs: int
) -> AsyncIterator[list[Stall]]:
    async with cluster_of_one(directory, store) as cluster:
        (node,) = cluster.nodes
        await prepare(node, entries)
        for _ in range(runs):
            yield await replay(node, entries)
            await node.stop()


async def _opens(directory: Path, store: str, runs: int) -> AsyncIterator[list[Stall]]:
    async for stalls in _starts(_BEHIND, directory, store, runs):
        yield [stall for stall in stalls if not stall.progress]


async def _replays(
    entries: int, directory: Path, store: str, runs: int
) -> AsyncIterator[list[Stall]]:
    async for stalls in _starts(entries, directory, store, runs):
        yield [stall for stall in stalls if stall.progress]


async def _catch_ups(directory: Path, store: str, runs: int) -> AsyncIterator[list[Stall]]:
    async with cluster_of_one(directory, store) as cluster:
        (node,) = cluster.nodes
        await prepare(node, _BEHIND)
        await replay(node, _BEHIND)
        for _ in range(runs):
            yield await catch_up(cluster, _BEHIND)


async def _batches_alone(directory: Path, store: str, runs: int) -> AsyncIterator[list[Stall]]:
    for number in range(runs):
        (directory / str(number)).mkdir()
        yield await propose_alone(directory / str(number), store)


async def _batches(directory: Path, store: str, runs: int) -> AsyncIterator[list[Stall]]:
    async with cluster_of_three(directory, store) as cluster:
        await cluster.wait_online()
        for _ in range(runs):
            yield await propose_to(cluster)


async def _slow_syncs(directory: Path, store: str, runs: int) -> AsyncIterator[list[Stall]]:
    async with cluster_of_three(directory, store, SLOW) as cluster:
        await cluster.wait_online()
        for _ in range(runs):
            yield await under_load(cluster, seconds=2.0)
