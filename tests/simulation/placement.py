"""Liveness checks of scenarios with zones: a quiet group spreads its votes, and drops absent learners."""

from collections.abc import Callable, Sequence
from itertools import combinations
from typing import Final

from tests.simulation.checks import Property
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["check_absent_learner_is_removed", "check_votes_stay", "placement_problem"]

#: Virtual seconds that exceed both `dead_voter_timeout` and the delay of a move.
_QUIET_SECONDS: Final = 10.0


def _survives_each_zone(voters: Sequence[SimNode]) -> bool:
    return all(2 * sum(each.zone != lost.zone for each in voters) > len(voters) for lost in voters)


def placement_problem(voters: Sequence[SimNode], eligible: Sequence[SimNode], limit: int) -> str:
    """Compare the voters with every possible choice. Return how they fall short, or an empty string."""
    most = min(limit, len(eligible))
    sizes = [
        size
        for size in range(1, most + 1)
        if any(map(_survives_each_zone, combinations(eligible, size)))
    ]
    if len(voters) == max(sizes, default=most) and (not sizes or _survives_each_zone(voters)):
        return ""
    held, possible = (sorted(node.zone for node in nodes) for nodes in (voters, eligible))
    return f"the votes are in the zones {held}, of {possible} with max_voters={limit}"


def check_votes_stay(world: World) -> None:
    """Require that a group that has converged changes its configuration no more."""
    before = world.ledger.counts["config changes"]
    world.run_for(_QUIET_SECONDS)
    changes = world.ledger.counts["config changes"] - before
    world.ledger.require(not changes, Property.LIVENESS, f"a quiet group made {changes} changes")


def check_absent_learner_is_removed(world: World, converge: Callable[[World], None]) -> None:
    """Keep a learner down. Require that it alone is removed, and that it rejoins."""
    leader = next(node for node in world.nodes if node.is_leader)
    before = leader.configuration
    learners = [node for node in world.nodes if node.replica in before.learners]
    if not learners:
        return
    node = world.rng.choice(learners)
    expected = before.without(node.replica).members
    node.crash(persist_write=True)
    world.run_for(_QUIET_SECONDS)
    world.ledger.counts["absent learners removed"] += 1
    world.ledger.require(
        leader.configuration.members == expected,
        Property.LIVENESS,
        f"the learner {node.name} has been down for {_QUIET_SECONDS:g} s: {leader.configuration}",
    )
    node.start()
    converge(world)
