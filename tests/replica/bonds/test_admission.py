"""Ticket checks on bonds: which peers are admitted, and when their bonds end."""

import asyncio
import logging
import time
from collections import Counter
from typing import Any

import pytest

from mosaik import ConsensusConfig
from mosaik.errors import ConfigError
from mosaik.groups import Bond
from mosaik.machines import NoOp
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry
from mosaik.primitives.ticket import Ticket
from mosaik.protocol.identity.config import GroupConfig
from mosaik.replica.bonds import admission
from mosaik.replica.bonds.admission import NO_TICKET, Admission
from mosaik.tickets import Es256SigningKey, Expiration, Jwt, VerifyingKey
from mosaik.transport import CloseReason
from tests.replica.bonds.bonding import bonded, closed, start
from tests.replica.bonds.dated_tickets import CLASS, DatedValidator
from tests.replica.bonds.fake_members import publish_fake_members
from tests.support.fakes import KEY, FakeNode, fast
from tests.support.members import DISKLESS, AnyGroup, Member, Members, Settings
from tests.support.probes import mesh_of
from tests.tickets.steps import requiring
from tests.waiting import leave_time, turns, until

CONFIG = fast()
MEMBER = DISKLESS | Settings(machine=NoOp, consensus=CONFIG)


class Clock:
    """A wall clock that the test sets."""

    def __init__(self) -> None:
        self.now = 1_000_000.0

    def time(self) -> float:
        return self.now


def ticket(node: FakeNode, ends: float, begins: float = 0.0) -> Ticket:
    return Ticket(CLASS, f"{node.peer.hex()} {begins} {ends}".encode())


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    made = Clock()
    monkeypatch.setattr(admission, "time", made)
    return made


@pytest.fixture
def validator() -> DatedValidator:
    return DatedValidator()


async def pair(
    members: Members, validator: DatedValidator, ends: float
) -> tuple[Member, Member, Bond]:
    """Bond two nodes whose tickets expire at ``ends``. Return both and the first one's bond."""
    one, other = [await members.add(MEMBER) for _ in range(2)]
    for each in members:
        each.node.revise(tickets=(ticket(each.node, ends),))
        each.join(steps=requiring(validator))
    async with asyncio.timeout(5):
        while one.group.bonds().get(other.peer) is None:
            await one.group.bonds().changed()
    bond = one.group.bonds().get(other.peer)
    assert bond is not None
    return one, other, bond


async def test_peers_with_valid_tickets_bond_and_elect_leader(
    members: Members, validator: DatedValidator, clock: Clock
) -> None:
    await pair(members, validator, clock.now + 1000)
    one, other = members.groups
    async with asyncio.timeout(5), one, other:
        await one.when().online()
        assert await one.when().leader_elected() == await other.when().leader_elected()


@pytest.mark.slow_variants
@pytest.mark.parametrize("presented", ["none", "another's", "expired", "of another class"])
async def test_peer_without_valid_ticket_is_refused(
    members: Members,
    presented: str,
    validator: DatedValidator,
    clock: Clock,
    caplog: pytest.LogCaptureFixture,
) -> None:
    good, bad = await members.world.node(), await members.world.node()
    good.revise(tickets=(ticket(good, clock.now + 1000),))
    bad.revise(
        tickets={
            "none": (),
            "another's": good.entry().entry.tickets,
            "expired": (ticket(bad, clock.now - 1),),
            "of another class": (Ticket(Digest("other"), ticket(bad, clock.now + 9).data),),
        }[presented]
    )
    caplog.set_level(logging.WARNING, "mosaik.groups")
    group = (await members.start(MEMBER, host=good, steps=requiring(validator))).group
    # The peer dials without checking any ticket itself, as a modified node could.
    link = await bad.dial(good.transport.address, good.peer, 1.0)
    config = GroupConfig(KEY, CONFIG, NoOp().signature(), (validator,))
    link.send(start(bad, link, group=config.group_id, proof=_proof(bad, good, link, config)))
    assert await closed(link) == CloseReason.NOT_ALLOWED
    assert group.bonds().is_empty
    assert group.bonds().refused == {"NOT_ALLOWED": 1}
    assert f"{bad.peer.short} may not bond" in caplog.text


def _proof(bad: FakeNode, good: FakeNode, link: Any, config: GroupConfig) -> bytes:
    return KEY.proof(
        binding=link.binding,
        initiator=bad.peer,
        acceptor=good.peer,
        by_initiator=True,
        network=bad.network_id,
        group=config.group_id,
    )


async def ended(bond: Bond, within: float = 1.0) -> int:
    async with asyncio.timeout(within):
        return (await bond.terminated()).code


