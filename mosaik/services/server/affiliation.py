"""What a member tells clients and operators about its cluster."""

from typing import NamedTuple

from mosaik.primitives.ids import PeerId
from mosaik.protocol.clients.wire import Member
from mosaik.replica.lifecycle import RunningGroup


class OwnAffiliation(NamedTuple):
    """A member's list of members, its cluster's id, and whether that cluster has lost its log.

    These are the fields of `MemberStatus` with the same names.
    """

    members: tuple[Member, ...]
    cluster: bytes
    is_lost: bool


def read_affiliation(running: RunningGroup, *, with_absent: bool = False) -> OwnAffiliation:
    """Return this member's cluster id, and the addresses of the members that it is connected to.

    ``with_absent`` adds the voters that are not connected. A connected peer is listed only if the log names
    it as a member, because a connection proves only the group key, which a restored copy has too.
    """
    state = running.state
    configuration = state.configuration.value
    peers = {member.replica.peer for member in configuration.members}
    entries = [running.node.entry(), *(it.peer() for it in running.bonds if it.remote in peers)]
    if with_absent:
        voters = {PeerId.from_bytes(each.peer) for each in configuration.voters}
        absent = sorted(voters - {each.entry.peer for each in entries})
        entries += filter(None, map(running.node.entry_of, absent))
    return OwnAffiliation(
        members=tuple(Member(each.entry.peer, each.entry.addresses) for each in entries),
        cluster=state.log_cluster.value,
        is_lost=state.last_view is not None and state.last_view.lost,
    )
