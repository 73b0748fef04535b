"""Leadership transfer: the leader hands its role to another voter, the target (Ongaro's thesis §3.10).

The leader stops accepting commands, waits until the target's log matches its own, and sends TimeoutNow. If
the target has not taken over within an election timeout, the leader resumes normal operation.

The leader prefers a target that is not behind. A voter counts as behind while it restores a snapshot, while
it replays its log after a start, and while its state lags its log by more than 5 seconds. Such a voter can
still win an election, but it then transfers the leadership to a voter that is up to date, if there is one.

A leader stays pinned (see `TransferState`) until its term ends, the voters change, or one of them connects or
disconnects. This module only keeps that record. The load balancing in `mosaik.services.leadership` leaves a
pinned leader in place, even a reluctant one.
"""

from collections.abc import Mapping
from math import inf
from typing import Final

from mosaik.consensus.effects import Done, Refused
from mosaik.consensus.inputs import PeerLag, TransferLeadership
from mosaik.consensus.messages import TimeoutNow
from mosaik.consensus.raft import leader
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Replica, Role

#: The number of election timeouts before a leaving leader retries a target that failed. It accepts no
#: commands during a transfer, so it must not retry continuously.
_BACKOFF_TIMEOUTS: Final = 10


def on_transfer(core: Core, request: TransferLeadership) -> None:
    """Start a transfer at a caller's request."""
    if not core.is_leader:
        core.respond(Refused(request.token, core.leader_id, "this replica is not the leader"))
        return
    target = choose_target(core, request.peer, request.handicaps)
    if target is None:
        core.respond(Refused(request.token, core.me, "no other voter can be reached"))
        return
    if core.transfer.token is not None:
        core.respond(Refused(core.transfer.token, core.me, "another transfer was requested"))
    core.transfer.token, core.transfer.requested_peer = request.token, request.peer
    start(core, target, pin=request.pin)


def choose_target(
    core: Core, peer: bytes | None = None, handicaps: Mapping[bytes, int] | None = None
) -> Replica | None:
    """Return the voter that should take over: that of ``peer``, or else the best one.

    Return None if no such voter is reachable. Voters are ranked by these criteria, in order: how long ago a
    transfer to them failed, their penalty in ``handicaps``, whether they are configured as reluctant to lead,
    whether they lag, and how much of the log they have. Lag excludes no voter, because a leader that must go
    needs a successor in any case.
    """
    best: tuple[float, int, bool, int, int] | None = None
    target: Replica | None = None
    since = core.now - core.parameters.election_timeout
    for member in core.configuration.members:
        replica = member.replica
        progress = core.leader.progress.get(replica)
        if member.role is not Role.VOTER or progress is None or not core.is_reachable(replica):
            continue
        if progress.last_heard < since or (peer is not None and replica.peer != peer):
            continue
        # A voter that is leaving would have to transfer again at once. A leader without a vote may have no
        # other choice, though.
        if peer is None and _is_leaving(core, replica) and core.is_voter:
            continue
        handicap = handicaps.get(replica.peer, 0) if handicaps else 0
        rank = (
            -_last_failure(core, replica),
            -handicap,
            member.reluctance <= 1,
            -_lag(core, replica),
            progress.match_index,
        )
        if best is None or rank > best:
            best, target = rank, replica
    return target


def _lag(core: Core, voter: Replica) -> int:
    """Return 0 for a voter that could serve at once, 2 for one that is behind, and 1 if that is unknown.

    A voter is behind if its state machine lags behind its log, or if its log lacks committed entries, in
    which case the transfer could time out. Entries that are in flight do not count as lacking, because a
    healthy voter under load always has some.
    """
    is_behind = core.transfer.is_behind.get(voter.peer)
    if is_behind or core.leader.progress[voter].next_index <= core.commit_index:
        return 2
    return 1 if is_behind is None else 0


