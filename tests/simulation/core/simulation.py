"""One deterministic run of a group of consensus cores.

Theory of operation
-------------------
All events are in one heap, ordered by virtual time and then by creation. Every random choice comes
from one seeded generator. Each node is a real `mosaik.consensus.Consensus` with a simulated disk
and simulated links. The simulation acts as the driver: it performs the core's effects and reports
their results.

`monitor` checks the safety properties after each step and each completed write. When the scenario's
time is up, all faults end and the group must recover within a bounded virtual time (`recovery`).
"""

import heapq
import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import TextIO
from zlib import crc32

from mosaik.consensus import (
    Bonded,
    Effects,
    Fetch,
    Fetched,
    Input,
    Outgoing,
    Persist,
    Persisted,
    Received,
    Unbonded,
    View,
)
from mosaik.errors import ClusterLost, StoragePoisoned
from tests.simulation.checks import monitor
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.read_lease import check_lease
from tests.simulation.checks.store import PlainStore
from tests.simulation.checks.violation import Property, Violation
from tests.simulation.core import stops
from tests.simulation.core.faults import Faults
from tests.simulation.core.network import SimNetwork
from tests.simulation.core.node import SimNode
from tests.simulation.core.recovery import Recovery
from tests.simulation.core.restore import restore
from tests.simulation.core.scenario import NodePlan, Scenario, draw_scenario
from tests.simulation.core.show import Names, Show
from tests.simulation.core.snapshots import Snapshots
from tests.simulation.core.workload import Workload

__all__ = ["Simulation"]

#: Virtual seconds between attempts to connect unbonded nodes.
DIAL_SECONDS = 0.25


