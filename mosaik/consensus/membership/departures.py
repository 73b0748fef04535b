"""Members that said goodbye, so that the leader can replace them without waiting for a timeout.

Every replica records the goodbyes that it receives and includes them in its status. A later leader therefore
knows them even if it was restarting or disconnected at the time. They are not persisted: if all replicas
restart, ``dead_voter_timeout`` applies. `reconfigure` decides what to do about them.
"""

from __future__ import annotations

from mosaik.consensus.membership import reconfigure
from mosaik.consensus.messages import NOT_A_MEMBER, JoinReply, Status
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Replica


def on_goodbye(core: Core, peer: bytes) -> None:
    """Record that a peer closed the group gracefully."""
    member = core.configuration.of_peer(peer)
    if member is not None:
        core.departures.departed.add(member.replica)


def on_bonded(core: Core, peer: bytes) -> None:
    """Forget the goodbye of a peer that has reconnected, and cancel its replacement."""
    for replica in [each for each in core.departures.departed if each.peer == peer]:
        core.departures.departed.remove(replica)
        reconfigure.cancel_replacement(core, replica)


def on_return(core: Core, sender: Replica, cluster_id: bytes, status: Status) -> None:
    """At the leader, tell a replica that was removed while it was away to join again.

    Without this it would notice only after a timeout, because the leader sends it nothing.
    """
    believes_member = status.member and cluster_id == core.cluster_id
    if core.is_leader and believes_member and core.configuration.find(sender) is None:
        core.send(sender, JoinReply(0, core.me, NOT_A_MEMBER))


def on_status(core: Core, status: Status) -> None:
    """Adopt the goodbyes that a peer has received, except those of members that are connected here."""
    for replica in status.departed:
        known = replica != core.me and core.configuration.find(replica) is not None
        if known and not core.is_bonded(replica):
            core.departures.departed.add(replica)