def on_peer_lag(core: Core, item: PeerLag) -> None:
    """Record whether a peer's state machine is far behind its log, which would make it a poor leader."""
    core.transfer.is_behind[item.peer] = item.is_behind


def _is_leaving(core: Core, replica: Replica) -> bool:
    """Return True if a voter is about to be removed. The last one with a trusted store has to stay."""
    is_requested = replica in core.reconfigure.removals
    return is_requested and leader.keeps_trusted_voter(core, replica, core.configuration.voters)


def _last_failure(core: Core, target: Replica) -> float:
    return core.transfer.failed_at.get(target, -inf)


def has_failed_recently(core: Core, target: Replica) -> bool:
    """Return True if a transfer to ``target`` failed too recently to try again."""
    backoff = _BACKOFF_TIMEOUTS * core.parameters.election_timeout
    return core.now < _last_failure(core, target) + backoff


def on_elected(core: Core) -> None:
    """Forget the failed transfers of earlier terms."""
    core.transfer.failed_at = {}


def on_bonded(core: Core, peer: bytes) -> None:
    """Forget a failed transfer to a member that has reconnected. It may only have been restarting."""
    for replica in core.leader.progress:
        if replica.peer == peer:
            core.transfer.failed_at.pop(replica, None)


def on_received(core: Core) -> None:
    """Note that this replica is campaigning at the request of the previous term's leader."""
    core.transfer.received_term = core.term


def pin_campaign(core: Core) -> None:
    """Mark this candidate as chosen on purpose, so that load balancing leaves it in place if it wins."""
    core.transfer.pinned = core.term, frozenset(core.configuration.voters)


def is_pinned(core: Core) -> bool:
    """Return True if this replica was chosen on purpose to lead, and the term and the voters are unchanged.

    Load balancing leaves such a leader in place.
    """
    return core.transfer.pinned == (core.term, frozenset(core.configuration.voters))


def on_bond_changed(core: Core, peer: bytes) -> None:
    """Forget whether a peer lags, because it has connected or disconnected.

    If the peer is a voter, this leader also stops being pinned, so load balancing may move the leadership
    again.
    """
    core.transfer.is_behind.pop(peer, None)
    if any(voter.peer == peer for voter in core.configuration.voters):
        core.transfer.pinned = None


def start(core: Core, target: Replica, *, pin: bool = False) -> None:
    """Start a transfer to ``target``."""
    core.transfer.target = target
    core.transfer.timeout_now_sent = False
    core.transfer.pin = pin
    core.transfer.deadline = core.now + core.parameters.election_timeout


def tick(core: Core) -> None:
    """Advance the transfer in progress, if there is one."""
    state, target = core.transfer, core.transfer.target
    if target is None:
        return
    if not core.is_leader:
        # Until the deadline the target may still win, even if another replica leads at the moment.
        succeeded = _has_succeeded(core)
        if succeeded or core.now >= state.deadline:
            _finish(core, succeeded=succeeded)
        return
    progress = core.leader.progress.get(target)
    if not core.is_bonded(target) and state.token is None:
        # This does not count as a failure. The target may be chosen again as soon as it is back.
        _finish(core, succeeded=False)
    elif progress is None or core.now >= state.deadline:
        state.failed_at[target] = core.now
        _finish(core, succeeded=False)
    elif not state.timeout_now_sent and progress.match_index >= core.log.last_index:
        state.timeout_now_sent = True
        core.send(target, TimeoutNow(core.term, state.pin))


def _has_succeeded(core: Core) -> bool:
    """Return True if there is a new leader, and it is the requested peer if one was requested."""
    return core.leader_id is not None and core.transfer.requested_peer in (
        None,
        core.leader_id.peer,
    )


def _finish(core: Core, *, succeeded: bool) -> None:
    state = core.transfer
    token, state.token, state.target, state.deadline = state.token, None, None, inf
    if token is not None:
        timed_out = Refused(token, core.leader_id, "the transfer timed out")
        core.respond(Done(token) if succeeded else timed_out)
