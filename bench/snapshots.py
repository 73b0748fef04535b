"""Disk, memory, restart and catch-up time of a group as its history grows, with and without snapshots.

Three nodes run with default settings. This process is the client. At each checkpoint the load pauses, a
follower is killed and restarted, and a new member joins. Both times depend on the number of entries since
the last snapshot, so they are the mean over `PHASES` points of one snapshot interval.
"""

import asyncio
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import mean
from typing import Any, Final, NamedTuple

from bench.groups.mosaik_client import NETWORK
from bench.load import KEYS, VALUE
from bench.processes import run_client
from bench.report import table
from bench.snapshot_member import Join, LongestStall, WatchedMap, peak_memory
from mosaik import ConsensusConfig, Group, Network, SnapshotPolicy
from mosaik.groups import Observer
from mosaik.machines import Map
from mosaik.testing import Cluster

__all__ = ["MIB", "Growth", "growth_table", "join_under_load", "measure"]

MIB: Final = 1024 * 1024
PHASES: Final = 5
OUTSTANDING: Final = 1000
#: The number of puts between two samples of the disk usage. The last put of a load takes one too.
SAMPLE_INTERVAL: Final = 5000


class Checkpoint(NamedTuple):
    """The measurements after a number of puts. Sizes are those of the largest node, in bytes."""

    puts: int
    rate: float
    disk: int
    peak_disk: int
    peak_memory: int
    restart: float
    join: float
    join_memory: int


@dataclass
class Growth:
    """One run: its checkpoints, and the disk usage by number of puts."""

    storage: str
    snapshots: bool
    checkpoints: list[Checkpoint] = field(default_factory=list[Checkpoint])
    disk: dict[int, int] = field(default_factory=dict[int, int])


class _Load:
    """A cluster with a client that keeps `OUTSTANDING` puts in flight."""

    def __init__(
        self, cluster: Cluster, group: Group[Any, Any, Any], growth: Growth, keys: int
    ) -> None:
        self.cluster, self.group, self.growth = cluster, group, growth
        self._keys = keys
        self.puts = 0
        self.limit = 0
        self.seconds = 0.0

    async def put_until(self, limit: int) -> None:
        """Put until `limit` puts are done. The caller may lower `limit` meanwhile."""
        self.limit, started = limit, time.perf_counter()
        await asyncio.gather(*(self._put() for _ in range(OUTSTANDING)))
        self.seconds += time.perf_counter() - started

    async def _put(self) -> None:
        while self.puts < self.limit:
            number = self.puts = self.puts + 1
            await self.group.execute(Map.Insert(f"key-{number % self._keys:012}", VALUE))
            if number % SAMPLE_INTERVAL == 0 or number == self.limit:
                self.growth.disk[number] = await asyncio.to_thread(self._disk_usage)

    def _disk_usage(self) -> int:
        return max(_allocated(node.data_dir) for node in self.cluster.nodes)

    async def restart_follower(self) -> float:
        """Kill a follower, and return the seconds until it has applied the whole log again."""
        follower = next(node for node in self.cluster.nodes if node.peer != self.group.leader)
        await follower.wait_applied(self.group.applied)
        await follower.kill()
        started = time.perf_counter()
        await follower.start()
        await follower.wait_applied(self.group.applied, timeout=300)
        return time.perf_counter() - started

    async def join(self) -> Join:
        """Let a new member join in its own process."""
        key = self.cluster.directory / "group.key"
        arguments = (str(key), _on_off(self.growth.snapshots), *self.cluster.addresses)
        return await run_client(Join, "bench.snapshot_member", *arguments)


def _allocated(directory: Path) -> int:
    size = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # the node deletes files meanwhile
            size += path.stat().st_blocks * 512
    return size


def _on_off(enabled: bool) -> str:
    return "on" if enabled else "off"


