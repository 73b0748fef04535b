"""A volatile group that lost its majority: what cannot be vouched for any more is not pretended.

Theory of operation
-------------------
A voter with a volatile store whose authenticated peer is here as somebody else is provably gone. When
the voters that are not provably gone no longer make a majority, the history, or the attempt at one, is
*lost* for ever: nobody can know what was acknowledged. A survivor without client entries starts over;
one that holds some blocks and says so, unless it was configured to forget. Durable stores are never
provably gone, since an old disk may return: their lost quorum may come back.

Of a pair, the one that led it can know, and goes on: nobody was elected without its vote (`_misses_nothing`).

All this is judged by the configuration that the survivor knows, which may be an old one: others may have
been let in since, and go on without those who are gone. So nobody judges at once. Everybody in reach is
asked what he holds, and the verdict waits a genesis timeout for the answers and for bonds to come; it
does not fall while anybody shows more of this history than the survivor has.
"""

from __future__ import annotations

from mosaik.consensus.effects import EventKind
from mosaik.consensus.membership import incarnation as incarnations
from mosaik.consensus.raft import leader as replication
from mosaik.consensus.state.core import Core, status_of
from mosaik.consensus.state.peers import Loss, Neighbour
from mosaik.primitives.membership import Member, Role
from mosaik.primitives.position import Cursor

__all__ = ["consider", "tick"]


def consider(core: Core) -> None:
    """Notices, when a peer has said who it is, that the history may be lost; asks who knows more of it."""
    # A learner may have got less than the entry that admits it, and never gets the rest.
    if core.pristine or core.lost or core.quarantine:
        core.loss = None
        return
    gone = frozenset(m.replica for m in core.configuration.members if _gone(core, m))
    if not _majority_is_gone(core):
        core.loss = None
    elif core.loss is None or core.loss.gone != gone:
        # Voters first: one of them may know that nothing is lost, and lead again.
        due = core.now + core.parameters.bootstrap_timeout * (1 if core.is_voter else 2)
        core.loss = Loss(gone, core.rng.getrandbits(62) | 1, due)
        _ask(core, core.loss)


def tick(core: Core) -> None:
    """Gives the verdict when it is due, and does what was configured."""
    if core.loss is None or core.now < core.loss.due:
        return
    if not _majority_is_gone(core):
        core.loss = None  # voters were exchanged meanwhile, and it is one of those who go on
        return
    if _misses_nothing(core):
        core.loss = None
        replication.become_leader(core)  # again in its own term; then it replaces who forgot
        return
    if _somebody_may_know_more(core, core.loss):
        core.loss.due = core.now + core.parameters.heartbeat_interval
        _ask(core, core.loss)
        return
    core.loss = None
    shown = core.cluster_id[:5].hex()
    if not core.summary.first_command and not core.suspect:
        core.report(EventKind.CLUSTER_LOST, f"{shown} held no command; starting over")
        incarnations.retire(core)
    elif core.settings.reset_on_state_loss:
        core.report(EventKind.CLUSTER_LOST, f"{shown} is forgotten, as configured")
        incarnations.retire(core)
    else:
        core.lost = True
        core.become_follower(None)
        core.report(
            EventKind.CLUSTER_LOST,
            f"{shown}: a majority of its volatile voters forgot; writes are refused, weak reads go on. "
            f"{_way_out(core)}",
        )
        core.announce()


def _misses_nothing(core: Core) -> bool:
    """Whether this replica has led a pair, and stepped down for nothing but the other one's silence.

    To elect anybody since, or to change the pair, took its own vote, or its leadership. So whatever was
    committed is here.
    """
    voters = core.configuration.voters
    return (
        core.able
        and core.established
        and not core.fenced
        and not _goes_on_elsewhere(core)
        and core.me in voters
        and len(voters) == 2
        and core.led == core.term
        and core.config_index <= core.commit
        and core.log.term_at(core.commit) == core.term
    )


def _goes_on_elsewhere(core: Core) -> bool:
    """Whether the one that forgot belongs to another history by now, which holds commands: two groups that
    both take more could never be merged."""
    return any(
        neighbour.cluster_id not in (b"", core.cluster_id)
        and neighbour.status is not None
        and neighbour.status.has_commands
        for member in core.configuration.members
        if _gone(core, member)
        and (neighbour := core.neighbours.get(member.replica.peer)) is not None
    )


def _way_out(core: Core) -> str:
    if core.parameters.volatile:
        return "Restart this node to forget too."
    return "This node's store may hold all that was committed: see `mosaik recover`."


def _ask(core: Core, loss: Loss) -> None:
    """Asks whoever may know more: he has not answered since the loss was noticed, or had not judged then."""
    for peer, neighbour in core.neighbours.items():
        if _may_know_more(core, loss, neighbour):
            core.send_peer(peer, status_of(core, asks=loss.nonce))


def _majority_is_gone(core: Core) -> bool:
    """Whether the voters that may still return are no majority of the configuration that we know."""
    voters = [member for member in core.configuration.members if member.role is Role.VOTER]
    remaining = [voter for voter in voters if not _gone(core, voter)]
    return bool(voters) and len(remaining) <= len(voters) // 2


def _gone(core: Core, member: Member) -> bool:
    """Its peer is here as somebody else, and what it was existed in memory only."""
    neighbour = core.neighbours.get(member.replica.peer)
    reborn = neighbour is not None and neighbour.replica not in (None, member.replica)
    return member.volatile and reborn


def _somebody_may_know_more(core: Core, loss: Loss) -> bool:
    """Whether the configuration that we know may be an old one.

    A learner of it may have been promoted since, without us, and may be out of reach for now. One that has
    seen the same voters go and holds no more than we do has not been, and will not be: a promotion that
    neither of us holds was not committed by those who remain. Nor has an observer, ever. Others were let in
    without us altogether: they count for as long as they can be asked.
    """
    learners = (m for m in core.configuration.members if m.role is Role.LEARNER and not m.observer)
    absent = any(
        not _gone(core, learner) and not core.bonded(learner.replica)
        for learner in learners
        if learner.replica.peer != core.me.peer
    )
    return absent or any(_may_know_more(core, loss, each) for each in core.neighbours.values())


def _may_know_more(core: Core, loss: Loss, neighbour: Neighbour) -> bool:
    if neighbour.status is None or neighbour.echo != loss.nonce:
        return True  # it is asked, and will answer or go
    # One that has judged already holds more, perhaps, and goes on with it no more than we can.
    status = neighbour.status
    last = (
        Cursor(status.last.term, status.first_corrupt - 1) if status.first_corrupt else status.last
    )
    same = neighbour.cluster_id == core.cluster_id and not status.lost
    return same and core.log.last_cursor.is_behind(last)
