"""Stops a replica if an entry that it has applied is lost for the whole group after its store was reopened.

A reopened store may lack entries that the process has applied. The rules of `corrupt_tail` bring such an
entry back if a member has it. The replica stops if no member has it, or if a leader would replace it. A
leader may do that if it was elected by voters that restarted on rolled-back stores.

The same holds for the entry that a restarted member applies because it remembers that it was committed.

If the leader sends a snapshot that is ahead of the replica, the replica cannot check it against the entries
that it has applied.
"""

from mosaik.consensus.inputs import RecoveredState
from mosaik.consensus.messages import Status
from mosaik.consensus.state.core import Core
from mosaik.errors import ClusterLost
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.membership import Replica


def on_start(core: Core, recovered: RecoveredState) -> None:
    """Remember the last applied entry. Raise `ClusterLost` if it is lost already."""
    if recovered.applied.index:
        configs = recovered.applied_metadata.configs  # A suspect tail may have taken them all.
        members = configs[-1][1].members if configs else ()
        core.applied.entry = recovered.applied
        core.applied.members = frozenset(each.replica.peer for each in members) - {core.me.peer}
        if recovered.applied.index > core.log.last_index:
            core.applied.nonce = core.rng.getrandbits(62) | 1
        require_holder(core)
        require_unchanged(core)


def on_status(core: Core, sender: Replica, cluster_id: bytes, status: Status) -> None:
    """Record whether a peer's log lacks the entry that this replica is known to have applied.

    Only the reply to this replica's own request proves that. Any other status may have been sent before the
    peer received the entry. `join.tick` repeats the request, in case a status is lost. The record is kept
    after the peer disconnects, so that a peer that has already stopped still counts.
    """
    state = core.applied
    if state.entry is None or not state.nonce:
        return
    index = status.first_corrupt - 1 if status.first_corrupt else status.last.index
    if cluster_id == core.cluster_id and (status.last.term, index) >= state.entry.cursor:
        state.lacking.discard(sender.peer)
    elif status.echo == state.nonce:
        state.lacking.add(sender.peer)
    elif sender.peer not in state.lacking:
        core.send_to_peer(sender.peer, core.status(nonce=state.nonce))


def require_holder(core: Core) -> None:
    """Raise `ClusterLost` if neither this log nor any member has the last entry that this process applied.

    Call it at the start of a step, when the replies of the previous step have been sent.
    """
    state = core.applied
    if state.entry is None or state.entry.index <= core.log.last_index:
        return
    if state.lacking >= state.members | core.peers.keys() and not core.outbox.is_writing:
        raise _lost(state.entry, "no member has it any more")


def require_unchanged(core: Core) -> None:
    """Raise `ClusterLost` if the log has dropped or replaced the last entry that this process applied.

    Call it before the change is written or acknowledged.
    """
    applied, log = core.applied.entry, core.log
    if applied is None:
        return
    if applied.index > log.last_index:
        is_kept = applied.index <= core.suspect and log.last.term <= applied.term
    else:
        is_same = log.checksum_at(applied.index) in (None, applied.checksum)
        is_same &= log.term_at(applied.index) == applied.term
        is_kept = is_same or (
            applied.index < log.last_pruned.index and log.last.term >= applied.term
        )
    if not is_kept:
        raise _lost(applied, "the group's log continues without it")
    if applied.index <= core.commit_index:
        core.applied.entry = None


def _lost(applied: LogId, reason: str) -> ClusterLost:
    return ClusterLost(
        f"this node has applied entry {applied.index} of term {applied.term}, but {reason}: stores "
        "were rolled back, emptied or corrupted. Stop all nodes. Bring back the stores that have the "
        "entry and restart, or force a new cluster with `mosaik recover plan --rolled-back`"
    )
