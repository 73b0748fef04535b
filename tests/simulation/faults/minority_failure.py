"""A liveness check: the largest tolerable minority fails, including the leader.

A failure that destroys no data must cost no more than an election. The check runs on a healthy group
with no other faults. Its deadline is short, so that the group cannot pass by replacing the failed
voters or by waiting for some long timeout.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from mosaik.replica.log.io import WRITE_STALL_TIMEOUT
from tests.simulation.checks import Property
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["check_minority_failure"]

#: Virtual seconds within which each remaining voter must commit a command.
_FAILOVER_TIMEOUT: Final = 4.0
_POLL_SECONDS: Final = 0.25
#: Virtual seconds for which a write hangs.
_HANG_SECONDS: Final = 2 * WRITE_STALL_TIMEOUT

_Undo = Callable[[], object]
_Probe = Callable[[SimNode, dict[SimNode, int]], None]


def check_minority_failure(world: World, probe: _Probe) -> None:
    """Fail a minority of the voters in a random way, require a failover, and undo the failure.

    Args:
        probe: Proposes a command through a node, and stores its log index once it is applied.

    Raises:
        Violation: The remaining voters did not commit in time, or the old leader did not step down.
    """
    leader = next(node for node in world.nodes if node.is_leader)
    voters = leader.configuration.voters
    followers = [node for node in world.nodes if node.replica in voters and node is not leader]
    tolerated = (len(voters) - 1) // 2
    if not tolerated:
        return
    failed = [leader, *world.rng.sample(followers, tolerated - 1)]
    survivors = [node for node in followers if node not in failed]
    fail = world.rng.choice([_kill, _cut_power, _isolate, _hang_disks])
    failure = f"{fail.__name__.strip('_').replace('_', ' ')} {[node.name for node in failed]}"
    world.trace(f"minority failure: {failure}")
    undo = fail(world, failed)
    probes: dict[SimNode, int] = {}
    deadline = world.now + _FAILOVER_TIMEOUT + world.scenario.lease_wait
    while not all(map(probes.get, survivors)) and world.now < deadline:
        for node in survivors:
            if node not in probes:
                probe(node, probes)
        world.run_for(_POLL_SECONDS)
    world.ledger.require(
        all(map(probes.get, survivors)),
        Property.LIVENESS,
        f"{[node.name for node in survivors]} cannot commit after a minority failure: {failure}",
    )
    if fail in _STEP_DOWN_TIMEOUTS:
        world.run_for(_STEP_DOWN_TIMEOUTS[fail])
        world.ledger.require(
            not leader.is_leader,
            Property.LIVENESS,
            f"{leader.name} did not step down after a minority failure: {failure}",
        )
    if fail is _hang_disks:
        # The write cannot be undone. It stalls, and must return early in the next check.
        world.run_for(1.3 * WRITE_STALL_TIMEOUT)
    undo()


def _kill(_: World, nodes: Sequence[SimNode], /) -> _Undo:
    """Kill the processes. Peers see the connections close."""
    for node in nodes:
        node.crash(persist_write=True)
    return partial(_start_all, nodes)


def _cut_power(_: World, nodes: Sequence[SimNode], /) -> _Undo:
    """Stop the machines. Peers can detect that only by a timeout."""
    for node in nodes:
        node.crash(persist_write=True, power_loss=True)
    return partial(_start_all, nodes)


def _start_all(nodes: Sequence[SimNode]) -> None:
    for node in nodes:
        node.start()


def _isolate(world: World, nodes: Sequence[SimNode], /) -> _Undo:
    """Block the nodes' outgoing traffic, and in half of the cases their incoming traffic too."""
    others = [node.peer for node in world.nodes if node not in nodes]
    one_way = world.rng.random() < 0.5
    return world.network.partition([node.peer for node in nodes], others, one_way=one_way)


def _hang_disks(world: World, nodes: Sequence[SimNode], /) -> _Undo:
    """Make writes hang without reporting an error."""
    normal = nodes[0].disk.commit_seconds
    for node in nodes:
        node.disk.commit_seconds = (_HANG_SECONDS, _HANG_SECONDS)

    def undo() -> None:
        for node in nodes:
            node.disk.commit_seconds = normal
        world.run_for(_HANG_SECONDS)  # The writes that have begun still hang.

    return undo


#: For failures that the leader's process survives: virtual seconds from the failover to its step-down.
_STEP_DOWN_TIMEOUTS: Final = {_isolate: 0.75, _hang_disks: 2.0}
