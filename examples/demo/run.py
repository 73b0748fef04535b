"""One demo run: a cluster of processes, a client, and a task that kills the leader."""

import asyncio
import random
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from pathlib import Path
from statistics import median
from typing import Any, Final

import msgspec

from examples.demo.load import DemoRecord, LoadGenerator, generations
from examples.demo.verify import verify
from examples.demo.watchdog import Watchdog
from mosaik._system.prctl import IS_LINUX
from mosaik._util.loops import run_together
from mosaik.config import Config
from mosaik.errors import ConfigError
from mosaik.groups import Group, Observer
from mosaik.machines import Map
from mosaik.network import Network
from mosaik.storage.registry import examine_storage
from mosaik.storage.url import StorageURL, is_memory_url
from mosaik.testing.processes.cluster import Cluster
from mosaik.testing.processes.node import ClusterNode

#: Commands that must be acknowledged between two kills.
ACKS_PER_KILL: Final = 500
#: Commands that must be in flight at a kill.
MIN_IN_FLIGHT: Final = 16
#: Commands that the client keeps in flight.
WINDOW: Final = 64
#: Maximum random delay before a kill, in seconds. It spans several round trips of a command.
MAX_KILL_DELAY: Final = 0.02
#: Entries between two snapshots. It is far below the default, so that kills interrupt snapshots too.
SNAPSHOT_INTERVAL: Final = 1000


class DemoOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a run. ``records`` are replicated repeatedly, and ``seed`` times the kills."""

    backend: str = "sqlite"
    nodes: int = 3
    kills: int = 10
    records: Sequence[DemoRecord] = ()
    seed: int = 0


class DemoReport(msgspec.Struct, kw_only=True):
    """The result of one run.

    Attributes:
        unknown: Number of commands with an unknown outcome.
        unknown_applied: How many of those were applied.
        lost: Number of acknowledged commands that are missing, changed or duplicated on any node.
        generations: Number of times the data was replicated.
        entries: The length of the log.
        failover: Seconds from each kill to the next acknowledgement.
    """

    backend: str
    nodes: int
    seed: int = 0
    kills: int = 0
    acknowledged: int = 0
    unknown: int = 0
    unknown_applied: int = 0
    resent: int = 0
    lost: int = 0
    generations: int = 0
    entries: int = 0
    term: int = 0
    failover: list[float] = []
    seconds: float = 0.0
    findings: list[str] = []

    @property
    def ok(self) -> bool:
        return not self.lost and not self.findings

    def details(self) -> str:
        failover = (
            f"failover (kill to next acknowledgement): median {median(self.failover):.3f} s, "
            f"max {max(self.failover):.3f} s\n"
            if self.failover
            else ""
        )
        return (
            f"{self.nodes} nodes, {self.entries:,} log entries, "
            f"term {self.term}, {self.seconds:.1f} s\n{failover}"
            f"rejected and resent: {self.resent}; "
            f"unknown outcome: {self.unknown} ({self.unknown_applied} of them applied)"
        )

    def summary(self) -> str:
        """Format the one-line summary that the demo prints last."""
        return (
            f"acknowledged={self.acknowledged} lost={self.lost} unknown={self.unknown} "
            f"kills={self.kills} backend={self.backend}"
        )


async def run_demo(options: DemoOptions, directory: Path, say: Callable[[str], None]) -> DemoReport:
    """Run the demo. The nodes keep their files in ``directory``, and ``say`` gets a line for each step.

    Raises:
        ConfigError: The backend does not survive a kill, or its URL is invalid.
        MosaikError: The group did not start, or did not recover from a kill.
    """
    started = time.monotonic()
    report = DemoReport(
        backend=StorageURL.redact(options.backend), nodes=options.nodes, seed=options.seed
    )
    storage = per_node_url(options.backend)
    # No store exists yet. This only validates the URL.
    examine_storage(storage, data_dir=directory)
    cluster = Cluster(
        directory,
        nodes=options.nodes,
        storage=storage,
        network="mosaik-demo",
        snapshots={"entries": SNAPSHOT_INTERVAL},
        # With a wrapper, each node imports mosaik itself, so the watchdog sees that work.
        wrapper=["env"] if IS_LINUX else [],
    )
    watchdog = Watchdog(cluster, say)
    try:
        watchdog.report(f"starting {options.nodes} nodes on {report.backend} in {directory}")
        await watchdog.wait_for(cluster.start(timeout=inf))
        watchdog.report("waiting for a leader")
        await watchdog.wait_for(cluster.wait_online(timeout=inf))
        load = await watchdog.wait_for(_replicate(options, cluster, report, watchdog))
        watchdog.report("stopping all nodes")
        await watchdog.wait_for(cluster.stop(timeout=inf))
        watchdog.report("restarting all nodes and comparing their data")
        findings, last = await verify(cluster, load.ledger, watchdog)
    finally:
        await cluster.kill()
    ledger = load.ledger
    report.acknowledged, report.unknown = len(ledger.acknowledged), len(ledger.unknown)
    report.unknown_applied = len(findings.unknown_applied)
    report.resent, report.lost = ledger.resent, len(findings.lost)
    report.entries, report.term = last.index, last.term
    report.generations = len(ledger.sent) // len(options.records)
    report.findings = findings.messages
    report.seconds = time.monotonic() - started
    return report


async def _replicate(
    options: DemoOptions, cluster: Cluster, report: DemoReport, watchdog: Watchdog
) -> LoadGenerator:
    async with Network(cluster.network, bootstrap=cluster.addresses, config=Config()) as network:
        consensus = cluster.consensus.with_leadership(Observer())
        builder = network.groups().with_key(cluster.key).with_state_machine(Map(str, str))
        async with builder.with_consensus_config(consensus).join() as group:
            await group.when().online()
            killer = _Killer(options, cluster, group, report, watchdog)
            load = LoadGenerator(
                group,
                generations(options.records),
                window=WINDOW,
                on_acknowledged=killer.on_acknowledged,
            )
            # Start the killer first, so that with no kills to do the first generation is the last.
            await run_together([killer.run(load), load.run()], until=asyncio.FIRST_EXCEPTION)
    return load


@dataclass
class _Killer:
    """Kills the leader repeatedly, always with commands in flight."""

    _options: DemoOptions
    _cluster: Cluster
    _group: Group[Any, Any, Any]
    _report: DemoReport
    _watchdog: Watchdog

    def __post_init__(self) -> None:
        self._random = random.Random(self._options.seed)  # noqa: S311 - not for security
        self._acknowledged = 0
        self._arrived = asyncio.Event()

    def on_acknowledged(self) -> None:
        self._acknowledged += 1
        self._arrived.set()
        self._watchdog.on_acknowledged()

    async def run(self, load: LoadGenerator) -> None:
        """Perform all kills, then tell the load generator to finish."""
        for _ in range(self._options.kills):
            goal = self._acknowledged + ACKS_PER_KILL
            await self._wait_to_kill(partial(self._can_kill, load, goal))
            await self._kill_leader()
        load.finish()

    async def _wait_to_kill(self, can_kill: Callable[[], bool]) -> None:
        """Wait for a moment to kill that is independent of the client's timing.

        This task wakes on an acknowledgement, when the next commands have only just been sent. A
        leader killed at that moment has received none of them. A random delay spreads the kills
        over all phases of replication.
        """
        while True:
            await self._until(can_kill)
            await asyncio.sleep(self._random.uniform(0, MAX_KILL_DELAY))  # see above
            if can_kill():
                return

    def _can_kill(self, load: LoadGenerator, goal: int) -> bool:
        busy = self._acknowledged >= goal and load.in_flight >= MIN_IN_FLIGHT
        return busy and self._leader() is not None

    def _leader(self) -> ClusterNode | None:
        leader = self._group.leader
        node = self._cluster.node_of(leader) if leader is not None else None
        return node if node is not None and node.is_running else None

    async def _kill_leader(self) -> None:
        node = self._leader()
        assert node is not None, "checked in the same iteration of the event loop"
        killed, before = time.monotonic(), self._acknowledged
        await node.kill()
        self._report.kills += 1
        story = (
            f"kill {self._report.kills} of {self._options.kills}: the leader {node.name}, "
            f"with {before:,} writes acknowledged"
        )
        # With fewer than three nodes there is no quorum until the node restarts.
        if self._options.nodes >= 3:
            await self._until(lambda: self._acknowledged > before)
            self._report.failover.append(time.monotonic() - killed)
            story += f"; writes resumed after {self._report.failover[-1]:.3f} s"
        self._watchdog.report(story)
        await self._watchdog.wait_for(node.start(timeout=inf), node)
        await self._watchdog.wait_for(node.wait_online(timeout=inf), node)

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._arrived.clear()
            await self._arrived.wait()


def per_node_url(backend: str) -> str:
    """Return a storage URL with a ``{node}`` placeholder, so that each node gets its own store.

    A bare backend name is returned unchanged, since it refers to each node's own data directory.
    """
    if is_memory_url(backend):
        raise ConfigError(
            "the demo kills its nodes; choose a store that survives that, such as sqlite"
        )
    if "{node}" in backend or "://" not in backend:
        return backend
    location, separator, options = backend.partition("?")
    path = location.rpartition("/")[2]
    stem, dot, suffix = path.rpartition(".")
    named = f"{stem}-{{node}}.{suffix}" if dot and stem else f"{path}-{{node}}"
    return location.removesuffix(path) + named + separator + options
