"""Changing who counts: joins, promotions, replacements and removals, at the leader (thesis §4).

Theory of operation
-------------------
One replica changes at a time, and a change may begin only when

* this leader has committed an entry of its own term (the correction of 2015 to thesis §4.1),
* the newest configuration in its log is committed, and
* the history is founded and not fenced.

Wishes (joiners, leavers, the dead) therefore wait in the core and `next_change` takes the most urgent
one whenever the way is free. A new configuration counts from the moment it is appended; truncation
brings the one before it back. A member is removed only while a majority of those who are left answers, so
that a leader cut off from the others cannot shrink its quorum. `durability` says which learners the
kind of the group allows to vote.

A voter that said goodbye is replaced as soon as a learner has caught up, in two changes: the leader removes
the voter, then promotes the learner. In this order the quorum never needs the newcomer. A goodbye only
shortens a wait; the removal passes the same checks as any other, so a stale one cannot affect safety.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from mosaik.consensus.effects import LAST_VOTER, Done, Refused
from mosaik.consensus.membership import durability
from mosaik.consensus.messages import JoinReply, JoinRequest, LeaveReply, LeaveRequest
from mosaik.consensus.raft import leader as replication
from mosaik.consensus.raft import read_index as reads
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.progress import Removal
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import (
    Configuration,
    Member,
    Replica,
    Role,
    configuration_codec,
)

__all__ = [
    "heartbeat",
    "keeps_up",
    "may_change",
    "next_change",
    "next_voter",
    "on_commit",
    "on_join_request",
    "on_leave_request",
    "promote",
    "propose",
    "request_removal",
]

#: A learner keeps up when it did so at so many heartbeats in a row.
CAUGHT_UP_HEARTBEATS = 10
#: The same for the successor of a voter that said goodbye. The group is one voter short until it is promoted.
SUCCESSOR_HEARTBEATS = 2


def may_change(core: Core) -> bool:
    """Whether a configuration change may be appended now."""
    return (
        core.is_leader
        and core.established
        and not core.fenced
        and core.transfer_target is None
        and reads.term_is_committed(core)
        and core.config_index <= core.commit
    )


def propose(core: Core, configuration: Configuration) -> None:
    """Appends a configuration; it is in force from here on."""
    configuration = replace(configuration, settings=core.settings)
    core.append(EntryKind.CONFIG, [configuration_codec.encode(configuration)])
    replication.refresh_members(core)


def next_change(core: Core) -> None:
    """Makes the most urgent change that is wanted, if one may be made."""
    if not may_change(core):
        return
    _ask_for_proof(core)
    _ = any(_let_go(core, replica) for replica in _to_go(core)) or _admit(core)


def heartbeat(core: Core) -> None:
    """Once a heartbeat: notes who keeps up, promotes, and gives up on the silent."""
    since = core.now - 2 * core.parameters.heartbeat_interval
    for progress in core.progress.values():
        keeps_up = progress.match >= core.log_end_before and progress.heard >= since
        progress.caught_up = progress.caught_up + 1 if keeps_up else 0
    next_change(core)
    if may_change(core):
        dead = any(_remove(core, replica) for replica in _dead(core))
        _ = dead or _replace_departed(core) or _promote(core, next_voter(core))


def on_commit(core: Core) -> None:
    """A commit may complete a removal, and lets the next change begin."""
    if core.config_index <= core.commit:
        members = {member.replica for member in core.configuration.members}
        for replica, removal in list(core.removing.items()):
            if replica not in members and 0 < removal.proof <= core.commit:
                del core.removing[replica]
                for waiter in removal.waiters:
                    _confirm_removal(core, replica, waiter)
    next_change(core)


# -- joining ----------------------------------------------------------------------------------------


def on_join_request(core: Core, sender: Replica, request: JoinRequest) -> None:
    """A replica that bound itself to this history asks to be a learner."""
    member = request.member
    if member.replica != sender:
        core.send(sender, JoinReply(0, core.leader, "a replica can only ask for itself"))
    elif not core.is_leader:
        core.send(sender, JoinReply(0, core.leader, "not the leader"))
    elif not core.bootstrapped or core.fenced:
        core.send(sender, JoinReply(0, core.me, "this history takes no members now"))
    elif core.configuration.find(sender) is not None:
        core.send(sender, JoinReply(core.config_index, core.me))
    else:
        core.joiners[sender.peer] = member
        next_change(core)


def _admit(core: Core) -> bool:
    """Adds the first joiner as a learner. Learners never count."""
    for peer, member in list(core.joiners.items()):
        old = core.configuration.of_peer(peer)
        if old is not None and old.replica == member.replica:
            del core.joiners[peer]
            continue
        if old is not None and old.role is Role.VOTER:
            continue
        del core.joiners[peer]
        learner = Member(
            replica=member.replica,
            role=Role.LEARNER,
            observer=member.observer,
            volatile=member.volatile,
            reluctance=max(1, member.reluctance),
            joined=core.log.last_index + 1,
        )
        propose(core, core.configuration.with_member(learner))
        core.send(member.replica, JoinReply(core.config_index, core.me))
        return True
    return False


# -- promoting --------------------------------------------------------------------------------------


def keeps_up(core: Core, learner: Member, *, proof: int = 0, successor: bool = False) -> bool:
    """Whether a learner has had nearly all of the log for a while.

    Args:
        proof: it is enough to hold this entry. A new leader has not known anybody for a while.
        successor: it would replace a voter that said goodbye.
    """
    progress = core.progress.get(learner.replica)
    if progress is None:
        return False
    if proof:
        return progress.match >= proof
    needed = SUCCESSOR_HEARTBEATS if successor or progress.successor else CAUGHT_UP_HEARTBEATS
    # In an idle group nobody notices that a disk is full before it has to store the last change.
    return progress.caught_up >= needed and progress.match >= core.config_index


def may_vote(core: Core, learner: Member) -> bool:
    """Whether a learner could be a voter now. Not if it died a moment ago, or its peer came back as somebody
    new: it would be needed. Nor if it joined as an observer: `mosaik recover` relies on that.
    """
    if learner.observer or not replication.is_there(core, learner.replica):
        return False
    return durability.may_vote(core.configuration, learner)


def _stays(core: Core, replica: Replica) -> bool:
    """Return True unless this leader was asked to remove the replica."""
    return replica not in core.removing and not (replica == core.me and core.leave_tokens)


def _best_learner(core: Core, *, successor: bool = False) -> Member | None:
    """Return the caught-up learner that is first in line for a vote, if there is one."""
    ready = [
        member
        for member in core.configuration.members
        if member.role is Role.LEARNER
        and _stays(core, member.replica)
        and keeps_up(core, member, successor=successor)
        and may_vote(core, member)
    ]
    return min(ready, key=lambda member: (member.reluctance > 1, member.joined), default=None)


def next_voter(core: Core) -> Member | None:
    """The learner that is to get a vote now, if one may."""
    voters = core.configuration.voters
    if len(voters) >= core.settings.max_voters:
        return None
    if not any(_stays(core, voter) for voter in voters):
        return None  # the last one chooses its heir
    since = core.now - core.parameters.election_timeout
    others = [voter for voter in voters if voter != core.me]
    silent = sum(1 for each in others if each in core.departed or core.progress[each].heard < since)
    if silent and len(voters) - silent <= (len(voters) + 1) // 2:
        return None  # nobody could do without the newcomer then; the silent one is to go first
    return _best_learner(core)


def _promote(core: Core, learner: Member | None) -> bool:
    if learner is not None:
        promote(core, learner)
    return learner is not None


def promote(core: Core, member: Member) -> None:
    """Makes a learner a voter."""
    voter = Member(
        replica=member.replica,
        role=Role.VOTER,
        volatile=member.volatile,
        reluctance=member.reluctance,
        joined=member.joined,
    )
    propose(core, core.configuration.with_member(voter))


# -- removing ---------------------------------------------------------------------------------------


def _to_go(core: Core) -> Iterator[Replica]:
    """Who is to be removed, as the next leader would know at once, too; the most urgent first."""
    yield from _reborn(core)
    yield from durability.misplaced_voters(core.configuration)
    # The dead first: without them fewer are needed, and one of these may be the next to die.
    for replica in sorted(core.removing, key=lambda each: replication.is_there(core, each)):
        known = core.configuration.find(replica) is not None
        if known and replica != core.me and core.configuration.voters != (replica,):
            yield replica


def _reborn(core: Core) -> list[Replica]:
    """Voters whose peers are here as somebody new: they will never answer again."""
    return [
        voter
        for voter in core.configuration.voters
        if voter != core.me
        and (neighbour := core.neighbours.get(voter.peer)) is not None
        and neighbour.replaces(voter)
    ]


def _dead(core: Core) -> Iterator[Replica]:
    """Voters that fell silent and whose place a learner can take; and silent learners in memory."""
    limit = core.now - core.parameters.dead_voter_timeout
    for member in core.configuration.members:
        progress = core.progress.get(member.replica)
        if progress is None or progress.heard >= limit:
            continue
        if member.role is Role.LEARNER:
            if member.volatile:
                yield member.replica
        # 3 voters without a substitute would become 2: the same tolerance of failures, a copy less.
        elif len(core.configuration.voters) >= 4 or _best_learner(core):
            yield member.replica


def _replace_departed(core: Core) -> bool:
    """Begin to remove a voter that said goodbye, if the group then tolerates more failures.

    That is so when a learner can take its place. It is also so among four, six or more voters of an even
    number, where one less lowers the quorum: a successor that started first has usually been promoted
    already. Otherwise the voter keeps its place, since it may only be restarting.

    Returns:
        True if a removal was begun.
    """
    voters = core.configuration.voters
    departed = [voter for voter in voters if voter in core.departed]
    if not departed or any(voter in core.removing for voter in departed):
        return False
    learner = _best_learner(core, successor=True)
    if learner is not None:
        progress = core.progress[learner.replica]
        if progress.successor and next_voter(core) is not None:
            return False  # a voter was already removed for this learner
        progress.successor = True
    elif len(voters) < 4 or len(voters) % 2:
        return False
    # Nodes often stop together, so the remaining voters must prove that they still run.
    core.removing[departed[0]] = Removal([])
    next_change(core)
    return True


def _let_go(core: Core, replica: Replica) -> bool:
    """Remove a member once a quorum of the others has stored the no-op of its `Removal`, if it has one."""
    wish = core.removing.get(replica)
    proof = wish.proof if wish else 0
    return _remove(core, replica, proof=proof)


def _remove(core: Core, replica: Replica, *, proof: int = 0) -> bool:
    # Of two of three where the third is dead none may go: if that one never comes back, neither does the
    # group. And whoever is missed may return, or get its own disk back, when another one has just died.
    if not replication.quorum_heard(core, without=replica, proof=proof):
        return False
    propose(core, core.configuration.without(replica))
    return True


def request_removal(core: Core, replica: Replica, waiter: int | Replica) -> None:
    """Wants a replica removed; ``waiter`` (a token of ours, or another replica) hears when it is."""
    if core.configuration.voters == (replica,):
        _refuse_removal(core, replica, waiter, LAST_VOTER)
        return
    core.joiners = {peer: each for peer, each in core.joiners.items() if each.replica != replica}
    removal = core.removing.setdefault(replica, Removal([]))
    if waiter not in removal.waiters:
        removal.waiters.append(waiter)
    next_change(core)


def _ask_for_proof(core: Core) -> None:
    """Appends a no-op for the removals that are new: `Removal` says why."""
    new = [removal for removal in core.removing.values() if not removal.proof]
    if new:
        core.append(EntryKind.NOOP, [b""])
        for removal in new:
            removal.proof = core.log.last_index


def on_leave_request(core: Core, sender: Replica, request: LeaveRequest) -> None:
    """Another member asks for a removal, its own or a third one's."""
    if not core.is_leader:
        core.send(sender, LeaveReply(request.replica, 0, core.leader, "not the leader"))
    elif request.replica == core.me:
        core.send(sender, LeaveReply(request.replica, 0, core.me, "the leader has to leave itself"))
    else:
        request_removal(core, request.replica, sender)


def _confirm_removal(core: Core, replica: Replica, waiter: int | Replica) -> None:
    if isinstance(waiter, int):
        core.answer(Done(waiter))
    else:
        core.send(waiter, LeaveReply(replica, core.config_index, core.me))


def _refuse_removal(core: Core, replica: Replica, waiter: int | Replica, reason: str) -> None:
    if isinstance(waiter, int):
        core.answer(Refused(waiter, core.me, reason))
    else:
        core.send(waiter, LeaveReply(replica, 0, core.me, reason))
