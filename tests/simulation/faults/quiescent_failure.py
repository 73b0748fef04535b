"""A liveness check: the leader of a quiescent group fails, and no request wakes the group."""

from collections.abc import Callable
from typing import Final

from mosaik.consensus.state.log_time import STEP_AFTER
from tests.simulation.checks import Property
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["check_quiescent_failure"]

#: Virtual seconds within which an idle group must be quiescent. It wakes when log time catches up with
#: the wall clocks, and a learner takes ten heartbeats.
_QUIESCENCE_TIMEOUT: Final = STEP_AFTER + 10.0
#: Virtual seconds within which there must be a new leader, as after a failure with heartbeats.
_FAILOVER_TIMEOUT: Final = 4.0
_POLL_SECONDS: Final = 0.25

_Undo = Callable[[], object]


def check_quiescent_failure(world: World) -> None:
    """Wait until the group is quiescent, fail its leader, require a failover, and undo the failure.

    Raises:
        Violation: The group did not become quiescent, or did not replace its leader in time.
    """
    _require_soon(
        world,
        lambda: all(node.is_quiescent for node in world.nodes),
        _QUIESCENCE_TIMEOUT,
        "the idle group does not become quiescent",
    )
    leader = next(node for node in world.nodes if node.is_leader)
    if len(leader.configuration.voters) < 3:
        return
    fail = world.rng.choice([_cut_power, _pause, _block_outgoing, _block_incoming])
    failure = f"{fail.__name__.strip('_').replace('_', ' ')} {leader.name}"
    world.trace(f"quiescent failure: {failure}")
    world.ledger.counts["quiescent failures"] += 1
    undo = fail(world, leader)

    def is_replaced() -> bool:
        has_successor = any(node.is_leader for node in world.nodes if node is not leader)
        return has_successor and (fail is _pause or not leader.is_leader)

    problem = f"the leader of the quiescent group was not replaced after: {failure}"
    _require_soon(world, is_replaced, _FAILOVER_TIMEOUT, problem)
    undo()


def _require_soon(world: World, holds: Callable[[], bool], timeout: float, problem: str) -> None:
    deadline = world.now + timeout
    while not holds() and world.now < deadline:
        world.run_for(_POLL_SECONDS)
    world.ledger.require(holds(), Property.LIVENESS, problem)


def _cut_power(_: World, leader: SimNode) -> _Undo:
    leader.crash(persist_write=True, power_loss=True)
    return leader.start


def _pause(_: World, leader: SimNode) -> _Undo:
    assert leader.loop is not None
    leader.loop.pause()
    return leader.loop.resume


def _block_outgoing(world: World, leader: SimNode) -> _Undo:
    others = [node.peer for node in world.nodes if node is not leader]
    return world.network.partition([leader.peer], others, one_way=True)


def _block_incoming(world: World, leader: SimNode) -> _Undo:
    others = [node.peer for node in world.nodes if node is not leader]
    return world.network.partition(others, [leader.peer], one_way=True)
