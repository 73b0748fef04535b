"""One deterministic run of a complete group.

Theory of operation
-------------------
Each node runs the production code for discovery, bonds, consensus, storage and the state machine on
an event loop of its own. Only the clock, the network, the disks and the writer thread are simulated
(`world`). One scheduler drives all event loops, and every random choice derives from the seed.

A run has three phases:

1. Start. The initial nodes start. With `Scenario.split_bootstrap` they do so in a partitioned network.
2. Faults. Clients send requests (`workload`) while faults are injected (`faults`). A fault never
   destroys enough data to lose an acknowledged command, unless the scenario asks for quorum loss.
3. Recovery. All faults stop. The group must serve again within a bounded time, all state machines
   must be equal, and the client history must be linearizable (`liveness`). In one run of three, the
   group must first recover while the writes go on (`under_load`).

With `Scenario.coordination` the clients are processes of their own, which suffer faults too
(`workload.coordination`). With `Scenario.machine` the group runs a `Machine` (`workload.box_office`).
With `Scenario.key_limit`, further callers reuse idempotency keys and purge the group (`workload.keys`).
With `Scenario.floods`, producers offer more commands than the group can apply (`workload.floods`).

Safety properties (`checks`) are checked in every phase: after each step of a consensus core, before
and after each write to disk, and on each response to a client.
"""

from typing import Any, Final, TextIO

from mosaik.groups import Group
from tests.simulation.checks import Property, versions
from tests.simulation.faults.broken_code import BrokenCode
from tests.simulation.faults.budget import FaultBudget
from tests.simulation.faults.injector import FaultInjector
from tests.simulation.faults.operator import Operator
from tests.simulation.faults.quorum_loss import QuorumLoss
from tests.simulation.faults.rollout import Rollout
from tests.simulation.faults.split_bootstrap import run_split_bootstrap
from tests.simulation.liveness import check_recovery, require_convergence
from tests.simulation.scenario import Scenario
from tests.simulation.under_load import (
    check_recovery_beside_clients,
    check_recovery_under_full_load,
)
from tests.simulation.workload.box_office import OfficeWorkload
from tests.simulation.workload.clients import Clients
from tests.simulation.workload.companion import Companion
from tests.simulation.workload.coordination import CoordinationWorkload
from tests.simulation.workload.floods import Floods
from tests.simulation.workload.keys import KeyWorkload
from tests.simulation.workload.loading import check_loading
from tests.simulation.workload.pending_calls import PendingCalls
from tests.simulation.workload.readers import Readers
from tests.simulation.workload.sessions import SessionClients
from tests.simulation.workload.workers import Workers
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["Simulation"]

#: The fault phase fails if it has not reached its minimums after this multiple of its duration.
_MAX_OVERRUN: Final = 10
_POLL_SECONDS: Final = 1.0
#: Virtual seconds for which clients keep sending requests after a quorum loss.
_QUORUM_LOSS_SECONDS: Final = 30.0