async def test_bond_ends_when_peer_removes_its_ticket(
    members: Members, validator: DatedValidator, clock: Clock
) -> None:
    _, other, bond = await pair(members, validator, clock.now + 1000)
    other.node.revise(tickets=())
    assert await ended(bond) == CloseReason.NOT_ALLOWED
    assert bond.peer().entry.tickets == ()


async def test_bond_ends_when_peer_removes_ticket_and_group_from_its_entry(
    members: Members, validator: DatedValidator, clock: Clock
) -> None:
    """The new entry arrives only by gossip and no longer lists the group."""
    _, other, bond = await pair(members, validator, clock.now + 1000)
    revised = other.node.entry().entry.revised(int(2e12), tickets=(), groups=frozenset())
    members.world.put(revised.sign(other.node.secret))
    assert await ended(bond) == CloseReason.NOT_ALLOWED


async def test_bond_ends_promptly_when_ticket_expires(
    members: Members, validator: DatedValidator, clock: Clock
) -> None:
    started = asyncio.get_running_loop().time()
    _, _, bond = await pair(members, validator, clock.now + 0.5)
    clock.now += 0.5  # The ticket expires; the loop's timer must notice.
    assert await ended(bond, 2.0) == CloseReason.NOT_ALLOWED
    assert asyncio.get_running_loop().time() - started < 2.0


@pytest.mark.slow
async def test_bond_survives_when_ticket_is_renewed(
    members: Members, validator: DatedValidator, clock: Clock
) -> None:
    one, other, bond = await pair(members, validator, clock.now + 0.4)
    for each in (one.node, other.node):
        each.revise(tickets=(ticket(each, clock.now + 1000),))
    await until(lambda: bond.peer().entry.tickets[0].data.endswith(b"1001000.0"))
    clock.now += 0.5
    with pytest.raises(TimeoutError):
        await ended(bond, 0.7)


async def test_peer_is_admitted_when_its_ticket_becomes_valid(
    members: Members, validator: DatedValidator, clock: Clock
) -> None:
    nodes = [(await members.add(MEMBER)).node for _ in range(2)]
    for node in nodes:
        node.revise(tickets=(ticket(node, clock.now + 1000, begins=clock.now + 0.3),))
    groups = [member.join(steps=requiring(validator)) for member in members]
    await asyncio.gather(*(group.when().online() for group in groups))
    assert all(group.bonds().is_empty for group in groups)
    clock.now += 0.3
    async with asyncio.timeout(5):
        while groups[0].bonds().is_empty:
            await groups[0].bonds().changed()


async def test_bond_ends_when_key_rotation_revokes_ticket(
    members: Members, validator: DatedValidator, clock: Clock
) -> None:
    _, other, bond = await pair(members, validator, clock.now + 1000)
    validator.rotate(*other.node.entry().entry.tickets)
    assert await ended(bond) == CloseReason.NOT_ALLOWED


async def test_bond_ended_for_missing_ticket_is_counted_once(
    members: Members, validator: DatedValidator, clock: Clock
) -> None:
    one, other, bond = await pair(members, validator, clock.now + 1000)
    other.node.revise(tickets=())
    for _ in range(3):  # Before the link reports its end.
        mesh_of(one.group).reconcile()
    assert await ended(bond) == CloseReason.NOT_ALLOWED
    assert one.group.bonds().refused["NOT_ALLOWED"] == 1


async def test_join_of_running_group_with_other_issuer_keys_conflicts(members: Members) -> None:
    """Otherwise the second validator would be ignored, and the old keys would keep admitting peers."""
    member = await members.add(MEMBER, consensus=ConsensusConfig())
    old, new = (Es256SigningKey.random().verifying_key() for _ in range(2))

    def join_with(*keys: VerifyingKey) -> AnyGroup:
        return member.join(steps=requiring(Jwt.key_set("ops", *keys)))

    async with join_with(old, new):
        async with join_with(new, old):
            pass
        for keys in ([new], [old], [Es256SigningKey.random().verifying_key()]):
            with pytest.raises(ConfigError, match=r"replace_keys\(\)"):
                join_with(*keys)


async def test_admission_uses_newest_known_entry_instead_of_presented_one(
    members: Members, validator: DatedValidator, clock: Clock
) -> None:
    good, bad = await members.world.node(), await members.world.node()
    good.revise(tickets=(ticket(good, clock.now + 1000),))
    bad.revise(tickets=(ticket(bad, clock.now + 1000),))
    old = bad.entry()
    bad.revise(tickets=())
    group = (await members.start(MEMBER, host=good, steps=requiring(validator))).group
    config = GroupConfig(KEY, CONFIG, NoOp().signature(), (validator,))
    link = await bad.dial(good.transport.address, good.peer, 1.0)
    proof = _proof(bad, good, link, config)
    link.send(start(bad, link, group=config.group_id, proof=proof, entry=old.raw))
    assert await closed(link) == CloseReason.NOT_ALLOWED
    assert group.bonds().is_empty