@asynccontextmanager
async def _start(growth: Growth, keys: int, machine: str | None = None) -> AsyncGenerator[_Load]:
    settings = {"enabled": growth.snapshots}
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as directory:
        cluster = Cluster(
            directory,
            storage=growth.storage,
            network=NETWORK,
            # The group id must be that of `snapshot_member`, which has the default.
            consensus={"bootstrap_delay": ConsensusConfig().bootstrap_delay},
            snapshots=settings,
            machine=machine,
            wrapper=["env"],  # A forked node would start faster, and be larger.
        )
        async with cluster, Network(NETWORK, bootstrap=cluster.addresses) as network:
            await cluster.wait_online()
            config = cluster.consensus.with_leadership(Observer())
            builder = network.groups().with_key(cluster.key).with_consensus_config(config)
            builder = builder.with_snapshots(SnapshotPolicy(enabled=growth.snapshots))
            async with builder.with_state_machine(Map(str, str)).join() as group:
                await group.when().online()
                yield _Load(cluster, group, growth, keys)


async def measure(storage: str, checkpoints: Sequence[int], *, snapshots: bool) -> Growth:
    """Overwrite `KEYS` keys, and measure after each of these numbers of puts."""
    growth, memory = Growth(storage, snapshots), 0
    step = SnapshotPolicy().entries // PHASES
    async with _start(growth, KEYS) as load:
        for puts in checkpoints:
            restarts: list[float] = []
            joins: list[Join] = []
            for phase in reversed(range(PHASES if snapshots else 1)):
                await load.put_until(puts - phase * step)
                memory = max(
                    memory, *(peak_memory(node.process.pid) for node in load.cluster.nodes)
                )
                restarts.append(await load.restart_follower())
                joins.append(await load.join())
            checkpoint = Checkpoint(
                puts=puts,
                rate=puts / load.seconds,
                disk=growth.disk[max(growth.disk)],
                peak_disk=max(growth.disk.values()),
                peak_memory=memory,
                restart=mean(restarts),
                join=mean(join.seconds for join in joins),
                join_memory=max(join.memory for join in joins),
            )
            growth.checkpoints.append(checkpoint)
            print(_row(growth, checkpoint), file=sys.stderr, flush=True)
    return growth


async def _longest_stall(cluster: Cluster) -> float:
    return max([float(await node.query(LongestStall(), strong=False)) for node in cluster])


async def join_under_load(storage: str, keys: int) -> str:
    """Let a member join a group with this many keys under full load. Return the result as a sentence."""
    machine = f"{WatchedMap.__module__}:{WatchedMap.__name__}"
    async with _start(Growth(storage, snapshots=True), keys, machine) as load:
        await load.put_until(keys)
        term = load.group.term
        await _longest_stall(load.cluster)  # Discard those of the filling.
        putting = asyncio.create_task(load.put_until(sys.maxsize))
        join = await load.join()
        stall = await _longest_stall(load.cluster)
        load.limit = 0
        await putting
        elections = load.group.term - term
    return (
        f"A member joined a `{storage}` group with {keys:,} keys under full load and caught up in "
        f"{join.seconds:.1f} s. Snapshots downloaded: {join.downloads}. Elections: {elections}. Longest "
        f"event-loop stall: {stall * 1000:.0f} ms on the voters, {join.stall * 1000:.0f} ms on "
        "the new member."
    )


def growth_table(runs: Sequence[Growth]) -> str:
    """Return the checkpoints as a Markdown table."""
    titles = [
        "store",
        "snapshots",
        "puts",
        "puts/s",
        "disk MiB",
        "peak disk MiB",
        "peak memory MiB",
        "restart s",
        "new member s",
        "new member MiB",
    ]
    rows = [_row(run, checkpoint) for run in runs for checkpoint in run.checkpoints]
    return table([titles, *rows], labels=2)


def _row(run: Growth, at: Checkpoint) -> list[str]:
    return [
        run.storage,
        _on_off(run.snapshots),
        f"{at.puts:,}",
        f"{at.rate:,.0f}",
        *(f"{size / MIB:.0f}" for size in (at.disk, at.peak_disk, at.peak_memory)),
        f"{at.restart:.2f}",
        f"{at.join:.2f}",
        f"{at.join_memory / MIB:.0f}",
    ]
