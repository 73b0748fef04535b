"""After the faults: does the group serve again, and is everything there?"""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import product
from typing import TYPE_CHECKING, Any, Final

from mosaik.consensus.membership import durability
from mosaik.errors import ClusterLost, GroupTerminated
from mosaik.machines import Map
from mosaik.primitives.membership import Configuration, Member, Role
from mosaik.testing.simulation.checks import Property
from mosaik.testing.simulation.faults.max_failures import do_without_some
from mosaik.testing.simulation.faults.scattered_corruption import scatter_damage
from mosaik.testing.simulation.world.node import SimNode

if TYPE_CHECKING:
    from mosaik.testing.simulation.simulation import Simulation

__all__ = ["settle"]

#: Virtual seconds within which a healed group must serve at every node.
LIMIT: Final = 60.0
_LOOK_EVERY: Final = 0.25
#: Virtual seconds within which it does when no disk was harmed.
_AFTER_NO_HARM: Final = 15.0
#: Virtual seconds after which a dead voter's place is given away; and the share of runs that look at this.
_GIVEN_AWAY: Final = 10.0
_STAYS_AWAY: Final = 0.2
#: Virtual seconds within which a voter that said goodbye is replaced; less than ``dead_voter_timeout``.
_REPLACED: Final = 4.0
#: The share of the runs in which no disk stays whole.
_SCATTERED: Final = 0.25
#: The key that is only written here.
_PROBE: Final = "probe"
#: Virtual seconds within which it answers what it is asked last.
_ANSWERED: Final = 4.0


def settle(simulation: Simulation) -> None:
    """Runs until the group is live again, then judges what clients were told.

    Raises:
        Violation: it does not come back, or something is not there.
    """
    simulation.faults.stop()
    refused = 0
    if simulation.scenario.quorum_loss:
        # Clients go on asking: a group that nobody asks refuses nobody.
        simulation.quorum_loss.healed()
        simulation.run_for(LIMIT / 2)
        simulation.clients.stop()
    else:
        simulation.clients.stop()
        _come_back(simulation)
        do_without_some(simulation, partial(_probe, simulation))
        _come_back(simulation, _AFTER_NO_HARM)
        if simulation.chance.random() < _STAYS_AWAY:
            _give_a_place_away(simulation)
        _replace_after_goodbye(simulation)
        if simulation.chance.random() < _SCATTERED and not simulation.scenario.in_memory:
            scatter_damage(simulation)
            _come_back(simulation)
        refused = _ask_last(simulation)
    unanswered = simulation.clients.hear_the_last()
    if not simulation.scenario.quorum_loss:
        unanswered += simulation.waiting.unanswered()
    # First what was answered wrongly: it says more than what was not answered.
    simulation.clients.answers.judge(simulation.clients.recorded.operations())
    if simulation.scenario.quorum_loss:
        simulation.quorum_loss.require_refusal()
    simulation.ledger.require(
        not unanswered,
        Property.ANSWERED,
        f"{len(unanswered)} never heard, such as {unanswered[:1]}",
    )
    simulation.ledger.require(
        not refused,
        Property.LIVENESS,
        f"{refused} who asked after the group had come back were refused, or got no answer",
    )


def _come_back(simulation: Simulation, limit: float = LIMIT) -> None:
    deadline = simulation.scheduler.now + limit
    probes: dict[SimNode, int] = {}
    reason = "it was never looked at"
    while reason and simulation.scheduler.now < deadline:
        simulation.run_for(_LOOK_EVERY)
        reason = _why_not(simulation, probes)
    simulation.ledger.require(not reason, Property.LIVENESS, f"after {limit:g} s: {reason}")


def _give_a_place_away(simulation: Simulation) -> None:
    """A voter that stays dead loses its vote, if it can be done without or somebody takes its place."""
    leader = next(node for node in simulation.nodes if node.leading)
    assert leader.core is not None
    configuration = leader.core.view.configuration
    voters = [node for node in simulation.nodes if node.replica in configuration.voters]
    if len(voters) < 4 and not _substitutes(simulation, configuration):
        return
    dead = next(node for node in voters if node is not leader)
    replica = dead.replica
    dead.crash(lands=True)
    simulation.run_for(_GIVEN_AWAY)
    present = next(
        node.core.view.configuration for node in simulation.nodes if node.core is not None
    )
    simulation.ledger.counts["places given away"] += 1
    simulation.ledger.require(
        replica not in present.voters,
        Property.LIVENESS,
        f"{dead.name} is dead for {_GIVEN_AWAY:g} s and still has a vote",
    )
    dead.start()
    _come_back(simulation)


def _substitutes(simulation: Simulation, configuration: Configuration) -> list[Member]:
    """Return the running learners that may take the place of a voter."""
    running = {node.replica for node in simulation.running()}
    return [
        member
        for member in configuration.members
        if member.role is Role.LEARNER
        and member.replica in running
        and not member.observer
        and durability.may_vote(configuration, member)
    ]


