"""The set of simulated nodes, and the monitor that is attached to their consensus cores."""

import asyncio
import random
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from mosaik.consensus import (
    BootstrapGate,
    Consensus,
    Effects,
    EventKind,
    Input,
    Resumed,
    Submit,
    View,
)
from mosaik.consensus.parameters import Parameters
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.testimony import Testimony
from mosaik.storage.framework.pool import Store
from mosaik.storage.framework.store import EngineStore
from tests.simulation.checks import Property, monitor
from tests.simulation.checks.read_lease import check_lease
from tests.simulation.scenario import Scenario
from tests.simulation.world.client import SimClient
from tests.simulation.world.context import RunContext
from tests.simulation.world.loop import VirtualLoop
from tests.simulation.world.node import NodeListener, SimNode
from tests.simulation.world.patches import patch_system
from tests.simulation.world.scratch import scratch_directory
from tests.simulation.world.store import SimStore
from tests.simulation.world.writer import SimWorker

__all__ = ["World"]

#: A value of `bootstrap_expect` that is never reached, and so disables bootstrap.
_NEVER_BOOTSTRAP: Final = 100
#: Limits at which only a few entries fit into one message or write.
_SMALL_BATCHES: Final = {"message_bytes": 300, "write_bytes": 300, "window": 3, "window_bytes": 900}


class World(RunContext):
    """The simulated system that faults and clients act on.

    Attributes:
        nodes: All nodes, running or not, in order of creation.
        client_processes: The processes that hold no replica, running or not.
        workers: The same for those that run beside a member, with `Scenario.witnesses`.
        steps: Total number of steps of all consensus cores.
        is_splitting: Whether the nodes are still in the partitioned start of `Scenario.split_bootstrap`.
    """

    def __init__(
        self,
        seed: int,
        scenario: Scenario | None,
        listener: NodeListener,
        ignored: frozenset[Property],
    ) -> None:
        super().__init__(seed, scenario, ignored)
        self.nodes: Final[list[SimNode]] = []
        self.client_processes: Final[list[SimClient]] = []
        self.workers: Final[list[SimClient]] = []
        self.steps = 0
        self.is_splitting = self.scenario.split_bootstrap
        self._listener: Final = listener
        self._directory: Path | None = None
        self._limits: Final = {
            "tail_entries": self.scenario.tail_entries,
            **(_SMALL_BATCHES if self.scenario.small_batches else {}),
        }

    @contextmanager
    def activate(self) -> Generator[None]:
        """Redirect the library's system calls to this world. Crash all processes on exit."""
        patches = patch_system(
            self,
            open_store=self._open_store,
            create_worker=self._create_worker,
            create_core=partial(_MonitoredCore, self),
        )
        with scratch_directory() as self._directory, patches:
            try:
                yield
            finally:
                for node in self.nodes:
                    node.crash(persist_write=False)
                for client in (*self.client_processes, *self.workers):
                    client.crash()

    def add_node(self) -> SimNode:
        """Create a node without starting it."""
        assert self._directory is not None
        node = SimNode(self, self._listener, f"n{len(self.nodes) + 1}", self._directory)
        if zones := self.scenario.zones:
            node.zone = zones[len(self.nodes) % len(zones)]
        self.nodes.append(node)
        return node

    def running_nodes(self) -> list[SimNode]:
        """Return the nodes whose process is running."""
        return [node for node in self.nodes if node.is_up]

    def random_node(self) -> SimNode | None:
        """Return a random running node, or None if all are down."""
        running = self.running_nodes()
        return self.rng.choice(running) if running else None

    def random_leader(self) -> SimNode | None:
        """Return a random node that considers itself the leader, or None if there is none."""
        leaders = [node for node in self.nodes if node.is_leader]
        return self.rng.choice(leaders) if leaders else None

    def random_client(self) -> SimClient | None:
        """Return a random running client process, or None if there is none."""
        running = [client for client in self.client_processes if client.loop is not None]
        return self.rng.choice(running) if running else None

    def _node_named(self, name: str) -> SimNode:
        return next(node for node in self.nodes if node.name == name)

    def _open_store(self, url: str, **_: Any) -> Store:
        return Store(self._node_named(url.removeprefix("sim://")).open_store())

    def _create_worker(self, store: EngineStore) -> SimWorker:
        assert isinstance(store, SimStore)
        worker = self._node_named(store.disk.name).worker = SimWorker(self, store)
        return worker

    def core_parameters(self, parameters: Parameters) -> Parameters:
        """Return the parameters for a new core, with the scenario's node-local overrides.

        Solo bootstrap ends before the clients start, because two clusters that contain commands never
        merge. Bootstrap is disabled altogether while a bootstrapped cluster exists on some disk:
        mosaik guarantees a single cluster only to nodes that started before the bootstrap.
        """
        clusters = self.ledger.clusters
        on_disk = {
            node.disk.contents.hard_state.cluster_id for node in self.nodes if node.disk.contents
        }
        if self.is_splitting:
            expect = 1
        elif any(clusters[cluster_id].bootstrapped for cluster_id in on_disk & clusters.keys()):
            expect = _NEVER_BOOTSTRAP
        else:
            expect = self.scenario.initial_voters
        return msgspec.structs.replace(parameters, bootstrap_expect=expect, **self._limits)

    def set_limits(self, limits: Mapping[str, int]) -> None:
        """Change these fields of `Parameters` in all running cores, and in all later ones."""
        self._limits.update(limits)
        for node in self.nodes:
            if isinstance(node.core, _MonitoredCore):
                node.core.set_limits(limits)

    def after_step(self, node: SimNode, effects: Effects, before: View) -> View:
        """Check and trace one step of a core. Return the core's view after the step."""
        self.steps += 1
        with self.checking():
            view = monitor.after_step(self.ledger, node, effects, before)
            for each in self.nodes if view.commit_index != before.commit_index else [node]:
                if each.loop is not None and not each.terminated:
                    check_lease(self.ledger, each, each.loop.lease_time())
        if view.catch_up_index:
            node.disk.loaded.setdefault(view.cluster_id, view.catch_up_index)
        if view.is_leader:
            self.key_value.on_leading(view.term, self.now)
        position = f"t{view.term} i{view.last_index} c{view.commit_index}"
        self.trace(f"{node.name} {view.role} {position} {len(effects.send)}")
        self.ledger.counts["fetches"] += len(effects.fetch)
        for event in effects.events:
            self.trace(f"{node.name} reports {event.kind}: {event.detail}")
            if event.kind is EventKind.QUARANTINED:
                self.require(
                    node.replica in self.ledger.rolled_back,
                    Property.STORE_CONTRACT,
                    f"{node.name} quarantined a store that was never rolled back: {event.detail}",
                )
                self._listener.on_quarantined(node)
        return view


