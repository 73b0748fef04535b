"""Noticing a store that was rolled back behind its replica's back, as far as that can be noticed.

For one replica the pair (term, match) never decreases: terms only rise, and within a term the prefix
that agrees with the leader only grows. (The length of the log is no such measure: a new term may
lawfully shorten it.) Every peer remembers the highest pair it saw, and leaders spread theirs, with their own.
A replica that claims less than it once acknowledged is told so; it compares with what it really holds, so
that a message that was merely late accuses nobody, and stops if the claim is true. Lives never go back
either: a store in an earlier life than one it was seen in has forgotten how that one ended.

A store that went back to when it was the only voter enters new terms by itself, and so claims more than
ever. It notices when a leader contradicts it (`mosaik.consensus.raft.follower`).

This detects, on a best effort; it cannot prevent (see ``docs/explanation/membership.md`` for its limits).
"""

from __future__ import annotations

from mosaik.consensus.effects import EventKind
from mosaik.consensus.messages import RolledBack, Status
from mosaik.consensus.state.core import Core, status_of
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor

__all__ = [
    "below_floor",
    "check",
    "doubtful",
    "object_to",
    "on_rolled_back",
    "quarantine",
    "told",
]


def told(core: Core) -> tuple[tuple[Replica, Cursor], ...]:
    """What a leader spreads: how far he saw others, and how far he is himself."""
    return tuple(
        sorted({**core.acked_positions, core.me: Cursor(core.term, core.log.stable)}.items())
    )


def below_floor(core: Core, replica: Replica, term: int, last_index: int) -> bool:
    """Whether a replica that claims this term and log end once showed more."""
    floor = core.acked_positions.get(replica)
    if floor is None:
        return False
    return term < floor.term or (term == floor.term and last_index < floor.index)


def check(core: Core, sender: Replica, status: Status, cluster_id: bytes) -> None:
    """Compares what a replica says of itself with what it once showed."""
    neighbour = core.neighbours[sender.peer]
    older = seen_incarnation(core, sender) > sender.incarnation
    shorter = bool(cluster_id) and cluster_id == core.cluster_id
    shorter = shorter and below_floor(core, sender, status.term, status.last.index)
    neighbour.doubtful = older or shorter
    if not neighbour.doubtful:
        return
    if status.quarantined and not neighbour.reported:
        # Before it has compared, an old status may only have come late, and nobody is to be alarmed.
        neighbour.reported = True
        seen = f"{core.acked_positions.get(sender)}, life {seen_incarnation(core, sender)}"
        core.report(
            EventKind.STORE_ROLLED_BACK,
            f"{sender} claims term {status.term}, index {status.last.index}, and once showed {seen}",
        )
    object_to(core, sender)


def seen_incarnation(core: Core, replica: Replica) -> int:
    """The latest life in which a replica's store was seen; 0 for one that was not."""
    known = (*core.acked_positions, *(member.replica for member in core.configuration.members))
    return max((r.incarnation for r in known if r[:2] == replica[:2]), default=0)


def doubtful(core: Core, replica: Replica) -> bool:
    """Whether its store shows less than it once did: nothing that it says is counted."""
    neighbour = core.neighbours.get(replica.peer)
    if neighbour is None or not neighbour.doubtful:
        return False
    # The doubt is about the replica that spoke then; its peer may be somebody new by now.
    return neighbour.replica == replica and (
        replica in core.acked_positions or seen_incarnation(core, replica) > replica.incarnation
    )


def object_to(core: Core, replica: Replica) -> None:
    """Tells a doubtful replica what it once showed; it stops, or answers with a newer status."""
    seen = core.acked_positions.get(replica, Cursor())
    core.send(replica, RolledBack(seen, seen_incarnation(core, replica)))


def on_rolled_back(core: Core, sender: Replica, message: RolledBack) -> None:
    """A peer says that this store lost what it once showed: true if it really holds less."""
    holds_less = core.term < message.acked.term or (
        core.term == message.acked.term
        and max(core.log.last_index, core.suspect) < message.acked.index
    )
    if message.incarnation > core.me.incarnation:
        quarantine(
            core,
            f"this store once was in life {message.incarnation}, and now is in {core.me.incarnation}",
        )
    elif holds_less:
        here = Cursor(core.term, core.log.last_index)
        quarantine(core, f"{sender} saw this store at {message.acked}, and it is at {here}")
    else:
        # An old status came late; a new one clears the doubt.
        core.send_peer(sender.peer, status_of(core))


def quarantine(core: Core, why: str) -> None:
    """This store was rolled back: durably, and for good, it takes no part any more."""
    core.quarantine = True
    core.loss = None
    core.mark_dirty()
    core.report(EventKind.QUARANTINED, f"{why}; start over with a new store (`mosaik log reset`)")
    core.become_follower(None)
    core.announce()
