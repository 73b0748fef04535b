"""Handing leadership over, leaving, and removing others: what a caller asks of this replica.

Theory of operation
-------------------
*Transfer* (thesis §3.10): the leader stops taking commands, waits until the target's log equals its
own, and tells it to stand at once. If nothing comes of it within an election timeout, it goes on.

*Leaving* is a removal that the replica asks for itself, again with every heartbeat until it is
confirmed. A leader transfers first, so that the group is never without one; a leader that is the only
voter first promotes a learner that has caught up. A leader that was elected without a vote (`election`)
hands over in the same way.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable

from mosaik.consensus.effects import LAST_VOTER, Done, EventKind, Refused
from mosaik.consensus.inputs import Leave, TransferLeadership
from mosaik.consensus.membership import join as joining
from mosaik.consensus.membership import reconfigure as changes
from mosaik.consensus.messages import LeaveReply, LeaveRequest, TimeoutNow
from mosaik.consensus.raft import leader as replication
from mosaik.consensus.raft import transfer as heirs
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Member, Replica, Role

__all__ = ["on_leave", "on_leave_reply", "on_transfer", "tick"]


def on_transfer(core: Core, request: TransferLeadership) -> None:
    """A caller wants somebody else to lead."""
    if not core.is_leader:
        core.answer(Refused(request.token, core.leader, "this replica does not lead"))
        return
    target = heirs.choose(core, request.peer)
    if target is None:
        core.answer(Refused(request.token, core.me, "no other voter can be reached"))
        return
    if core.transfer_token is not None:
        core.answer(Refused(core.transfer_token, core.me, "another transfer was asked for"))
    core.transfer_token, core.transfer_to = request.token, request.peer
    _begin(core, target)


def _begin(core: Core, target: Replica) -> None:
    core.transfer_target = target
    core.transfer_sent = False
    core.transfer_deadline = core.now + core.parameters.election_timeout


def tick(core: Core) -> None:
    """Drives a transfer and a leave that are under way."""
    _tick_transfer(core)
    if core.leave_tokens or (core.is_leader and not core.is_voter):
        _tick_leave(core)
    if core.remote_removals:
        _tick_removals(core)


def _tick_transfer(core: Core) -> None:
    target = core.transfer_target
    if target is None:
        return
    if not core.is_leader:
        _end_transfer(
            core, done=core.leader is not None and core.transfer_to in (None, core.leader.peer)
        )
        return
    progress = core.progress.get(target)
    if not core.bonded(target) and core.transfer_token is None:
        # No fault of its own: it may take office as soon as it is back, and until then perhaps somebody else.
        _end_transfer(core, done=False)
    elif progress is None or core.now >= core.transfer_deadline:
        core.failed_heirs[target] = core.now
        _end_transfer(core, done=False)
    elif not core.transfer_sent and progress.match >= core.log.last_index:
        core.transfer_sent = True
        core.send(target, TimeoutNow(core.term))


def _end_transfer(core: Core, *, done: bool) -> None:
    if not done and not core.is_leader and core.now < core.transfer_deadline:
        # Deposed, and nobody leads yet, or somebody else: the target may still win.
        return
    token, core.transfer_token, core.transfer_target = core.transfer_token, None, None
    core.transfer_deadline = float("inf")
    if token is not None:
        core.answer(Done(token) if done else Refused(token, core.leader, "the transfer timed out"))


def on_leave(core: Core, request: Leave) -> None:
    """A caller wants this replica, or another peer's, removed for good."""
    if request.peer is not None and request.peer != core.me.peer:
        _remove_other(core, request.token, request.peer)
    elif core.left:
        core.answer(Done(request.token))  # whoever asked first had given up when the answer came
    elif core.pristine or (request.end_cluster and core.configuration.voters == (core.me,)):
        _have_left(core, [request.token], "this replica belongs to no history any more")
    else:
        core.leave_tokens[request.token] = request.end_cluster
        core.leave_asked = float("-inf")
        _tick_leave(core)


def _have_left(core: Core, tokens: Iterable[int], why: str) -> None:
    core.left = True
    core.report(EventKind.LEFT, why)
    for token in tokens:
        core.answer(Done(token))


def _remove_other(core: Core, token: int, peer: bytes) -> None:
    members = [member.replica for member in core.configuration.members]
    # One that is being removed is none any more, and may be one again: that is not committed yet.
    known = next((r for r in (*members, *core.removing) if r.peer == peer), None)
    if known is None:
        core.answer(Refused(token, core.leader, "that peer is not a member"))
    elif core.is_leader:
        changes.request_removal(core, known, token)
    else:
        core.remote_removals.setdefault(known, []).append(token)
        core.removals_asked = float("-inf")


