"""What a member tells clients and operators about its cluster."""

from typing import NamedTuple

from mosaik.primitives.ids import PeerId
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.server.wire import Member


class OwnAffiliation(NamedTuple):
    """The fields of `MemberStatus` that have these names."""

    members: tuple[Member, ...]
    cluster: bytes
    is_lost: bool


def read_affiliation(running: RunningGroup, *, with_absent: bool = False) -> OwnAffiliation:
    """Describe this member's cluster. ``with_absent`` adds the voters that it is not bonded with.

    A bond proves only the key, which a restored copy has too. So the configuration selects the members.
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