def _replace_after_goodbye(simulation: Simulation) -> None:
    """Close the group on a voter, if a learner is ready, and require that the learner gets its place soon."""
    leader = next(node for node in simulation.nodes if node.leading)
    assert leader.core is not None
    before = leader.core.view.configuration
    if not before.durable or len(before.voters) < 3 or not _substitutes(simulation, before):
        return
    node = simulation.chance.choice([n for n in simulation.nodes if n.replica in before.voters])
    replica, loop, group = node.replica, node.loop, node.group
    assert loop is not None
    assert group is not None
    node.closing = True
    loop.call_soon(lambda: loop.create_task(group.close()))
    simulation.run_for(_REPLACED)
    node.crash(lands=True)
    after = next(n.core.view.configuration for n in simulation.nodes if n.core is not None)
    simulation.ledger.counts["replaced after a goodbye"] += 1
    simulation.ledger.require(
        replica not in after.voters and len(after.voters) >= len(before.voters),
        Property.LIVENESS,
        f"{node.name} said goodbye {_REPLACED:g} s ago and no learner has its place: {after}",
    )
    node.start()
    _come_back(simulation)


def _why_not(simulation: Simulation, probes: dict[SimNode, int]) -> str:
    """Why the group is not live yet; empty when it is."""
    staying = [node for node in simulation.nodes if not node.left]
    for node in staying:
        if not node.serving or node.group is None or node.core is None:
            return f"{node.name} does not serve"
    for node in staying:
        # Each node must get a command through, by its own handle.
        if node not in probes:
            _probe(simulation, node, probes)
        if not probes[node]:
            return f"{node.name} gets no command through"
    histories = {node.cluster_id for node in staying}
    if len(histories) > 1:
        return f"{len(histories)} histories"
    chain = simulation.ledger.cluster(staying[0].cluster_id).chain
    for node in staying:
        assert node.group is not None
        if node.group.committed != len(chain) or node.log.last_index != len(chain):
            return f"{node.name} has applied {node.group.committed} of {len(chain)}"
    for node in staying:
        # Else the group holds together by its leader alone.
        assert node.group is not None
        bonds = node.group.bonds()
        others = [other for other in staying if other is not node]
        if apart := [other.name for other in others if not bonds.contains_peer(other.peer)]:
            return f"{node.name} is not bonded with {apart}"
    leaders = [node for node in staying if node.leading]
    if len(leaders) != 1:
        return f"leaders: {[node.name for node in leaders]}"
    return _what_is_missing(simulation, leaders[0], staying)


def _what_is_missing(simulation: Simulation, leader: SimNode, staying: list[SimNode]) -> str:
    """What keeps the group from bearing as much again as it could; empty when nothing does."""
    assert leader.core is not None
    voters = set(leader.core.view.configuration.voters)
    able = {node.replica: node.disk.volatile for node in staying if not node.observer}
    if strangers := voters - able.keys():
        return f"{strangers} have a vote, and are nobody"
    durable = leader.core.view.configuration.durable
    could = sum(not (durable and volatile) for volatile in able.values())
    if len(voters) < min(simulation.scenario.max_voters, could):
        return f"of {could} that could vote only {len(voters)} do"
    suspect = [node.name for node in staying if node.suspect]
    return f"{suspect} still miss a tail" if suspect else ""


def _probe(simulation: Simulation, node: SimNode, probes: dict[SimNode, int]) -> None:
    loop, group = node.loop, node.group
    assert loop is not None
    assert group is not None
    probes[node] = 0

    def answered(future: asyncio.Future[Any]) -> None:
        if future.exception() is None:
            probes[node] = int(future.result())
        else:
            again()

    def again() -> None:
        simulation.scheduler.after(_LOOK_EVERY, partial(probes.pop, node, None))

    with loop.running():
        try:
            group.execute(Map.Insert(_PROBE, len(probes))).add_done_callback(answered)
        except (GroupTerminated, ClusterLost):
            again()  # it is just leaving; or its disk was rolled back, and the operator has not looked yet


def _ask_last(simulation: Simulation) -> int:
    """Reads every key once more through each node: the clients' history ends with what is there now. Nothing
    else would tell that all disks lost the same: the nodes agree, in a history that is consistent.

    Some node is given a command, too. Nothing goes wrong any more, so that nobody may have to ask again.

    Returns:
        How many were refused, or got no answer.
    """
    recorded = simulation.clients.recorded
    # At each node a client of its own, after those that asked so far.
    askers = dict(enumerate(simulation.nodes, simulation.scenario.clients))
    keys = sorted({str(each.key) for each in recorded.operations()})
    asked: list[tuple[int, Any]] = [(asker, Map.Get(key)) for asker, key in product(askers, keys)]
    asked.append(
        (simulation.chance.choice(list(askers)), Map.Insert("last", simulation.clients.asked))
    )
    for asker, what in asked:
        if askers[asker].serving:
            simulation.clients.ask(asker, askers[asker], what)
    missing, deadline = len(asked), simulation.scheduler.now + _ANSWERED
    while missing and simulation.scheduler.now < deadline:
        simulation.run_for(_LOOK_EVERY)
        ended = [each for each in recorded.operations() if each.ended is not None]
        missing = len(asked) - sum(each.client in askers for each in ended)
    return missing
