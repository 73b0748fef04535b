"""A fault that exceeds the budget. The group must stop serving and never return a wrong result."""

from typing import Final

from mosaik.primitives.membership import Replica
from tests.simulation.checks import Property
from tests.simulation.faults.corruption import corrupt_tail, flip_bit_near_end
from tests.simulation.faults.injector import FaultInjector
from tests.simulation.faults.operator import Operator
from tests.simulation.workload.clients import Clients
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["QuorumLoss"]

#: Virtual seconds for which one voter is partitioned before the tails of the others are corrupted.
_LAG_SECONDS: Final = 1.2
#: The virtual time at which random faults stop if there are still fewer than three voters. Two voters
#: stall whenever one of them fails, so constant faults can keep them from promoting a third.
_STOP_FAULTS_AT: Final = 60.0


class QuorumLoss:
    """A one-time fault that wipes the disks, or corrupts the log tails, of a majority of the voters."""

    def __init__(
        self, world: World, faults: FaultInjector, operator: Operator, clients: Clients
    ) -> None:
        self._world: Final = world
        self._rng: Final = world.rng
        self._faults: Final = faults
        self._operator: Final = operator
        self._clients: Final = clients
        #: The order of the last request that was sent before the loss.
        self._last_order: int | None = None
        self._errors_before = 0

    @property
    def has_occurred(self) -> bool:
        """Whether the fault has destroyed the majority's data. It first waits for three voters."""
        return self._last_order is not None

    def schedule(self) -> None:
        """Schedule the fault at a random time."""
        self._world.scheduler.at(self._rng.uniform(10.0, 20.0), self._inject)

    def _inject(self) -> None:
        """Destroy data on a majority of the voters at once, and leave at least one voter intact."""
        world = self._world
        leader = world.random_leader()
        replicas = leader.configuration.voters if leader is not None else ()
        # A voter whose node has become a new replica cannot be the intact one.
        voters = [node for node in world.nodes if _replica_on_disk(node) in replicas]
        if len(replicas) < 3 or len(voters) < len(replicas):
            if self._faults.active and world.now >= _STOP_FAULTS_AT:
                self._faults.stop()
            world.scheduler.after(0.5, self._inject)
            return
        self._operator.hands_off = True
        # The survivors must stay reachable. Empty nodes that meet no member of the old cluster are
        # allowed to bootstrap a new one.
        self._faults.stop()
        if world.scenario.corrupt_tails:
            self._corrupt_tails(voters)
        else:
            self._wipe(self._rng.sample(voters, len(voters) // 2 + 1))

    def _wipe(self, victims: list[SimNode]) -> None:
        for node in victims:
            node.crash(persist_write=False)
            node.disk.wipe()
            self._restart_later(node)
        self._record("a majority of the disks is wiped")

    def _corrupt_tails(self, voters: list[SimNode]) -> None:
        """Let one voter fall behind, then corrupt what the others committed without it."""
        lagging = self._rng.choice(voters)
        others = [node.peer for node in self._world.nodes if node is not lagging]
        heal = self._world.network.partition([lagging.peer], others, one_way=False)

        def corrupt() -> None:
            for node in voters:
                if node is not lagging:
                    node.crash(persist_write=True)
                    corrupt_tail(node.disk, flip_bit_near_end, self._rng)
                    self._restart_later(node)
            heal()
            self._record("a majority of the log tails is corrupt")

        self._world.scheduler.after(_LAG_SECONDS, corrupt)

    def _restart_later(self, node: SimNode) -> None:
        self._world.scheduler.after(self._rng.uniform(0.05, 3.0), node.start)

    def _record(self, description: str) -> None:
        self._last_order = self._clients.last_order
        self._world.trace(f"fault: {description}")

    def start_counting_errors(self) -> None:
        """Start the period in which clients must receive errors."""
        self._errors_before = self._count_errors()

    def _count_errors(self) -> int:
        counts = self._world.ledger.counts
        return sum(count for name, count in counts.items() if name.startswith("error: "))

    def check_requests_rejected(self) -> None:
        """Require that commands sent after the loss failed with an error.

        Earlier commands may still succeed, because their messages may have been in flight. After tail
        corruption the group may even continue, if the lost entries were never acknowledged. The safety
        properties cover that case.

        Raises:
            Violation: A command was acknowledged, or no client received an error.
        """
        world, last_order = self._world, self._last_order
        world.ledger.require(
            last_order is not None, Property.LIVENESS, "the quorum loss was never injected"
        )
        if world.scenario.corrupt_tails:
            return
        world.ledger.require(
            self._count_errors() > self._errors_before
            or not any(node.is_serving for node in world.nodes),
            Property.STOPS_ON_QUORUM_LOSS,
            "no request failed with an error after the quorum was lost",
        )
        acknowledged = self._clients.results.count_acknowledged_after(last_order or 0)
        world.ledger.require(
            not acknowledged,
            Property.STOPS_ON_QUORUM_LOSS,
            f"{acknowledged} commands were sent and acknowledged after the quorum was lost",
        )


def _replica_on_disk(node: SimNode) -> Replica | None:
    if node.disk.contents is None:
        return None
    hard_state = node.disk.contents.hard_state
    return Replica(node.peer, hard_state.store, hard_state.incarnation)
