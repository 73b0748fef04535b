"""The attack tokens, presented over TLS by a real node that tries to bond with another."""

from typing import NamedTuple

import pytest

from mosaik.errors import ConfigError
from mosaik.groups import ConsensusConfig, GroupKey
from mosaik.machines import Counter
from mosaik.network import Network
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry, SecretKey
from mosaik.primitives.ticket import MAX_TICKET_SIZE
from mosaik.replica.bonds import admission
from mosaik.tickets import Expiration, Jwt, Ticket, TicketValidator
from mosaik.tickets.validator import class_of, signature_of
from tests.support.members import Member, Members, Settings
from tests.tickets.attacks import ATTACKS, Attack
from tests.tickets.forge import HS, NOW, PEER, claims, forged
from tests.tickets.steps import requiring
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


def ticket_of(node: Network) -> Ticket:
    """Return a valid ticket for the node."""
    return Ticket(Jwt.class_, forged(HS, claims(sub=node.peer.hex())))


class Target(NamedTuple):
    """A victim node and the attacker named in the tokens, connected by discovery."""

    victim: Member
    attacker: Member

    async def admits(self, attack: Attack) -> bool:
        """Wait for the victim's decision and return True if the attacker got a bond."""
        # a new group for each attack, so that refusals are counted separately
        key = GroupKey.generate()
        self.attacker.network.discovery().replace_ticket(Ticket(Jwt.class_, attack.token))
        async with self.victim.join(key=key, steps=requiring(attack.validator)) as group:
            bonds = group.bonds()
            async with self.attacker.join(key=key, steps=requiring(AcceptAll(attack.validator))):
                await until(lambda: bonds.refused.keys() - _CROSSED or not bonds.is_empty)
                assert bonds.refused.keys() - _CROSSED <= {"NOT_ALLOWED"}
                return not bonds.is_empty


@pytest.fixture
async def target(monkeypatch: pytest.MonkeyPatch, members: Members) -> Target:
    monkeypatch.setattr(admission, "time", FixedClock)
    members.defaults.update(Settings(network={}, directory=None, storage=None, consensus=FAST))
    victim = await members.add()
    attacker = await members.add(network={"identity": SecretKey.from_bytes(bytes(range(32)))})
    assert attacker.peer == PEER
    victim.network.discovery().add_ticket(ticket_of(victim.network))
    await attacker.network.discovery().dial(*victim.addresses)
    return Target(victim, attacker)


FITTING = {name: each for name, each in ATTACKS.items() if len(each.token) <= MAX_TICKET_SIZE}


@pytest.mark.slow
async def test_group_rejects_every_attack_and_admits_honest_node(
    members: Members, target: Target
) -> None:
    key, validator = GroupKey.generate(), Jwt.with_key(HS)
    honest = await members.add(network={"bootstrap": target.victim.addresses})
    honest.network.discovery().add_ticket(ticket_of(honest.network))
    group = target.victim.join(key=key, steps=requiring(validator))
    honest.join(key=key, steps=requiring(validator))
    await until(lambda: group.bonds().contains_peer(honest.peer))
    admitted = [name for name, attack in FITTING.items() if await target.admits(attack)]
    assert admitted == []
    assert group.bonds().contains_peer(honest.peer)
    assert (await group.execute(Counter.Increment(1))).result == 1
    await group.close()


def test_oversized_attack_token_cannot_become_a_ticket() -> None:
    beyond = ATTACKS.keys() - FITTING.keys()
    assert beyond == {"a megabyte"}
    for name in beyond:
        with pytest.raises(ConfigError, match="at most"):
            Ticket(Jwt.class_, ATTACKS[name].token)
