"""Members that bond, and outsiders that act out either side of the handshake."""

from typing import Any

from mosaik.errors import LinkClosed
from mosaik.groups import GroupConfig, GroupKey
from mosaik.machines import NoOp
from mosaik.protocol.versions import SUPPORTED
from mosaik.replica.bonds.mesh import HANDSHAKE_TIMEOUT
from mosaik.replica.bonds.wire import (
    HandshakeEnd,
    HandshakeStart,
    MachineInfo,
    end_codec,
    start_codec,
)
from mosaik.transport import Link
from tests.support.fakes import KEY, FakeNode, fast
from tests.support.members import DISKLESS, AnyGroup, Member, Members, Settings

CONFIG = fast(max_missed_heartbeats=3)
GROUP = GroupConfig(KEY, CONFIG, NoOp().signature())
MACHINE = MachineInfo(records_defaults=True)
BONDING = DISKLESS | Settings(machine=NoOp, consensus=CONFIG)


async def bonded(*groups: AnyGroup) -> None:
    """Wait until every group has a bond with every other."""
    for group in groups:
        while len(group.bonds()) < len(groups) - 1:
            await group.bonds().changed()


async def closed(link: Link) -> int:
    """Wait until the other side closes the link, and return the close code."""
    try:
        while True:
            await link.receive(2 * HANDSHAKE_TIMEOUT)
    except LinkClosed as error:
        return error.code


async def dial(members: Members, target: Member) -> tuple[FakeNode, Link]:
    """Dial ``target`` from a new node, without a group handshake."""
    outsider = await members.world.node()
    return outsider, await outsider.dial(target.addresses[0], target.peer, 1.0)


def start(node: FakeNode, link: Link, key: GroupKey = KEY, **changes: Any) -> bytes:
    """Return the first frame of an honest initiator with this key, with ``changes`` applied."""
    proof = key.proof(
        binding=link.binding,
        initiator=node.peer,
        acceptor=link.remote,
        by_initiator=True,
        network=node.network_id,
        group=GROUP.group_id,
    )
    fields: dict[str, Any] = {
        "network": node.network_id,
        "group": GROUP.group_id,
        "proof": proof,
        "entry": node.entry().raw,
        "own_group": None,
        "versions": SUPPORTED,
        "machine": MACHINE,
    }
    return start_codec.encode(HandshakeStart(**{**fields, **changes}))


def handshake_reply(node: FakeNode, link: Link, key: GroupKey, entry: FakeNode) -> bytes:
    proof = key.proof(
        binding=link.binding,
        initiator=link.remote,
        acceptor=node.peer,
        by_initiator=False,
        network=node.network_id,
        group=GROUP.group_id,
    )
    return end_codec.encode(HandshakeEnd(proof, entry.entry().raw, SUPPORTED, MACHINE))