class Simulation:
    """One simulation run. Most callers use `run_seed` instead.

    Args:
        seed: Determines every random choice of the run.
        scenario: Overrides the scenario that the seed draws.
        trace: A stream that receives one line per event.
        ignored: Properties that are not checked. Tests use this to let a planted bug get past the
            property that detects it first.

    Attributes:
        scenario: The parameters of the run.
        world: The nodes, the network, the clock and the trace.
        ledger: Everything that the checks have observed, including the coverage counters.
        clients: The clients and their recorded history.
    """

    def __init__(
        self,
        seed: int,
        scenario: Scenario | None = None,
        *,
        trace: TextIO | None = None,
        ignored: frozenset[Property] = frozenset(),
    ) -> None:
        self.seed: Final = seed
        self.world: Final = World(seed, scenario, self, ignored)
        if trace is not None:
            self.world.trace_hooks.append(lambda line: print(line, file=trace))
        self.scenario: Final = self.world.scenario
        self.ledger: Final = self.world.ledger
        self.clients: Final = Clients(self.world)
        self._coordination: Final = CoordinationWorkload(self.world)
        self._office: Final = OfficeWorkload(self.world)
        self._keys: Final = KeyWorkload(self.world)
        self._pending: Final = PendingCalls()
        self._sessions: Final = SessionClients(self.world, self.clients, self._pending)
        budget = FaultBudget(self.world)
        self.operator: Final = Operator(self.world, budget, self._pending)
        self.faults: Final = FaultInjector(self.world, budget, self.operator, self.clients)
        self.quorum_loss: Final = QuorumLoss(self.world, self.faults, self.operator, self.clients)
        self._rollout: Final = Rollout(self.world, self.faults)
        self._broken_code: Final = BrokenCode(self.world, self.faults)
        self._floods: Final = Floods(self.world, self.faults)
        self._fault_phase_start = 0.0
        self._fault_phase_end: float | None = None

    def run(self) -> Simulation:
        """Run all phases and return this simulation.

        Raises:
            Violation: A safety property was violated, or the group did not recover.
        """
        with self.world.activate():
            self._start_nodes()
            self._run_fault_phase()
            self.faults.stop()
            if self.scenario.recovers_under_load:
                check_recovery_beside_clients(self.world)
            if self.scenario.coordination:
                self._finish_coordination()
            elif self.scenario.machine:
                self._finish_machine()
            else:
                self._run_recovery_phase()
            self._floods.check()
        return self

    @property
    def fault_phase_seconds(self) -> float:
        """The duration of the fault phase so far, in virtual seconds."""
        end = self.world.now if self._fault_phase_end is None else self._fault_phase_end
        return end - self._fault_phase_start

    def _start_nodes(self) -> None:
        scenario = self.scenario
        release = self._rollout.draw_first_release()
        for number in range(scenario.initial_voters + scenario.initial_learners):
            node = self.world.add_node()
            node.disk.volatile = scenario.is_volatile or number >= scenario.initial_voters
            node.release = release
            node.start()
        if scenario.split_bootstrap:
            run_split_bootstrap(self.world, self.clients)

    def _run_fault_phase(self) -> None:
        scenario, world = self.scenario, self.world
        self._fault_phase_start = world.now
        world.network.quality = scenario.network
        if scenario.coordination:
            self._coordination.start()
        elif scenario.machine:
            self._office.start()
        else:
            self.clients.start(scenario.clients)
        if scenario.key_limit:
            self._keys.start()
        if scenario.floods:
            self._floods.start()
        self.faults.start()
        if scenario.leases:
            Readers(world, self.faults).start()
        if scenario.witnesses:
            Workers(world, self.faults).start()
        if scenario.quorum_loss:
            self.quorum_loss.schedule()
        if scenario.upgrades:
            self._rollout.start()
        if scenario.exceptions:
            self._broken_code.start()
        world.run_for(scenario.seconds)
        while not self._has_reached_minimums():
            self.ledger.require(
                world.now < _MAX_OVERRUN * scenario.seconds,
                Property.LIVENESS,
                f"only {self.ledger.counts['acknowledged']} commands and {self.faults.count} "
                f"faults in {world.now:.0f} s",
            )
            for node in world.nodes:
                # Nodes whose wall clocks are years apart might never discover each other again.
                node.sync_wall_clock()
            world.run_for(_POLL_SECONDS)
        self._fault_phase_end = world.now
        self._keys.active = False
        self._floods.stop()

    def _has_reached_minimums(self) -> bool:
        scenario = self.scenario
        if scenario.quorum_loss:
            return self.quorum_loss.has_occurred
        return (
            self.ledger.counts["acknowledged"] >= scenario.min_commands
            and self.faults.count >= scenario.min_faults
        )

    def _finish_coordination(self) -> None:
        self._coordination.active = False
        require_convergence(self.world)
        self._coordination.finish()

    def _finish_machine(self) -> None:
        self._office.active = False
        self._rollout.finish()
        require_convergence(self.world)
        self._office.drain()
        self._office.check_log()
        self._keys.check()

    def _run_recovery_phase(self) -> None:
        quorum_lost = self.scenario.quorum_loss
        failed = 0
        if quorum_lost:
            # The clients keep running, so that the group has requests to reject.
            self.quorum_loss.start_counting_errors()
            self.world.run_for(_QUORUM_LOSS_SECONDS)
            self.clients.stop()
        else:
            self.clients.stop()
            if self.scenario.upgrades:
                versions.check_commands(self.ledger)
                self._rollout.finish()
            if self.scenario.recovers_under_load:
                check_recovery_under_full_load(self.world)
            failed = check_recovery(self.world, self.clients)
        unanswered = self.clients.drain()
        if not quorum_lost:
            unanswered += self._pending.unanswered()

        # A wrong result says more about a bug than a missing one, so it is checked first.
        if self.scenario.upgrades:
            versions.check_commands(self.ledger)
        self._keys.check()
        self.clients.check_results()
        if quorum_lost:
            self.quorum_loss.check_requests_rejected()
        self.ledger.require(
            not unanswered,
            Property.ANSWERED,
            f"{len(unanswered)} calls never completed, for example {unanswered[:1]}",
        )
        self.ledger.require(
            not failed,
            Property.LIVENESS,
            f"{failed} requests failed or timed out after the group had recovered",
        )

    # -- NodeListener -------------------------------------------------------------------------------

    async def on_joined(self, node: SimNode, group: Group[Any, Any, Any]) -> None:
        check_loading(self.world, node, group)
        if self.scenario.companion:
            Companion(self.world, node)
        if self.scenario.has_map:
            await self._sessions.run(node, group)

    def on_crashed(self, node: SimNode) -> None:
        self.clients.on_crashed(node)

    def on_terminated(self, node: SimNode, cause: BaseException | None) -> None:
        self._broken_code.on_terminated(node, cause)
        self.operator.on_terminated(node, cause)

    def on_quarantined(self, node: SimNode) -> None:
        self.operator.on_quarantined(node)
