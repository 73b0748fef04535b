"""How a pristine replica becomes a member of a history that exists.

It binds its life to one founded history, durably, and asks that history's leader to be a learner, again
with every heartbeat. Until the first AppendEntries came it may give up: then nothing of that history
was ever acknowledged by it, and its next life may choose anew.
"""

from __future__ import annotations

from mosaik.consensus.effects import EventKind
from mosaik.consensus.membership import incarnation as incarnations
from mosaik.consensus.messages import NOT_A_MEMBER, JoinReply, JoinRequest
from mosaik.consensus.state.core import Core, status_of
from mosaik.primitives.membership import Replica, Role

__all__ = ["leader_of", "on_join_reply", "tick"]


def tick(core: Core) -> None:
    """Chooses a history to join; asks to be let in; gives up what cannot be reached."""
    if core.quarantine or core.lost:
        return
    if core.pristine:
        if core.able:
            _ask_around(core)
            _choose(core)
    elif not core.left and not core.is_leader and _wants_in(core):
        _ask(core)


def _wants_in(core: Core) -> bool:
    """Whether it is outside, and not because it has asked for that: it would be let in again at once."""
    return not core.leave_tokens and _outside(core)


def _outside(core: Core) -> bool:
    """Whether this replica is no member, as far as it can tell.

    One that was removed while it was away does not hear of it: nobody speaks to it any more. So a
    member that hears nothing, while others say who leads, asks to join as it is. If it is still a
    member, the leader simply says so.
    """
    if core.attempt is not None and not core.bootstrapped and not _founded_without_us(core):
        return False
    silent = core.now >= core.included + core.parameters.bootstrap_timeout
    return silent or core.configuration.find(core.me) is None


def _founded_without_us(core: Core) -> bool:
    """Whether our attempt was founded, and this founder was given up before it heard of that."""
    return any(
        neighbour.cluster_id == core.cluster_id
        and neighbour.status is not None
        and neighbour.status.bootstrapped
        for neighbour in core.neighbours.values()
    )


def _ask_around(core: Core) -> None:
    """Asks everybody who they are, now and then: a status is said when something changes, and may have
    been lost."""
    if core.now >= core.asked_around + core.parameters.bootstrap_timeout:
        core.asked_around = core.now
        for peer in core.neighbours:
            core.send_peer(peer, status_of(core, asks=1))


def _choose(core: Core) -> None:
    """Binds to the founded history in sight; with client commands before without, then lowest id.

    One that was asked in vain has its next turn after all others: what is left of a group whose majority is
    gone for good answers for ever, and lets nobody in.
    """
    histories: dict[bytes, bool] = {}
    for neighbour in core.neighbours.values():
        status = neighbour.status
        if status is None or not status.bootstrapped or not status.member or status.lost:
            continue
        if neighbour.cluster_id in core.abandoned or not neighbour.cluster_id:
            continue
        histories[neighbour.cluster_id] = (
            histories.get(neighbour.cluster_id, False) or status.has_commands
        )
    if not histories:
        return
    living = sorted(cluster_id for cluster_id, has_client in histories.items() if has_client)
    if len(living) > 1:
        names = frozenset(living)
        if names != core.divergent:
            core.divergent = names
            shown = " and ".join(cluster_id[:5].hex() for cluster_id in living)
            core.report(EventKind.DIVERGENT_CLUSTER, f"{shown} both hold commands; joining neither")
        return
    # One with commands may merely be without a leader for a while, and whoever gives commands elsewhere then
    # parts the two for good.
    patience = core.parameters.dead_voter_timeout
    core.vain = {each: since for each, since in core.vain.items() if each in histories}
    given_up = {
        each
        for each, since in core.vain.items()
        if not histories[each] or core.now >= since + patience
    }
    if len(given_up) == len(histories):
        core.vain = {}
        given_up.clear()
    _bind(core, min(histories.keys() - given_up, key=lambda each: (not histories[each], each)))


def _bind(core: Core, cluster_id: bytes) -> None:
    core.cluster_id = cluster_id
    core.attempt = None
    core.term = 0
    core.voted_for = None
    core.join_since = core.now
    core.join_asked = float("-inf")
    core.heard_append = False
    core.mark_dirty()
    core.announce()
    core.report(EventKind.JOINED, f"asking to join history {cluster_id[:5].hex()}")


def _ask(core: Core) -> None:
    p = core.parameters
    if _gave_nothing(core) and core.now >= core.join_since + p.bootstrap_timeout:
        core.vain.setdefault(core.cluster_id, core.now)
        incarnations.end_incarnation(core)
        return
    if core.now < core.join_asked + p.heartbeat_interval:
        return
    core.join_asked = core.now
    target = leader_of(core)
    if target is not None:
        core.send(target, JoinRequest(core.member(Role.LEARNER)))
    elif core.now >= core.included + 4 * p.bootstrap_timeout:
        # A replica that was restored from a backup, for one, is in no configuration of its own log.
        core.lose_quorum(
            f"no leader of {core.cluster_id[:5].hex()} can be reached, who could let this replica in; if there "
            "is none any more, see `mosaik recover`, or `mosaik log restore --new-cluster`"
        )


def _gave_nothing(core: Core) -> bool:
    """Whether this life joined and never acknowledged anything, so that it may be ended."""
    empty = core.log.last_index == 0 and not core.suspect
    return core.attempt is None and empty and not core.heard_append


def leader_of(core: Core) -> Replica | None:
    """The bonded leader of our history: whoever is named for the highest term, and is still that replica."""
    ours = [n.status for n in core.neighbours.values() if n.cluster_id == core.cluster_id]
    named = [(core.term, core.leader), *((s.term, s.leader) for s in ours if s is not None)]
    chosen: Replica | None = None
    highest = -1
    for term, leader in named:
        if leader is None or leader == core.me or term <= highest:
            continue
        there = core.neighbours.get(leader.peer)
        if there is not None and there.replica in (None, leader):
            highest, chosen = term, leader
    return chosen


def on_join_reply(core: Core, sender: Replica, reply: JoinReply) -> None:
    """The leader let us in, or says who leads."""
    if reply.index:
        core.join_since = core.now
        core.vain = {}
        return
    if reply.reason == NOT_A_MEMBER:
        if not (core.pristine or core.lost or core.left or core.leave_tokens):
            core.send(sender, JoinRequest(core.member(Role.LEARNER)))
        return
    leader = reply.leader
    elsewhere = leader is not None and leader not in (sender, core.me) and core.bonded(leader)
    if leader is not None and elsewhere and _wants_in(core):
        core.send(leader, JoinRequest(core.member(Role.LEARNER)))
