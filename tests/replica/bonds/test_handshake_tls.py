"""Handshakes over TLS with a real node that falsely lists the group."""

from collections.abc import Callable

import pytest

from mosaik.groups import ConsensusConfig
from mosaik.machines import Counter
from mosaik.network import Network
from mosaik.protocol.identity.config import GroupConfig
from mosaik.protocol.versions import SUPPORTED
from mosaik.replica.bonds import mesh
from mosaik.replica.bonds.wire import PROTOCOL, HandshakeEnd, end_codec, start_codec
from mosaik.transport import Link
from tests.replica.bonds.bonding import MACHINE
from tests.support.fakes import KEY
from tests.support.members import AnyGroup, Members
from tests.support.probes import discovery_of
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("short_claim_timeout")

FAST = ConsensusConfig(heartbeat_interval=0.1, election_timeout=0.4, bootstrap_delay=0.1)

Reply = Callable[[Network, Link, bytes], None]


async def dialling(members: Members, answer: Reply) -> tuple[AnyGroup, Network]:
    """Return a group and an impostor that it dials, which replies to handshakes with ``answer``."""
    honest = await members.add(network={}, directory=None)
    impostor = (await members.add(network={}, directory=None)).network

    def accept(link: Link) -> None:
        def on_frame(frame: bytes) -> None:
            answer(impostor, link, frame)

        link.on_frame = on_frame

    impostor.register(PROTOCOL, accept)
    group_id = GroupConfig(KEY, FAST, Counter().signature()).group_id
    discovery_of(impostor).badges.add(KEY.lineage)  # Otherwise it would not be dialled.
    discovery_of(impostor).add_groups(group_id)
    group = honest.join(storage=None, consensus=FAST)
    await group.when().leader_elected()
    return group, impostor


def reflect(node: Network, link: Link, frame: bytes) -> None:
    """Send the initiator's own proof back to it."""
    proof = start_codec.decode(frame).proof
    entry = node.discovery().catalog().local()
    link.send(end_codec.encode(HandshakeEnd(proof, entry.raw, SUPPORTED, MACHINE)))


async def test_reflected_proof_is_refused(members: Members) -> None:
    group, _ = await dialling(members, reflect)
    await until(lambda: group.bonds().refused["INVALID_PROOF"])
    assert group.bonds().is_empty
    assert (await group.execute(Counter.Increment(1))).result == 1


@pytest.mark.slow
async def test_silent_acceptor_times_out_without_blocking_group(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mesh, "HANDSHAKE_TIMEOUT", 0.1)
    links: list[Link] = []
    group, _ = await dialling(members, lambda _, link, __: links.append(link))
    await until(lambda: links)
    assert (await group.execute(Counter.Increment(1))).result == 1
    await until(lambda: len(links) > 1)  # It is retried, like any slow peer.
    assert links[0].closed
    assert group.bonds().is_empty
