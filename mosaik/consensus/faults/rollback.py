"""Detection of a store that was rolled back, for example by restoring a disk image.

Theory of operation
-------------------
A replica's pair (term, match index) never decreases: terms only increase, and within a term the prefix that
matches the leader only grows. The length of the log would not do, because a new term may shorten it. Every
replica remembers the highest pair that it has seen from each peer. Leaders distribute these pairs, and their
own, with heartbeats. Incarnations never decrease either.

A replica whose status shows less than it once acknowledged is suspected of a rollback. Its Raft messages are
ignored, and it is sent `RolledBack`. It compares that message with its actual state, so a status that merely
arrived late does no harm. If the claim is true, the replica quarantines itself.

A store that was rolled back to a time when it was the sole voter elects itself in new terms, so its pair does
not decrease. It notices the rollback when another leader contradicts it (`on_safety_violation`).

This detection is best effort. It cannot prevent a rollback from losing committed entries; see
``docs/explanation/guarantees.md`` for its limits.
"""

from mosaik.consensus.effects import EventKind
from mosaik.consensus.messages import RolledBack, Status
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor


def on_status(core: Core, sender: Replica, cluster_id: bytes, status: Status) -> None:
    """Compare a replica's status with what it once acknowledged."""
    suspicion = core.peers[sender.peer].suspicion
    incarnation = latest_incarnation(core, sender)
    same_cluster = bool(cluster_id) and cluster_id == core.cluster_id
    suspicion.active = incarnation > sender.incarnation or (
        same_cluster and is_below_acked(core, sender, status.term, status.last.index)
    )
    if not suspicion.active:
        return
    # Report only after the replica has confirmed it. Until then, the status may simply be an old one.
    if status.quarantined and not suspicion.reported:
        suspicion.reported = True
        core.report(
            EventKind.STORE_ROLLED_BACK,
            f"{sender} reports term {status.term}, index {status.last.index}, but once acknowledged "
            f"{core.acked_positions.get(sender)} in incarnation {incarnation}",
        )
    challenge(core, sender)


def is_below_acked(core: Core, replica: Replica, term: int, last_index: int) -> bool:
    """Return True if the replica once acknowledged more than this term and last index."""
    acked = core.acked_positions.get(replica)
    if acked is None:
        return False
    return term < acked.term or (term == acked.term and last_index < acked.index)


def latest_incarnation(core: Core, replica: Replica) -> int:
    """Return the highest known number of times that the replica's store has erased its log; 0 if unknown.

    That number is the `incarnation` in a replica's id. It decreases only if the store is rolled back.
    """
    known = (*core.acked_positions, *(member.replica for member in core.configuration.members))
    return max((each.incarnation for each in known if each[:2] == replica[:2]), default=0)


def is_suspected(core: Core, replica: Replica) -> bool:
    """Return True if the replica's store seems to have been rolled back."""
    peer = core.peers.get(replica.peer)
    if peer is None or not peer.suspicion.active:
        return False
    # The suspicion concerns the replica that sent the status. The peer may run a new one by now.
    return peer.replica == replica and (
        replica in core.acked_positions or latest_incarnation(core, replica) > replica.incarnation
    )


def challenge(core: Core, replica: Replica) -> None:
    """Send a replica that is suspected of a rollback the log position that it once acknowledged.

    The replica then either finds that it was rolled back and stops taking part, or sends a newer status.
    """
    acked = core.acked_positions.get(replica, Cursor())
    core.send(replica, RolledBack(acked, latest_incarnation(core, replica)))


def on_rolled_back(core: Core, sender: Replica, message: RolledBack) -> None:
    """Check a peer's claim that this store was rolled back, and stop taking part if the claim is true."""
    acked = message.acked
    if message.incarnation > core.me.incarnation:
        core.quarantine(
            f"this store was rolled back from incarnation {message.incarnation} to {core.me.incarnation}"
        )
    elif (core.term, max(core.log.last_index, core.suspect)) < (acked.term, acked.index):
        current = Cursor(core.term, core.log.last_index)
        core.quarantine(f"this store was rolled back to {current}; {sender} saw it at {acked}")
    else:
        # The peer saw an old status. A new one clears the suspicion.
        core.send_to_peer(sender.peer, core.status())


def on_safety_violation(core: Core, violation: str) -> None:
    """Handle a leader's message that contradicts this replica's term or its committed entries.

    No other leader can be elected without a sole voter. So if this replica believes that it is the sole
    voter, its store was rolled back to a time before it added others. Any other case is a bug.
    """
    if core.is_sole_voter:
        core.quarantine(f"{violation}, but this store knows of no other voter: it was rolled back")
    else:
        core.report(EventKind.BUG, violation)
