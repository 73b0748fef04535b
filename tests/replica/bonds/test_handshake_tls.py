"""Handshakes over TLS with a real node that falsely lists the group."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from mosaik.groups import ConsensusConfig, Group, GroupKey
from mosaik.machines import Counter
from mosaik.network import Network
from mosaik.replica.bonds import mesh
from mosaik.replica.bonds.versions import SUPPORTED
from mosaik.replica.bonds.wire import PROTOCOL, HandshakeEnd, end_codec, start_codec
from mosaik.replica.identity.config import GroupConfig
from mosaik.transport import Link
from tests.support.probes import discovery_of
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("short_claim_timeout")

KEY = GroupKey.generate()
FAST = ConsensusConfig(heartbeat_interval=0.1, election_timeout=0.4, bootstrap_delay=0.1)

Reply = Callable[[Network, Link, bytes], None]


@asynccontextmanager
async def dialling(answer: Reply) -> AsyncGenerator[tuple[Group[Any, Any, Any], Network], None]:
    """Yield a group and an impostor that it dials, which replies to handshakes with ``answer``."""
    async with Network("false") as honest, Network("false", bootstrap=honest.addresses) as impostor:

        def accept(link: Link) -> None:
            def on_frame(frame: bytes) -> None:
                answer(impostor, link, frame)

            link.on_frame = on_frame

        impostor.register(PROTOCOL, accept)
        group_id = GroupConfig(KEY, FAST, Counter().signature()).group_id
        discovery_of(impostor).badges.add(KEY.lineage)  # Otherwise it would not be dialled.
        discovery_of(impostor).add_groups(group_id)
        builder = honest.groups().with_key(KEY).with_state_machine(Counter())
        async with builder.with_consensus_config(FAST).join() as group:
            await group.when().leader_elected()
            yield group, impostor


def reflect(node: Network, link: Link, frame: bytes) -> None:
    """Send the initiator's own proof back to it."""
    proof = start_codec.decode(frame).proof
    entry = node.discovery().catalog().local()
    link.send(end_codec.encode(HandshakeEnd(proof, entry.raw, SUPPORTED)))


async def test_reflected_proof_is_refused() -> None:
    async with dialling(reflect) as (group, _):
        await until(lambda: group.bonds().refused["INVALID_PROOF"])
        assert group.bonds().is_empty
        assert (await group.execute(Counter.Increment(1))).result == 1


@pytest.mark.slow
async def test_planted_bug_without_role_in_proof_accepts_reflection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With the bug, both sides compute the same proof."""
    real = GroupKey.proof

    def same(self: GroupKey, *, by_initiator: bool, **more: Any) -> bytes:
        return real(self, by_initiator=True, **more)

    monkeypatch.setattr(GroupKey, "proof", same)
    async with dialling(reflect) as (group, impostor):
        await until(lambda: group.bonds().contains_peer(impostor.peer))


@pytest.mark.slow
async def test_silent_acceptor_times_out_without_blocking_group(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(mesh, "HANDSHAKE_TIMEOUT", 0.1)
    links: list[Link] = []
    async with dialling(lambda _, link, __: links.append(link)) as (group, _):
        await until(lambda: links)
        assert (await group.execute(Counter.Increment(1))).result == 1
        await until(lambda: len(links) > 1)  # It is retried, like any slow peer.
        assert links[0].closed
        assert group.bonds().is_empty