def _tick_removals(core: Core) -> None:
    """Asks the leader again, once a heartbeat; one that leads by now sees to it itself."""
    if core.pristine:
        wanted, core.remote_removals = core.remote_removals, {}
        for token in itertools.chain(*wanted.values()):
            core.answer(Refused(token, None, "the history ended"))
    elif core.is_leader:
        wanted, core.remote_removals = core.remote_removals, {}
        for replica, tokens in wanted.items():
            for token in tokens:
                changes.request_removal(core, replica, token)
    elif (leader := _whom_to_ask(core)) is not None and _asked_long_ago(core, core.removals_asked):
        core.removals_asked = core.now
        for replica in core.remote_removals:
            core.send(leader, LeaveRequest(replica))


def _asked_long_ago(core: Core, asked: float) -> bool:
    return core.now - asked >= core.parameters.heartbeat_interval


def _tick_leave(core: Core) -> None:
    if core.pristine:  # what it belonged to was given up
        tokens, core.leave_tokens = core.leave_tokens, {}
        _have_left(core, tokens, "this replica belongs to no history any more")
    elif core.is_leader:
        _leave_as_leader(core)
    elif (leader := _whom_to_ask(core)) is not None and _asked_long_ago(core, core.leave_asked):
        core.leave_asked = core.now
        core.send(leader, LeaveRequest(core.me))


def _whom_to_ask(core: Core) -> Replica | None:
    """One that was removed while the leader died is spoken to by nobody any more."""
    return core.leader or joining.leader_of(core)


def _leave_as_leader(core: Core) -> None:
    if core.transfer_target is not None or not changes.may_change(core):
        return
    others = len(core.configuration.voters) > 1
    if others and core.now < core.led_since + core.parameters.heartbeat_interval:
        return  # who else leaves has not told this leader yet: they would only take turns
    target = heirs.choose(core)
    if target is not None:
        # If the others cannot go on without it, nobody will remove it: two that leave would only take turns.
        needless = replication.quorum_heard(core, without=core.me)
        if heirs.rested(core, target) and (needless or not core.is_voter):
            _begin(core, target)
        return
    if core.configuration.voters != (core.me,):
        return
    learners, disk = _able_learners(core), _disk_was_here(core)
    for member in sorted(learners, key=lambda learner: learner.volatile):
        # While commands keep coming nobody ever holds the last one.
        if changes.keeps_up(core, member) or changes.keeps_up(
            core, member, proof=core.log.last_index
        ):
            changes.promote(core, member)
            return
    if not learners and not disk:
        tokens, core.leave_tokens = core.leave_tokens, {}
        if any(tokens.values()):
            # It was not the last one when it was asked: the others have left since.
            _have_left(core, tokens, "the last voter has left, and the history ends with it")
            return
        for token in tokens:
            core.answer(Refused(token, core.me, LAST_VOTER))


def _able_learners(core: Core) -> list[Member]:
    """The learners that may take the place of the only voter: heard just now, or nothing would ever commit
    again once one of them is a voter."""
    since = core.now - core.parameters.election_timeout
    return [
        member
        for member in core.configuration.members
        if member.role is Role.LEARNER
        and changes.may_vote(core, member)
        and (progress := core.progress.get(member.replica)) is not None
        and progress.heard >= since
    ]


def _disk_was_here(core: Core) -> bool:
    """Whether a learner that does not forget, and may become a voter, was heard a moment ago: longer than a
    process takes to start again."""
    since = core.now - 2 * core.parameters.election_timeout
    return any(
        member.role is Role.LEARNER
        and not (member.volatile or member.observer)
        and core.progress[member.replica].heard >= since
        for member in core.configuration.members
    )


def on_leave_reply(core: Core, sender: Replica, reply: LeaveReply) -> None:
    """The leader answered a removal that this replica asked for."""
    if sender != core.leader and not reply.index:
        return
    if reply.replica == core.me:
        if reply.index and core.leave_tokens:
            tokens, core.leave_tokens = core.leave_tokens, {}
            _have_left(core, tokens, "the group removed this replica at its own request")
    elif reply.index:
        for token in core.remote_removals.pop(reply.replica, []):
            core.answer(Done(token))
    elif reply.leader == sender:
        for token in core.remote_removals.pop(reply.replica, []):
            core.answer(Refused(token, reply.leader, reply.reason))


def hand_over(core: Core) -> None:
    """A leader that stepped down passes the removals asked of it on to its successor."""
    for replica, removal in core.removing.items():
        for waiter in removal.waiters:
            if isinstance(waiter, int):
                core.remote_removals.setdefault(replica, []).append(waiter)
                core.removals_asked = float("-inf")
    core.removing = {}