class Simulation:
    """One run.

    Args:
        seed: Determines every random choice.
        scenario: Overrides the scenario that the seed draws.
        ignored: Properties that are not checked.
        trace: A stream that receives every event.
    """

    def __init__(
        self,
        seed: int,
        scenario: Scenario | None = None,
        *,
        ignored: frozenset[Property] = frozenset(),
        trace: TextIO | None = None,
    ) -> None:
        self.seed = seed
        self.rng = random.Random(seed)
        self.scenario = scenario or draw_scenario(self.rng)
        self.now = 0.0
        self.hash = 0
        self.steps = 0
        self.ledger = Ledger(ignored)
        self.workload = Workload(self.ledger)
        self.network = SimNetwork(self.scenario.quality, self.rng)
        self.nodes: dict[bytes, SimNode] = {}
        self.faults = Faults(self)
        self.snapshots = Snapshots(self)
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._order = 0
        self._trace = trace
        self.show = Show(Names())

    # -- running ------------------------------------------------------------------------------------

    def run(self) -> Simulation:
        """Run the fault phase and the recovery phase.

        Raises:
            Violation: A safety property was violated, or the group did not recover.
        """
        self.run_fault_phase()
        Recovery(self).run()
        return self

    def run_fault_phase(self) -> None:
        """Run only the fault phase."""
        self._begin()
        self.run_until(self.scenario.seconds)

    def _begin(self) -> None:
        for plan in self.scenario.nodes:
            self.add(plan)
        peers = list(self.nodes)
        if self.scenario.restored:
            restore(self.ledger, self.nodes[peers[0]])
        hidden = [(peers[one], peers[other]) for one, other in self.scenario.hidden]
        both_ways = hidden + [(other, one) for one, other in hidden]
        self.network.cut.update(both_ways)
        self.at(self.scenario.hidden_until, partial(self.network.repair, both_ways))
        self.at(0.01, self._dial)
        self.faults.start()

    def run_until(self, time: float) -> None:
        """Run all events up to a virtual time."""
        heap = self._heap
        while heap and heap[0][0] <= time:
            self.now, _, event = heapq.heappop(heap)
            event()
        self.now = time

    def at(self, time: float, event: Callable[[], None]) -> None:
        """Schedule an event at a virtual time."""
        self._order += 1
        heapq.heappush(self._heap, (max(time, self.now), self._order, event))

    def after(self, seconds: float, event: Callable[[], None]) -> None:
        """Schedule an event after a delay in virtual seconds."""
        self.at(self.now + seconds, event)

    def trace_event(self, line: str) -> None:
        """Append an event to the trace and update the hash."""
        self.hash = crc32(line.encode(), self.hash)
        if self._trace is not None:
            print(f"{self.now:9.4f} {line}", file=self._trace)

    # -- nodes --------------------------------------------------------------------------------------

    def add(self, plan: NodePlan) -> SimNode:
        """Create a node and schedule its first start."""
        number = len(self.nodes) + 1
        # Nodes are ranked by peer id, so the ids must not simply follow the node numbers.
        peer = bytes([self.rng.randrange(1, 250), number]) * 16
        node = SimNode(
            f"n{number}", peer, self.scenario.parameters(plan), PlainStore(self.new_store_id())
        )
        self.nodes[peer] = node
        self.show.names.peers[peer] = node.name
        self.after(plan.joins_at, lambda: self.start(node))
        return node

    def new_store_id(self) -> bytes:
        return self.rng.randbytes(16)

    def start(self, node: SimNode) -> None:
        """Start a node, unless it is running or has left."""
        if node.up or node.left:
            return
        if node.generation:
            self.ledger.counts["restarts"] += 1
            if node.parameters.volatile:
                node.store = PlainStore(self.new_store_id())
        self.trace_event(f"{node.name} starts")
        if self.scenario.clock_rates:
            node.clock_rate = self.rng.choice(self.scenario.clock_rates)
        node.applied = 0
        stops.update_holders(self.ledger, node, list(self.nodes.values()))
        node.start(self.now, self.rng)
        self.step(node, ())

    def reopen(self, node: SimNode, damage: Callable[[], None] | None = None) -> None:
        """Fail a node's write in flight, and rebuild its core from the store, as the driver does.

        The process lives on, so its bonds stay, and so does the state that it has applied. `damage`
        changes the store while it is closed.
        """
        assert node.core is not None
        view, bonds = node.core.view, node.bonds
        self.trace_event(f"{node.name} reopens its store")
        self.ledger.counts["reopens"] += 1
        node.applied = max(node.applied, view.applicable_index)
        node.stop()
        if damage is not None:
            damage()
        cluster = self.ledger.cluster(view.cluster_id) if node.applied else None
        if node.applied > node.store.last:
            self.ledger.counts["applied entries lost"] += 1
        stops.update_holders(self.ledger, node, list(self.nodes.values()))
        try:
            node.start(self.now, self.rng, cluster)
        except ClusterLost as error:
            self._stop(node, error)
            return
        node.bonds = bonds
        self.step(node, [Bonded(peer) for peer in sorted(bonds)])

    def _stop(self, node: SimNode, error: ClusterLost | StoragePoisoned) -> None:
        """End a node whose core has refused to go on. Only an operator could start it again."""
        stops.check_stop(self.ledger, node, error, list(self.nodes.values()))
        self.on_stop(node, error)
        node.stop()
        node.left = True
        self._close_bonds(node, goodbye=False)

    def on_stop(self, node: SimNode, error: Exception) -> None:
        """Record that a node stops with an error. Subclasses override this hook."""
        self.trace_event(f"{node.name} stops with {type(error).__name__}")
        self.ledger.counts[f"stops with {type(error).__name__}"] += 1

    def crash(
        self, node: SimNode, *, persist_write: bool | None = None, goodbye: bool = False
    ) -> None:
        """Kill a process. The write in flight may or may not reach the disk.

        With `goodbye`, the peers that see its connections close also receive a goodbye.
        """
        if not node.up:
            return
        writing = node.stop()
        persists = self.rng.random() < 0.5 if persist_write is None else persist_write
        self.trace_event(
            f"{node.name} crashes{', its last write persists' if writing and persists else ''}"
        )
        if writing is not None and persists:
            self.commit(node, writing)
        self._close_bonds(node, goodbye=goodbye)

    def _close_bonds(self, node: SimNode, *, goodbye: bool) -> None:
        died = self.rng.random() < 0.7
        for other in self.nodes.values():
            if other.up and node.peer in other.bonds:
                delay = self.rng.random() * (0.02 if died else 1.5)
                self.after(delay, partial(self.unbond, other, node.peer, died, died and goodbye))

    # -- stepping -----------------------------------------------------------------------------------

    def step(self, node: SimNode, inputs: Sequence[Input]) -> None:
        """Step a node with the given inputs and perform its effects."""
        if not node.up:
            return
        if node.paused:
            node.queued.extend(inputs)
            return
        core = node.core
        assert core is not None
        self.steps += 1
        before = core.view
        try:
            effects = node.step(inputs, self.now)
        except Violation:
            raise
        except (ClusterLost, StoragePoisoned) as error:
            self._stop(node, error)
            return
        except Exception as error:  # the core must raise nothing else
            raise Violation(Property.NO_BUG_REPORTED, f"{node.name} raises {error!r}") from error
        committed = node.commit
        if effects.reset_machine:
            node.applied = 0
        view = monitor.after_step(self.ledger, node, effects, before)
        if view.is_leader and view.configuration is not before.configuration:
            self._check_removal(node, before, view)
        self.trace_event(
            f"{node.name} {view.role} t{view.term} i{view.last_index} c{view.commit_index} "
            f"#{node.log.last.checksum:08x} {len(effects.send)}"
        )
        self.observe(node, inputs, before, effects)
        for each in self.nodes.values() if node.commit > committed else [node]:
            check_lease(self.ledger, each, each.clock(self.now))
        self.snapshots.after_step(node, view, effects)
        self._perform(node, effects)
        if node.commit > committed:
            self.workload.on_commit(node)

    def _check_removal(self, leader: SimNode, before: View, view: View) -> None:
        """Check the new configuration of a leader, if that leader has removed a voter."""
        assert leader.core is not None
        core = leader.core._core
        is_own = leader.log.term_at(core.config_index) == view.term
        if is_own and set(view.configuration.voters) < set(before.configuration.voters):
            since = leader.clock(self.now) - core.parameters.election_timeout
            leader.contacts.check_removal(self.ledger, leader, view.configuration, since)

    def _perform(self, node: SimNode, effects: Effects) -> None:
        if effects.write is not None:
            self.write(node, effects.write)
        for outgoing in effects.send:
            self.send(node, outgoing)
        for fetch in effects.fetch:
            self._fetch(node, fetch)
        for answer in effects.results:
            self.workload.on_result(node, answer)
        while self.workload.gone:
            self.faults.on_left(self.workload.gone.pop())
        self._wake(node, node.time_of(effects.deadline))

    def _wake(self, node: SimNode, deadline: float) -> None:
        """Schedule a step at the node's deadline.

        If the deadline has moved later, the pending timer is kept and rescheduled when it fires.
        That keeps the number of events small.
        """
        node.deadline = deadline
        if deadline >= node.wake_at or deadline == float("inf"):
            return
        node.wake_at = deadline
        generation = node.generation

        def wake() -> None:
            if node.generation != generation or not node.up or node.wake_at > self.now:
                return
            node.wake_at = float("inf")
            if node.deadline <= self.now:
                self.step(node, ())
            else:
                self._wake(node, node.deadline)

        self.at(deadline, wake)

    # -- disk --------------------------------------------------------------------------------------

    def write(self, node: SimNode, write: Persist) -> None:
        node.writing = write
        low, high = node.disk_seconds
        generation = node.generation

        def done() -> None:
            if node.generation == generation and node.writing is write:
                node.writing = None
                self.commit(node, write)
                self.step(node, (Persisted(write.sequence),))

        self.after(low + (high - low) * self.rng.random(), done)

    def commit(self, node: SimNode, write: Persist) -> None:
        monitor.before_write(self.ledger, node, write.batch)
        node.store.apply(write.batch)
        monitor.after_write(self.ledger, node, write.batch)

    def _fetch(self, node: SimNode, fetch: Fetch) -> None:
        generation = node.generation

        def done() -> None:
            if node.generation != generation or not node.up:
                return
            entries = node.store.fetch(fetch.first, fetch.last, fetch.limit)
            self.step(node, (Fetched(fetch.first, entries),))

        self.after(0.001 + 0.01 * self.rng.random(), done)

    # -- links --------------------------------------------------------------------------------------

    def send(self, node: SimNode, outgoing: Outgoing) -> None:
        receiver = self.nodes.get(outgoing.peer)
        if receiver is None or outgoing.peer not in node.bonds:
            return
        for delay in self.network.delays(node.peer, outgoing.peer):
            received = (Received(outgoing.envelope),)
            self.after(delay, partial(self._deliver, node, receiver, received))

    def _deliver(self, sender: SimNode, receiver: SimNode, received: tuple[Received]) -> None:
        if receiver.up and sender.peer in receiver.bonds:
            self.step(receiver, received)

    def _dial(self) -> None:
        """Bond every pair of running nodes that can reach each other."""
        self.after(DIAL_SECONDS, self._dial)
        nodes = list(self.nodes.values())
        for at, one in enumerate(nodes):
            for other in nodes[at + 1 :]:
                if not (one.up and other.up and self.network.is_connected(one.peer, other.peer)):
                    continue
                if other.peer in one.bonds and one.peer in other.bonds:
                    continue
                if one.paused or other.paused:
                    continue
                self.bond(one, other)
                self.bond(other, one)

    def bond(self, node: SimNode, other: SimNode) -> None:
        """Create one end of a new bond, replacing a stale one."""
        self.unbond(node, other.peer, died=True)
        node.bonds.add(other.peer)
        self.step(node, (Bonded(other.peer),))

    def unbond(self, node: SimNode, peer: bytes, died: bool, goodbye: bool = False) -> None:
        """Close one end of a bond."""
        if node.up and peer in node.bonds:
            node.bonds.discard(peer)
            self.step(node, (Unbonded(peer, died, goodbye),))

    # -- tracing -----------------------------------------------------------------------------------

    def observe(
        self, node: SimNode, inputs: Sequence[Input], before: View, effects: Effects
    ) -> None:
        """Write the inputs and effects of a step to the trace. Subclasses override this hook."""
        del before
        if self._trace is None:
            return
        show, out = self.show, self._trace
        lines = [f"<- {self._input(item)}" for item in inputs]
        lines += [
            f"-> {self.show.names.peers[outgoing.peer]} {show.body(outgoing.envelope.body)}"
            for outgoing in effects.send
        ]
        if effects.write is not None:
            lines.append(f"writes {show.batch(effects.write.batch)}")
        lines += [f"reports {event.kind}: {event.detail}" for event in effects.events]
        lines += [f"answers {answer.token}: {show.answer(answer)}" for answer in effects.results]
        for line in lines:
            print(f"            {node.name} {line}", file=out)

    def _input(self, item: Input) -> str:
        if isinstance(item, Received):
            sender = self.show.names.replica(item.envelope.sender)
            return f"{sender} {self.show.body(item.envelope.body)}"
        return type(item).__name__
