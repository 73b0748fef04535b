"""Random faults and client requests."""

from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from mosaik.consensus import ChangeSettings, Input
from mosaik.primitives.membership import GroupSettings, Timeouts
from tests.simulation.checks.read_lease import READ_LEASES
from tests.simulation.checks.store import PlainStore
from tests.simulation.core.node import SimNode
from tests.simulation.core.scenario import NodePlan
from tests.simulation.core.stops import has_trusted_voter

if TYPE_CHECKING:
    from tests.simulation.core.simulation import Simulation

__all__ = ["Faults"]

NORMAL_COMMIT_SECONDS: Final = (0.001, 0.01)
#: The period in which early faults are injected, in virtual seconds. It covers the bootstrap.
EARLY: Final = (0.4, 2.0)
EARLY_FAULTS: Final = (
    "crash",
    "partition",
    "connection reset",
    "one-way partition",
    "slow disk",
    "disk wipe",
    "join",
)


class Faults:
    """The source of random faults and client requests."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.rng = simulation.rng
        self.active = True
        self._joiners = 0
        self._actions: dict[str, Callable[[], None]] = {
            "crash": lambda: self._crash(self._random_node()),
            "crash leader": lambda: self._crash(self._leader()),
            "shutdown": lambda: self._crash(self._random_node(), goodbye=True),
            "partition": self._partition,
            "isolate leader": self._isolate_leader,
            "one-way partition": self._one_way_partition,
            "connection reset": self._connection_reset,
            "pause": lambda: self._pause(self._random_node()),
            "pause leader": lambda: self._pause(self._leader()),
            "slow disk": self._slow_disk,
            "write failure": self._write_failure,
            "reopen": self._reopen,
            "failed sync": self._fail_sync,
            "power loss": self._lose_power,
            "lost applied entry": self._lose_applied_entry,
            "disk wipe": self._wipe,
            "corrupt tail": self._corrupt_tail,
            "corrupt snapshot": self._corrupt_snapshot,
            "leadership transfer": self._transfer,
            "remove member": self._remove,
            "leave": self._leave,
            "join": self._join,
            "change settings": self._change_settings,
            "change read lease": self._change_read_lease,
        }

    def start(self) -> None:
        """Start the faults and the workload."""
        scenario = self.simulation.scenario
        if scenario.fault_every:
            self._schedule(scenario.fault_every, self._fault)
        if scenario.early_fault_every:
            self._early_fault()
        if scenario.read_every:
            self._schedule(scenario.read_every, self._read)
        if scenario.submit_every:
            self.simulation.at(
                scenario.submit_from, lambda: self._schedule(scenario.submit_every, self._request)
            )

    def stop(self, absent: Collection[SimNode] = ()) -> None:
        """Stop injecting faults, end those that are in effect, and start every node that is down.

        The `absent` nodes stay down, or are cut off from all others, until the next call.
        """
        simulation = self.simulation
        self.active = False
        simulation.network.heal()
        for node in absent:
            simulation.network.isolate({node.peer}, set(simulation.nodes) - {node.peer})
            for other in self._nodes():
                simulation.unbond(node, other.peer, died=False)
                simulation.unbond(other, node.peer, died=False)
        for node in self._nodes():
            node.disk_seconds = NORMAL_COMMIT_SECONDS
            self._resume(node)
            if node not in absent:
                simulation.start(node)

    def _schedule(self, mean: float, action: Callable[[], None]) -> None:
        def run() -> None:
            if self.active:
                action()
                self._schedule(mean, action)

        self.simulation.after(self.rng.expovariate(1 / mean), run)

    def _fault(self) -> None:
        if self.simulation.network.cut and self.rng.random() < 0.6:
            # Partitioned nodes need time to diverge. More faults would only stall the group.
            return
        weights = self.simulation.scenario.faults
        name = self.rng.choices(list(weights), list(weights.values()))[0]
        self.simulation.trace_event(f"fault: {name}")
        self._actions[name]()

    def _early_fault(self) -> None:
        """Inject faults during the bootstrap, which begins half a second after the start."""
        if self.simulation.now > EARLY[1]:
            return
        if self.simulation.now > EARLY[0]:
            name = self.rng.choice(EARLY_FAULTS)
            self.simulation.trace_event(f"fault: {name}")
            self._actions[name]()
        mean = self.simulation.scenario.early_fault_every
        self.simulation.after(self.rng.expovariate(1 / mean), self._early_fault)

    def _request(self) -> None:
        node = self._leader() if self.rng.random() < 0.8 else self._random_node()
        if node is None:
            return
        item: Input = (
            self.simulation.workload.read(node)
            if self.rng.random() < 0.25
            else self.simulation.workload.submit(node, self.rng.choice((1, 1, 2, 5)))
        )
        self.simulation.step(node, (item,))

    def _read(self) -> None:
        if (node := self._random_node()) is not None:
            self.simulation.step(node, (self.simulation.workload.read(node),))

    # -- targets -----------------------------------------------------------------------------------

    def _nodes(self) -> list[SimNode]:
        return list(self.simulation.nodes.values())

    def _running(self) -> list[SimNode]:
        return [node for node in self.simulation.nodes.values() if node.up]

    def _random_node(self) -> SimNode | None:
        running = self._running()
        return self.rng.choice(running) if running else None

    def _leader(self) -> SimNode | None:
        leading = [n for n in self._running() if n.core is not None and n.core.view.is_leader]
        return self.rng.choice(leading) if leading else self._random_node()

    # -- faults ------------------------------------------------------------------------------------

    def _later(self, low: float, high: float, action: Callable[[], None]) -> None:
        def run() -> None:
            if self.active:
                action()

        self.simulation.after(self.rng.uniform(low, high), run)

    def _crash(self, node: SimNode | None, *, goodbye: bool = False) -> None:
        if node is not None:
            self.simulation.crash(node, goodbye=goodbye)
            self._later(0.05, 3.0, lambda: self.simulation.start(node))

    def _write_failure(self) -> None:
        """Fail a write. The replica is rebuilt from its store immediately."""
        node = self._random_node()
        if node is not None:
            self.simulation.crash(node)
            self._later(0.0, 0.05, lambda: self.simulation.start(node))

    def _can_reopen(self, node: SimNode) -> bool:
        return node.up and not node.paused and not node.parameters.volatile

    def _reopen(self) -> None:
        """Fail a write of the leader, which loses its requests and keeps its bonds."""
        if (node := self._leader()) is not None and self._can_reopen(node):
            self.simulation.reopen(node)

    def _fail_sync(self) -> None:
        """Make a store untrusted. The last trusted one is mostly spared, or the group would end."""
        node = self._random_node()
        if node is None or node.core is None or not self._can_reopen(node):
            return
        others = [other for other in self._nodes() if other is not node]
        if not has_trusted_voter(node.core.view.configuration, others) and self.rng.random() < 0.9:
            return
        writing = node.writing

        def damage() -> None:
            node.store.fail_sync()
            if writing is not None and self.rng.random() < 0.5:
                self.simulation.commit(node, writing)  # The page cache shows the failed write.

        self.simulation.ledger.counts["failed syncs"] += 1
        self.simulation.reopen(node, damage)

    def _lose_power(self) -> None:
        """Crash a node with an untrusted store, which loses entries that it wrote after the failed sync."""
        untrusted = [node for node in self._running() if not node.store.is_trusted]
        if not untrusted:
            return
        node = self.rng.choice(untrusted)
        self._crash(node)
        store = node.store
        kept = max(1, store.synced or 0, store.last_pruned.index)
        if kept < store.last:
            self.simulation.ledger.counts["untrusted tails lost"] += 1
            store.corrupt_from(self.rng.randint(kept + 1, store.last))

    def _lose_applied_entry(self) -> None:
        """Reopen a store without the last entry that its process has applied. Rarely, all stores lose it."""
        node = self._random_node()
        if node is None or node.core is None or any(n.has_suspect_tail for n in self._nodes()):
            return
        index = node.core.view.applicable_index
        peers = [other for other in self._nodes() if other.cluster_id == node.cluster_id]
        for each in peers if self.rng.random() < 0.15 else [node]:
            is_stored = max(1, each.store.last_pruned.index) < index <= each.store.last
            if is_stored and self._can_reopen(each):
                self.simulation.reopen(each, partial(each.store.corrupt_from, index))

    def _partition(self) -> None:
        peers = list(self.simulation.nodes)
        if len(peers) > 1:
            inside = set(self.rng.sample(peers, self.rng.randrange(1, len(peers))))
            self._isolate(inside)

    def _isolate_leader(self) -> None:
        """Isolate the leader and send it commands, which the next leader will overwrite."""
        node = self._leader()
        if node is None or node.core is None or not node.core.view.is_leader:
            # Retry when there is a leader.
            self._later(0.1, 1.0, self._isolate_leader)
            return
        self._isolate({node.peer}, 2.0, 3.5)
        self.simulation.step(node, (self.simulation.workload.submit(node, 2),))

    def _isolate(self, inside: set[bytes], low: float = 0.3, high: float = 4.0) -> None:
        network = self.simulation.network
        outside = set(self.simulation.nodes) - inside
        cut = network.isolate(inside, outside)
        self._time_out_bonds(inside, outside)
        self._later(low, high, lambda: network.repair(cut))

    def _time_out_bonds(self, inside: set[bytes], outside: set[bytes]) -> None:
        """For half of the partitions, let the bonds time out, at a different time on each side."""
        if self.rng.random() < 0.5:
            return
        for a in sorted(inside):
            for b in sorted(outside):
                for peer, other in ((a, b), (b, a)):
                    node = self.simulation.nodes[peer]
                    delay = self.rng.uniform(0.2, 2.0)
                    self.simulation.after(delay, partial(self._timed_out, node, other))

    def _timed_out(self, node: SimNode, peer: bytes) -> None:
        if not self.simulation.network.is_connected(node.peer, peer):
            self.simulation.unbond(node, peer, died=False)

    def _one_way_partition(self) -> None:
        """Block either the incoming or the outgoing traffic of one node."""
        node = self._random_node()
        if node is None:
            return
        network = self.simulation.network
        block_outgoing = self.rng.random() < 0.5
        others = [other for other in self.simulation.nodes if other != node.peer]
        cut = [(node.peer, other) if block_outgoing else (other, node.peer) for other in others]
        network.cut.update(cut)
        self._later(0.3, 3.0, lambda: network.repair(cut))

    def _connection_reset(self) -> None:
        running = self._running()
        if len(running) > 1:
            one, other = self.rng.sample(running, 2)
            died = self.rng.random() < 0.5
            self.simulation.unbond(one, other.peer, died)
            self.simulation.unbond(other, one.peer, died)

    def _pause(self, node: SimNode | None) -> None:
        if node is not None and not node.paused:
            node.paused = True
            self._later(0.2, 3.0, lambda: self._resume(node))

    def _resume(self, node: SimNode) -> None:
        if node.paused:
            node.paused = False
            queued, node.queued = node.queued, []
            self.simulation.trace_event(f"{node.name} resumes")
            self.simulation.step(node, queued)

    def _slow_disk(self) -> None:
        """Slow a disk down. This also models a full disk, whose write succeeds once there is space."""
        node = self._random_node()
        if node is not None:
            node.disk_seconds = (0.1, self.rng.uniform(0.2, 2.0))

            def recover() -> None:
                node.disk_seconds = NORMAL_COMMIT_SECONDS

            self._later(0.5, 3.0, recover)

    def _wipe(self) -> None:
        """Erase a disk. The node rejoins as a new replica."""
        node = self._random_node()
        if node is not None:
            self.simulation.crash(node, persist_write=False)
            node.store = PlainStore(self.simulation.new_store_id())
            self._later(0.05, 2.0, lambda: self.simulation.start(node))

    def _corrupt_tail(self) -> None:
        """Make the last entries of a log unreadable.

        Only one disk is affected at a time, and never that of the only voter. Otherwise an
        acknowledged entry could be lost everywhere.
        """
        node = self._random_node()
        if node is None or node.core is None or any(n.has_suspect_tail for n in self._nodes()):
            return
        has_other_voters = len(node.core.view.configuration.voters) > 1
        self.simulation.crash(node)
        stored = len(node.store.entries) + bool(node.store.last_pruned.index)
        if has_other_voters and stored > 1:
            # Lose either a few entries, or so many that the leader needs several writes to replace
            # them.
            lost = self.rng.randrange(1, min(self.rng.choice((5, 50)), stored))
            node.store.corrupt_from(node.store.last - lost + 1)
        self._later(0.05, 2.0, lambda: self.simulation.start(node))

    def _corrupt_snapshot(self) -> None:
        node, source = self._random_node(), self._random_node()
        if node is not None and source is not None:
            self.simulation.snapshots.replace_file(node, source)

    # -- administrative requests -------------------------------------------------------------------

    def _change_settings(self) -> None:
        """Request timeouts from a quarter to three times the declared ones, at any node."""
        node = self._random_node()
        if node is not None and node.core is not None:
            scale = self.rng.choice((0.25, 0.5, 2.0, 3.0))
            timeouts = Timeouts(0.25 * scale, 0.0, 10, scale, 0.5 * scale, 2.0, 2.0)
            settings = GroupSettings(self.simulation.scenario.max_voters, False, timeouts)
            self.simulation.step(node, (ChangeSettings(node.core._core.config_index, settings),))

    def _change_read_lease(self) -> None:
        node = self._random_node()
        if node is not None and node.core is not None:
            core = node.core._core
            settings = replace(
                core.settings, read_lease_ms=round(self.rng.choice(READ_LEASES) * 1000)
            )
            self.simulation.step(node, (ChangeSettings(core.config_index, settings),))
            if (
                self.rng.random() < 0.3
            ):  # A holder misses the change, and the next leader inherits it.
                self._pause(self._random_node())
                self._later(0.02, 0.2, self._transfer)

    def _transfer(self) -> None:
        node = self._leader()
        if node is not None:
            peers = [None, *self.simulation.nodes]
            transfer = self.simulation.workload.transfer(node, self.rng.choice(peers))
            self.simulation.step(node, (transfer,))

    def _remove(self) -> None:
        node, other = self._random_node(), self._random_node()
        if node is not None and other is not None and node is not other:
            self.simulation.step(node, (self.simulation.workload.leave(node, other.peer),))

    def _leave(self) -> None:
        node = self._random_node()
        if node is not None:
            self.simulation.step(node, (self.simulation.workload.leave(node),))

    def on_left(self, node: SimNode) -> None:
        """Delete the store of a node whose leave was confirmed. It may rejoin as a new replica."""
        self.simulation.trace_event(f"{node.name} has left")
        self.simulation.ledger.counts["left"] += 1
        self.simulation.crash(node, persist_write=True)
        node.store = PlainStore(self.simulation.new_store_id())
        if self.active and self.rng.random() < 0.7:
            self._later(0.5, 3.0, lambda: self.simulation.start(node))
        else:
            node.left = True

    def _join(self) -> None:
        if self._joiners < self.simulation.scenario.joiners:
            self._joiners += 1
            volatile = self.rng.random() < 0.2
            self.simulation.add(NodePlan(volatile=volatile))
