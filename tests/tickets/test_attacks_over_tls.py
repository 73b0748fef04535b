"""The attack tokens, presented over TLS by a real node that tries to bond with another."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any, NamedTuple

import pytest

from mosaik.errors import ConfigError
from mosaik.groups import ConsensusConfig, Group, GroupKey
from mosaik.machines import Counter
from mosaik.network import Network
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry, SecretKey
from mosaik.primitives.ticket import MAX_TICKET_SIZE
from mosaik.replica.bonds import admission
from mosaik.tickets import Expiration, Jwt, Ticket, TicketValidator
from mosaik.tickets.validator import class_of, signature_of
from tests.tickets.attacks import ATTACKS, Attack
from tests.tickets.forge import HS, NOW, PEER, claims, forged
from tests.waiting import until

FAST = ConsensusConfig(heartbeat_interval=0.1, election_timeout=0.4, bootstrap_delay=0.1)


class FixedClock:
    """A clock fixed at the time for which the attack tokens were made."""

    @staticmethod
    def time() -> float:
        return NOW


#: If both nodes dial at once, one of the two attempts is refused for this reason.
_CROSSED = {"ALREADY_BONDED"}


class AcceptAll:
    """The attacker's validator. It accepts everything, and copies a signature to get the same group id."""

    def __init__(self, named: TicketValidator) -> None:
        self._named = named

    @property
    def class_(self) -> Digest:
        return class_of(self._named)

    @property
    def signature(self) -> Digest:
        return signature_of(self._named)

    def validate(self, data: bytes, entry: PeerEntry, now: float) -> Expiration:
        return Expiration.never()


def join(node: Network, key: GroupKey, validator: TicketValidator) -> Group[Any, Any, Any]:
    builder = node.groups().with_key(key).with_state_machine(Counter())
    return builder.require_ticket(validator).with_consensus_config(FAST).join()


def ticket_of(node: Network) -> Ticket:
    """Return a valid ticket for the node."""
    return Ticket(Jwt.class_, forged(HS, claims(sub=node.peer.hex())))


class Target(NamedTuple):
    """A victim node and the attacker named in the tokens, connected by discovery."""

    victim: Network
    attacker: Network

    async def admits(self, attack: Attack) -> bool:
        """Wait for the victim's decision and return True if the attacker got a bond."""
        # a new group for each attack, so that refusals are counted separately
        key = GroupKey.generate()
        self.attacker.discovery().replace_ticket(Ticket(Jwt.class_, attack.token))
        async with join(self.victim, key, attack.validator) as group:
            bonds = group.bonds()
            async with join(self.attacker, key, AcceptAll(attack.validator)):
                await until(lambda: bonds.refused.keys() - _CROSSED or not bonds.is_empty)
                assert bonds.refused.keys() - _CROSSED <= {"NOT_ALLOWED"}
                return not bonds.is_empty


@pytest.fixture
async def target(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Target]:
    monkeypatch.setattr(admission, "time", FixedClock)
    async with (
        Network("attacks") as victim,
        Network(
            "attacks", identity=SecretKey.from_bytes(bytes(range(32))), bootstrap=victim.addresses
        ) as attacker,
    ):
        assert attacker.peer == PEER
        victim.discovery().add_ticket(ticket_of(victim))
        await attacker.discovery().dial(*victim.addresses)
        yield Target(victim, attacker)


FITTING = {name: each for name, each in ATTACKS.items() if len(each.token) <= MAX_TICKET_SIZE}


@pytest.mark.slow
async def test_group_rejects_every_attack_and_admits_honest_node(target: Target) -> None:
    key, validator = GroupKey.generate(), Jwt.with_key(HS)
    async with Network("attacks", bootstrap=target.victim.addresses) as honest:
        honest.discovery().add_ticket(ticket_of(honest))
        async with join(target.victim, key, validator) as group, join(honest, key, validator):
            await until(lambda: group.bonds().contains_peer(honest.peer))
            admitted = [name for name, attack in FITTING.items() if await target.admits(attack)]
            assert admitted == []
            assert group.bonds().contains_peer(honest.peer)
            assert (await group.execute(Counter.Increment(1))).result == 1


@pytest.mark.slow
@pytest.mark.parametrize("name", [*FITTING][::10])
async def test_attack_gets_bond_with_planted_bug(
    name: str, target: Target, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Shows that the intended check stops the attacker, and not an earlier one."""
    FITTING[name].bug(monkeypatch)
    assert await target.admits(FITTING[name])


def test_oversized_attack_token_cannot_become_a_ticket() -> None:
    beyond = ATTACKS.keys() - FITTING.keys()
    assert beyond == {"a megabyte"}
    for name in beyond:
        with pytest.raises(ConfigError, match="at most"):
            Ticket(Jwt.class_, ATTACKS[name].token)
