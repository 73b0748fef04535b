"""Real nodes over TLS that say they are in a group, and are dialled for it."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from mosaik.groups import ConsensusConfig, Group, GroupKey
from mosaik.groups.bonds import mesh
from mosaik.groups.bonds.wire import PROTOCOL, HandshakeEnd, end_codec, start_codec
from mosaik.groups.config import GroupConfig
from mosaik.machines import Counter
from mosaik.network import Network
from mosaik.transport import Link
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("short_claim_timeout")

KEY = GroupKey.generate()
FAST = ConsensusConfig(heartbeat_interval=0.1, election_timeout=0.4, bootstrap_delay=0.1)

Answer = Callable[[Network, Link, bytes], None]


@asynccontextmanager
async def dialling(answer: Answer) -> AsyncGenerator[tuple[Group[Any, Any, Any], Network], None]:
    """A node in a group, and a false one that it dials, which answers a handshake in its own way."""
    async with Network("false") as honest, Network("false", bootstrap=honest.addresses) as false:

        def accept(link: Link) -> None:
            def heard(frame: bytes) -> None:
                answer(false, link, frame)

            link.on_frame = heard

        false.register(PROTOCOL, accept)
        group_id = GroupConfig(KEY, FAST, Counter().signature()).group_id
        false.discovery().add_groups(group_id)
        builder = honest.groups().with_key(KEY).with_state_machine(Counter())
        async with builder.with_consensus_config(FAST).join() as group:
            await group.when().leader_elected()
            yield group, false


def reflect(node: Network, link: Link, frame: bytes) -> None:
    """Proves the key with what the other side has just proven it with."""
    proof = start_codec.decode(frame).proof
    entry = node.discovery().catalog().local()
    link.send(end_codec.encode(HandshakeEnd(proof, entry.raw)))


async def test_a_proof_that_comes_back_proves_nothing() -> None:
    async with dialling(reflect) as (group, _):
        await until(lambda: group.bonds().refused["INVALID_PROOF"])
        assert group.bonds().is_empty
        assert (await group.execute(Counter.Increment(1))).result == 1


async def test_it_would_if_the_proof_did_not_say_whose_it_is(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The planted bug: both sides prove the same."""
    real = GroupKey.proof

    def same(self: GroupKey, *, by_initiator: bool, **more: Any) -> bytes:
        return real(self, by_initiator=True, **more)

    monkeypatch.setattr(GroupKey, "proof", same)
    async with dialling(reflect) as (group, false):
        await until(lambda: group.bonds().contains_peer(false.peer))


async def test_who_never_answers_is_given_up_and_holds_nothing_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(mesh, "HANDSHAKE_TIMEOUT", 0.1)
    begun: list[Link] = []
    async with dialling(lambda _, link, __: begun.append(link)) as (group, _):
        await until(lambda: begun)
        assert (await group.execute(Counter.Increment(1))).result == 1
        await until(
            lambda: len(begun) > 1
        )  # it is tried again, like anybody who may have been slow
        assert begun[0].closed
        assert group.bonds().is_empty