async def test_admission_caches_verdict_until_it_expires(
    members: Members, validator: DatedValidator, clock: Clock
) -> None:
    node = await members.world.node()
    node.revise(tickets=(ticket(node, clock.now + 10),))
    config = GroupConfig(KEY, CONFIG, NoOp().signature(), (validator,))
    checker = Admission(config, lambda: None)
    entry = node.entry()
    assert all(checker.allows(entry) for _ in range(5))
    assert validator.calls == 1
    assert checker.next_expiry == pytest.approx(10)
    clock.now += 10
    assert not checker.allows(entry)
    assert validator.calls == 2
    checker.retain([])
    assert checker.next_expiry == float("inf")
    checker.end()
    assert not validator.watchers


class SlowValidator(DatedValidator):
    """A slow validator that counts its calls per turn of the event loop."""

    def __init__(self) -> None:
        super().__init__()
        self.turn = 0
        self.turns: Counter[int] = Counter()

    def validate(self, data: bytes, entry: PeerEntry, now: float) -> Expiration:
        self.turns[self.turn] += 1
        time.sleep(0.002)  # Simulates several signature checks.
        return super().validate(data, entry, now)

    async def count_turns(self) -> None:
        while True:
            self.turn += 1
            await turns()


@pytest.mark.slow
async def test_ticket_checks_of_unverified_peers_are_serial_and_rate_limited(
    members: Members, clock: Clock
) -> None:
    node, validator = await members.world.node(), SlowValidator()
    config = GroupConfig(KEY, CONFIG, NoOp().signature(), (validator,))
    await members.start(MEMBER, host=node, steps=requiring(validator))
    counting = asyncio.create_task(validator.count_turns())
    publish_fake_members(
        members.world, 400, "memory:absent", group=config.group_id, tickets=(ticket(node, 9e9),)
    )
    began = time.monotonic()
    await leave_time(0.5)
    assert 0 < 0.002 * validator.calls < (time.monotonic() - began) / 5
    validator.rotate()
    assert max(validator.turns.values()) == 1
    counting.cancel()


@pytest.mark.slow
async def test_ticket_checks_of_incoming_peers_are_serial_and_rate_limited(
    members: Members, clock: Clock
) -> None:
    """A key from `GroupKey.from_validator` is public, so its holders must not stall the loop."""
    node, validator = await members.world.node(), SlowValidator()
    many = [await members.world.node() for _ in range(20)]
    for each in many:
        each.revise(tickets=(ticket(each, clock.now - 1),))
    group = (await members.start(MEMBER, host=node, steps=requiring(validator))).group
    config = GroupConfig(KEY, CONFIG, NoOp().signature(), (validator,))
    links = [await each.dial(node.transport.address, node.peer, 1.0) for each in many]
    counting = asyncio.create_task(validator.count_turns())
    began = time.monotonic()
    for each, link in zip(many, links, strict=True):
        proof = _proof(each, node, link, config)
        link.send(start(each, link, group=config.group_id, proof=proof))
    assert {await closed(link) for link in links} == {CloseReason.NOT_ALLOWED}
    assert validator.calls == len(many)
    assert max(validator.turns.values()) == 1
    assert time.monotonic() - began > 5 * 0.002 * len(many), "the checks left time for other work"
    assert group.bonds().refused == {"NOT_ALLOWED": len(many)}
    counting.cancel()


@pytest.mark.slow
async def test_members_are_rechecked_one_per_turn_after_key_rotation(
    members: Members, clock: Clock
) -> None:
    nodes, validator = [(await members.add(MEMBER)).node for _ in range(5)], SlowValidator()
    for node in nodes:
        node.revise(tickets=(ticket(node, clock.now + 1000),))
    groups = [member.join(steps=requiring(validator)) for member in members]
    await bonded(*groups)
    watchers, validator.watchers = validator.watchers, validator.watchers[:1]
    counting = asyncio.create_task(validator.count_turns())
    await leave_time(0.1)
    calls = validator.calls
    validator.turns.clear()
    validator.rotate(*nodes[1].entry().entry.tickets)
    bond = groups[0].bonds().get(nodes[1].peer)
    assert bond is not None
    assert await ended(bond) == CloseReason.NOT_ALLOWED
    await until(lambda: validator.calls >= calls + 4)
    assert max(validator.turns.values()) == 1
    counting.cancel()
    validator.watchers = watchers


def test_refusal_reason_reveals_no_detail() -> None:
    assert NO_TICKET == "no valid ticket for this group"