class _MonitoredCore(Consensus):
    """A consensus core that reports each step to the world."""

    def __init__(
        self, world: World, parameters: Parameters, recovered: Any, rng: random.Random, now: float
    ) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        node: SimNode = loop.owner
        super().__init__(world.core_parameters(parameters), recovered, rng, now)
        self._world: Final = world
        self._node: Final = node
        node.core = self
        node.generation += 1
        node.cluster_id, node.commit = node.store.hard_state.cluster_id, 0
        self._previous_view = self.view

    def set_limits(self, limits: Mapping[str, int]) -> None:
        """Change limits that the library fixes when a core starts."""
        core: Any = self._core
        core._declared = msgspec.structs.replace(core._declared, **limits)
        core.set_timeouts(core.timeouts)
        core.log._tail._keep_entries = core.parameters.tail_entries

    def witnessed_index(self, testimony: Testimony) -> int:
        index, counts = super().witnessed_index(testimony), self._world.ledger.counts
        if index:
            counts["witnessed reads"] += 1
            counts["seeds with witnessed reads"] = 1
        elif self.view.is_leader and testimony.term > self.view.term:
            counts["witnesses of a newer term"] += 1
        return index

    def step(
        self, inputs: Sequence[Input], now: float, wall_ms: int, lease_now: float | None = None
    ) -> Effects:
        if self._world.is_splitting and not self._world.scenario.lists_all:
            # This phase tests separate bootstraps, which the discovery gate would mostly prevent.
            inputs = [
                BootstrapGate(spec=it.spec) if isinstance(it, BootstrapGate) else it
                for it in inputs
            ]
        self._world.ledger.counts["wake-ups"] += any(isinstance(each, Resumed) for each in inputs)
        effects = super().step(inputs, now, wall_ms, lease_now)
        if any(isinstance(it, Submit) and it.kind is EntryKind.MIGRATION for it in inputs):
            self._world.on_migration_part()
        if self._node.core is self:
            self._previous_view = self._world.after_step(self._node, effects, self._previous_view)
        return effects
