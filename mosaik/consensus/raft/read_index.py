"""Linearizable reads without a log entry: ReadIndex (thesis §6.4).

Theory of operation
-------------------
A leader that has committed an entry of its own term knows every commit that was ever acknowledged. For a
read, it records its commit index and starts a round. Once a majority has acknowledged that round, no newer
leader can have existed when the read arrived. Any replica that has applied the recorded index may then serve
the read. Reads that arrive together share a round. A follower asks the leader for the index, and serves the
read from its own state machine.
"""

from typing import Final

from mosaik.consensus.effects import ReadReady, Refused
from mosaik.consensus.messages import ReadIndex, ReadIndexReply
from mosaik.consensus.raft import leader
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.requests import ForwardedRead, PendingRead, QueuedRead
from mosaik.primitives.membership import Replica

#: The limit on forwarded reads, and on reads that are queued at the leader. A full disk can block them for
#: hours, so the oldest are refused to make room.
MAX_WAITING_READS: Final = 4096

_OVERFLOW: Final = "too many reads are waiting"


def on_read(core: Core, token: int) -> None:
    """Queue a local caller's read, or forward it to the leader."""
    if core.is_leader:
        _enqueue(core, QueuedRead(token, None))
    elif core.leader_id is not None and core.is_bonded(core.leader_id):
        if len(core.reads.forwarded) == MAX_WAITING_READS:
            oldest = core.reads.forwarded.pop(next(iter(core.reads.forwarded)))
            core.respond(Refused(oldest.token, core.leader_id, _OVERFLOW))
        # Tokens repeat after a restart. With the token as the nonce, a reply to the previous process could
        # confirm this read.
        nonce = core.rng.getrandbits(62)
        core.reads.forwarded[nonce] = ForwardedRead(token, core.leader_id)
        core.send(core.leader_id, ReadIndex(nonce))
    else:
        core.respond(Refused(token, core.leader_id, "no leader is known"))


def on_read_index(core: Core, sender: Replica, message: ReadIndex) -> None:
    """Queue a read that another member has forwarded."""
    if core.is_leader:
        _enqueue(core, QueuedRead(message.nonce, sender))
    else:
        core.send(sender, ReadIndexReply(message.nonce, 0, core.leader_id))


def on_read_index_reply(core: Core, sender: Replica, reply: ReadIndexReply) -> None:
    """Complete a forwarded read."""
    read = core.reads.forwarded.get(reply.nonce)
    if read is None or read.leader != sender:
        return
    del core.reads.forwarded[reply.nonce]
    if reply.index:
        core.respond(ReadReady(read.token, reply.index))
    else:
        core.respond(Refused(read.token, reply.leader, "the peer that was asked is not the leader"))


def _enqueue(core: Core, read: QueuedRead) -> None:
    if len(core.reads.queued) == MAX_WAITING_READS:
        _refuse(core, core.reads.queued.pop(0), _OVERFLOW)
    core.reads.queued.append(read)


def _refuse(core: Core, read: QueuedRead, reason: str) -> None:
    if read.origin is None:
        core.respond(Refused(read.token, core.leader_id, reason))
    else:
        core.send(read.origin, ReadIndexReply(read.token, 0, core.leader_id))


def start_queued(core: Core) -> None:
    """Start one round for all queued reads, once the leader has committed an entry of its term."""
    state = core.reads
    if not (state.queued and core.is_bootstrap_committed and leader.has_committed_in_term(core)):
        return
    # A member that has forwarded a read needs the round's message, which carries the commit index.
    is_local = all(read.origin is None for read in state.queued)
    round_ = leader.start_quorum_round(core) if is_local else leader.start_round(core)
    state.pending += [PendingRead(read, round_, core.commit_index) for read in state.queued]
    state.queued = []
    release_confirmed(core)  # A sole voter confirms its own round.


def release_confirmed(core: Core) -> None:
    """Complete the reads whose round a majority has acknowledged."""
    confirmed = core.leader.confirmed_round
    if not core.reads.pending or core.reads.pending[0].round > confirmed:
        return
    remaining: list[PendingRead] = []
    for pending in core.reads.pending:
        token, origin = pending.read
        if pending.round > confirmed:
            remaining.append(pending)
        elif origin is None:
            core.respond(ReadReady(token, pending.read_index))
        else:
            core.send(origin, ReadIndexReply(token, pending.read_index))
    core.reads.pending = remaining


def refuse_all(core: Core) -> None:
    """Refuse the reads that this replica accepted while it was the leader."""
    reads = [*core.reads.queued, *(pending.read for pending in core.reads.pending)]
    core.reads.queued, core.reads.pending = [], []
    for read in reads:
        _refuse(core, read, "leadership was lost before the read could be confirmed")


def refuse_stale_forwarded(core: Core) -> None:
    """Refuse the reads that were forwarded to a replica that is no longer a reachable leader."""
    for nonce, read in list(core.reads.forwarded.items()):
        if read.leader != core.leader_id or not core.is_bonded(read.leader):
            del core.reads.forwarded[nonce]
            reason = "the leader changed before the read was confirmed"
            core.respond(Refused(read.token, core.leader_id, reason))
