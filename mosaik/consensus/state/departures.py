"""Which members said goodbye, so that a leader can replace them without waiting for a timeout.

Every replica records the goodbyes that it hears and repeats them in its status. A later leader therefore
knows them even if it restarted or was disconnected at the time. They are not persisted: if all replicas
restart, ``dead_voter_timeout`` applies. `changes` decides what to do about them.
"""

from __future__ import annotations

from mosaik.consensus.messages import NOT_A_MEMBER, JoinReply, Status
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Replica

__all__ = ["on_bonded", "on_goodbye", "on_return", "on_status"]


def on_goodbye(core: Core, peer: bytes) -> None:
    """Record that a peer closed the group gracefully."""
    member = core.configuration.of_peer(peer)
    if member is not None:
        core.departed.add(member.replica)


def on_bonded(core: Core, peer: bytes) -> None:
    """Forget the goodbye of a peer that has connected again, and cancel its replacement."""
    for replica in [each for each in core.departed if each.peer == peer]:
        core.departed.remove(replica)
        removal = core.removing.get(replica)
        if removal is not None and not removal.waiters:
            del core.removing[replica]


def on_return(core: Core, sender: Replica, cluster_id: bytes, status: Status) -> None:
    """At the leader, tell a replica that was removed while it was away to ask to join again.

    Without this it would notice only after a timeout, because the leader sends it nothing.
    """
    believes_member = status.member and cluster_id == core.cluster_id
    if core.is_leader and believes_member and core.configuration.find(sender) is None:
        core.send(sender, JoinReply(0, core.me, NOT_A_MEMBER))


def on_status(core: Core, status: Status) -> None:
    """Adopt the goodbyes that a peer has heard, except those of members that are connected here."""
    for replica in status.departed:
        known = replica != core.me and core.configuration.find(replica) is not None
        if known and not core.bonded(replica):
            core.departed.add(replica)
