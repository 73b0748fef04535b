"""`add_ticket` refreshes a ticket any number of times, and keeps the tickets that groups depend on."""

import time
from collections.abc import AsyncIterator
from typing import Any

import pytest

from mosaik import ConfigError, ConsensusConfig, Digest, GroupKey, Network
from mosaik.errors import CodecError
from mosaik.machines import NoOp
from mosaik.primitives.peer import MAX_TICKETS_OF_CLASS, PeerEntry
from mosaik.tickets import Expiration, InvalidTicket, Jwt, Ticket
from mosaik.tickets.validator import valid_until
from tests.support.fakes import KEY
from tests.support.members import Members, Settings
from tests.tickets.forge import HS, forged
from tests.tickets.steps import requiring
from tests.waiting import until

FAST = ConsensusConfig(heartbeat_interval=0.1, election_timeout=0.4, bootstrap_delay=0.1)
MEMBER = Settings(machine=NoOp, storage=None, consensus=FAST)
PASS = Digest("pass")
MANY = 5 * MAX_TICKETS_OF_CLASS


class Passes:
    """Accepts ``door:expiry:padding``. Its class and signature are methods."""

    def __init__(self, door: str) -> None:
        self.door = door

    def class_(self) -> Digest:
        return PASS

    def signature(self) -> Digest:
        return Digest(self.door)

    def validate(self, data: bytes, entry: PeerEntry, now: float) -> Expiration:
        door, expiry, _ = data.decode().split(":")
        if door != self.door:
            raise InvalidTicket("another door")
        return Expiration.at(float(expiry))


def pass_for(door: str, seconds: float, padding: int = 0) -> Ticket:
    return Ticket(PASS, f"{door}:{time.time() + seconds}:{'x' * padding}".encode())


def token(node: Network, seconds: int, **claims: Any) -> Ticket:
    members = {"sub": node.peer.hex(), "exp": int(time.time()) + seconds, **claims}
    return Ticket(Jwt.class_, forged(HS, members))


@pytest.fixture
async def node() -> AsyncIterator[Network]:
    async with Network("refresh") as network:
        yield network


async def test_add_ticket_drops_expired_tokens(node: Network) -> None:
    for number in range(MANY):
        node.discovery().add_ticket(token(node, -10, nonce=number))
    fresh = token(node, 600)
    assert node.discovery().add_ticket(fresh)
    assert node.discovery().me().tickets == (fresh,)


async def test_add_ticket_keeps_an_expired_token_within_a_groups_leeway(
    members: Members, node: Network
) -> None:
    late = token(node, -10, iss="a")
    validator = Jwt.with_key(HS).allow_issuer("a").leeway(600)
    await members.join(MEMBER, host=node, steps=requiring(validator))
    node.discovery().add_ticket(late)
    node.discovery().add_ticket(token(node, 600, iss="b"))
    assert late in node.discovery().me().tickets


async def test_refreshing_unexpired_tokens_keeps_a_token_of_another_purpose(node: Network) -> None:
    other = token(node, 300, aud="billing")
    node.discovery().add_ticket(other)
    for number in range(MANY):
        fresh = token(node, 600 + number // 10, aud="orders", jti=str(number))
        assert node.discovery().add_ticket(fresh)
        assert {other, fresh} <= set(node.discovery().me().tickets)


@pytest.mark.slow
@pytest.mark.parametrize("ahead", [0, 8], ids=["peers are behind", "issuer is ahead"])
async def test_repeated_renewal_keeps_a_ticket_that_peers_accept(
    members: Members, node: Network, monkeypatch: pytest.MonkeyPatch, ahead: int
) -> None:
    validator = Jwt.with_key(HS)
    node.discovery().add_ticket(token(node, 3600))
    await members.join(MEMBER, host=node, steps=requiring(validator))
    wall_clock = time.time
    with monkeypatch.context() as patch:
        for number in range(1, MANY):
            now = wall_clock() + 60 * number
            patch.setattr(node.discovery(), "_now_ms", lambda now=now: int(1000 * now))
            fresh = token(node, 3600 + 60 * number, nbf=int(now) + ahead, nonce=number)
            assert node.discovery().add_ticket(fresh)
            assert fresh in node.discovery().me().tickets
            valid_until([validator], node.discovery().me(), now - 8)


async def test_tokens_valid_only_later_do_not_displace_the_current_one(node: Network) -> None:
    current = token(node, 600)
    node.discovery().add_ticket(current)
    for number in range(1, MAX_TICKETS_OF_CLASS):
        node.discovery().add_ticket(token(node, 9000 + number, nbf=int(time.time()) + 300))
    with pytest.raises(CodecError, match="replace_ticket"):
        node.discovery().add_ticket(token(node, 9999, nbf=int(time.time()) + 300))
    assert current in node.discovery().me().tickets


@pytest.mark.slow_variants
@pytest.mark.parametrize(("seconds", "padding"), [(600, 0), (-600, 0), (600, 15_000)])
async def test_refreshing_opaque_tickets_keeps_the_ticket_of_another_group(
    members: Members, node: Network, seconds: int, padding: int
) -> None:
    front, back = Passes("front"), Passes("back")
    await members.join(MEMBER, host=node, steps=requiring(front))
    await members.join(MEMBER, host=node, steps=requiring(back), key=GroupKey.generate())
    node.discovery().add_ticket(pass_for("back", 300))
    for number in range(MANY):
        assert node.discovery().add_ticket(pass_for("front", seconds + number, padding))
    node.discovery().add_ticket(pass_for("front", 900))
    valid_until([front, back], node.discovery().me(), time.time())


async def test_validator_with_methods_bonds_like_one_with_attributes(
    members: Members, node: Network
) -> None:
    class Attributes:
        class_, signature, validate = PASS, Digest("front"), Passes("front").validate

    assert GroupKey.from_validator(Passes("front")) == GroupKey.from_validator(Attributes())
    async with Network("refresh") as peer:
        await peer.discovery().dial(*node.addresses)
        for each in (node, peer):
            each.discovery().add_ticket(pass_for("front", 600))
        member = await members.join(MEMBER, host=node, steps=requiring(Passes("front")))
        await members.join(MEMBER, host=peer, steps=requiring(Attributes()))
        await until(lambda: member.group.bonds().contains_peer(peer.peer))


@pytest.mark.parametrize("member", ["class_", "signature"])
async def test_validator_method_that_returns_text_is_refused(node: Network, member: str) -> None:
    validator = Passes("front")
    setattr(validator, member, lambda: "text")
    with pytest.raises(ConfigError, match=f"Passes's {member} must be a Digest"):
        node.groups().with_key(KEY).require_ticket(validator)
