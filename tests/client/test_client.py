"""A client of one member: results, errors, refusals, tickets and configuration."""

import asyncio
import subprocess
import sys
import time
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, assert_type

import pytest

from mosaik import Client, GroupKey, Machine, Rejected, command, query
from mosaik.config import ClientsSection
from mosaik.errors import (
    CodecError,
    ConfigError,
    DialCause,
    DialError,
    FrameTooLarge,
    GroupError,
    GroupMismatch,
    GroupTerminated,
    InvalidTicket,
    Offline,
    WrongKey,
)
from mosaik.machines import Counter, Map
from mosaik.primitives.peer import SecretKey
from mosaik.primitives.ticket import Ticket
from mosaik.protocol.clients.wire import Refusal, RefusalCause, answer_codec, hello_codec
from mosaik.services.server import acceptor
from mosaik.tickets import Es256SigningKey, Jwt, JwtTicketBuilder
from mosaik.transport import Link
from mosaik.transport.identity import write_key_file
from tests.client.settings import OVER_TLS, serving_with
from tests.replica.bonds.dated_tickets import CLASS, DatedValidator
from tests.support.fakes import KEY
from tests.support.members import SERVING, Members
from tests.waiting import until

ADD = Counter.Increment(1)


@dataclass(frozen=True)
class Line:
    price: Decimal
    tags: frozenset[str]


class SoldOut(Rejected):
    pass


class Shop(Machine, name="shop"):
    @command
    def buy(self, count: int) -> tuple[int, Line]:
        if count > 1:
            raise SoldOut("one is left")
        return count, Line(Decimal("1.50"), frozenset("a"))

    @query
    def look_up(self, name: str) -> int:
        if name == "hidden":
            raise SoldOut(name)
        raise KeyError(name)


async def test_results_and_rejections_keep_their_types(members: Members) -> None:
    member = await members.start(SERVING, machine=Shop)
    async with member.client(Shop()) as client:
        applied = await client.execute(Shop.buy(1))
        assert_type(applied.result, tuple[int, Line])
        assert applied.result == (1, Line(Decimal("1.50"), frozenset("a")))
        assert applied == member.group.applied
        with pytest.raises(SoldOut, match="one is left"):
            await client.execute(Shop.buy(2))
        with pytest.raises(SoldOut, match="hidden"):
            await client.query(Shop.look_up("hidden"))
        with pytest.raises(GroupError, match="raised KeyError: 'x'"):
            await client.query(Shop.look_up("x"))


async def test_invalid_calls_raise_at_once(members: Members) -> None:
    member = await members.start(SERVING, machine=Map(str, bytes))
    async with member.client(Map(str, bytes)) as client:
        untyped: Any = client
        with pytest.raises(CodecError, match="not a command of Map"):
            untyped.execute("text")
        with pytest.raises(CodecError, match="not a query of Map"):
            untyped.query("text")
        with pytest.raises(FrameTooLarge, match="the limit is"):
            untyped.execute(Map.Insert("k", bytes(17 << 20)))
        with pytest.raises(ConfigError, match="unknown consistency"):
            untyped.query(Map.Get("k"), "eventual")
    with pytest.raises(GroupTerminated, match="closed"):
        untyped.query(Map.Get("k"))


async def test_close_lets_started_commands_finish(members: Members) -> None:
    member = await members.start(SERVING)
    client = member.client(Counter())
    pending = client.execute(ADD)
    await client.close()
    assert pending.result().result == 1


@pytest.mark.slow
async def test_wrong_key_or_machine_is_refused_before_the_timeout(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(acceptor, "_STARTING", 0.2)
    member = await members.start(SERVING)
    async with asyncio.timeout(20):
        with pytest.raises(WrongKey, match="has this key"):
            async with member.client(Counter(), key=GroupKey.generate(), timeout=600):
                pass
        client = member.client(Map(str, str), timeout=600)
        with pytest.raises(GroupMismatch, match="runs Counter"):
            await client.execute(Map.Insert("k", "v"))
        await client.close()


async def test_unreachable_members_give_dial_error_and_offline(members: Members) -> None:
    member = await members.start(SERVING)
    client = member.client(Counter(), bootstrap=["memory:none"], timeout=0.1)
    with pytest.raises(DialError, match="nothing listens at memory:none") as raised:
        await client.connect()
    assert raised.value.cause is DialCause.REFUSED
    with pytest.raises(Offline, match="no member is reachable"):
        await client.execute(ADD)
    await client.close()


async def test_peer_that_reflects_the_proof_is_not_believed(members: Members) -> None:
    def reflect(link: Link) -> None:
        def on_frame(frame: bytes) -> None:
            proof = hello_codec.decode(frame).proof
            link.send(answer_codec.encode(Refusal(proof, RefusalCause.MACHINE, "a lie")))

        link.on_frame = on_frame

    member = await members.start(SERVING)
    impostor = members.world.hub.bind(SecretKey.generate(), member.network.network_id)
    await impostor.start(reflect)
    with pytest.raises(DialError, match="did not prove the group key"):
        async with member.client(Counter(), bootstrap=impostor.addresses, timeout=0.3):
            pass


async def test_full_member_refuses_a_client_until_another_leaves(members: Members) -> None:
    member = await members.start(serving_with(ClientsSection(max_clients=1)))
    async with member.client(Counter()):
        with pytest.raises(DialError, match="at most 1 clients"):
            async with member.client(Counter(), timeout=0.3):
                pass
    async with member.client(Counter()):
        pass


def ticket(secret: SecretKey, ends: float) -> Ticket:
    return Ticket(CLASS, f"{secret.peer.hex()} 0 {ends}".encode())


@pytest.mark.slow
async def test_revoked_or_expired_ticket_disconnects_until_it_is_renewed(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    validator, secret, now = DatedValidator(), SecretKey.generate(), time.time()
    tickets = [ticket(SecretKey.generate(), now + 1000)]
    member = await members.start(SERVING, steps=lambda it: it.require_ticket(validator))
    client = member.client(Counter(), identity=secret, tickets=lambda: tickets)
    with pytest.raises(InvalidTicket, match=str(secret.peer)):
        await client.execute(ADD)

    tickets[:] = [ticket(secret, now + 1000)]
    assert (await client.execute(ADD)).result == 1
    validator.rotate(*tickets)
    await until(lambda: client.member is None)
    with pytest.raises(InvalidTicket):
        await client.execute(ADD)

    tickets[:] = [ticket(secret, now + 2000)]
    assert (await client.execute(ADD)).result == 2
    monkeypatch.setattr(time, "time", lambda: now + 3000)
    with pytest.raises(InvalidTicket):
        await client.query(Counter.Value())
    await client.close()


async def test_client_with_a_validator_refuses_a_member_without_ticket(members: Members) -> None:
    member = await members.start(SERVING)
    with pytest.raises(InvalidTicket, match=r"the member at .* has no valid ticket"):
        async with member.client(Counter(), validators=[DatedValidator()]):
            pass


async def test_client_from_a_members_file_connects_over_tls(
    tmp_path: Path, members: Members
) -> None:
    KEY.write_file(tmp_path / "group.key")
    member = await members.join(OVER_TLS)
    (tmp_path / "node.toml").write_text(
        f'[network]\nname = "app"\ndata_dir = "data"\nlisten = "{member.addresses[0]}"\n'
        '[group]\nkey_file = "group.key"\nmachine = "mosaik.machines:Counter"\n'
    )
    async with Client.from_config(tmp_path / "node.toml") as client:
        assert (await client.execute(ADD)).result == 1
    assert not (tmp_path / "data").exists()


@pytest.mark.slow
async def test_client_from_a_file_reads_its_ticket_for_each_connection(
    tmp_path: Path, members: Members
) -> None:
    issuer, secret = Es256SigningKey.random(), SecretKey.generate()
    tickets = JwtTicketBuilder(issuer).expires_in(timedelta(hours=1))
    KEY.write_file(tmp_path / "group.key")
    issuer.verifying_key().write_file(tmp_path / "issuer.pub")
    write_key_file(tmp_path / "client.key", secret)
    member = await members.add(OVER_TLS)
    member.network.discovery().replace_ticket(tickets.build(member.peer))
    member.join(steps=lambda it: it.require_ticket(Jwt.key_set("issuer", issuer.verifying_key())))
    (tmp_path / "client.toml").write_text(
        f'[network]\nname = "app"\nbootstrap = ["{member.addresses[0]}"]\n'
        '[group]\nkey_file = "group.key"\nissuer_keys = ["issuer.pub"]\n'
        'ticket_file = "ticket"\n[clients]\nidentity_file = "client.key"\n'
    )
    client = Client.from_config(tmp_path / "client.toml", machine=Counter())
    with pytest.raises(ConfigError, match="ticket"):
        await client.connect()
    (tmp_path / "ticket").write_bytes(tickets.build(member.peer).data)
    with pytest.raises(InvalidTicket, match=str(secret.peer)):
        await client.connect()
    (tmp_path / "ticket").write_bytes(tickets.build(secret.peer).data + b"\n")
    async with client:
        assert (await client.execute(ADD)).result == 1


@pytest.mark.parametrize(
    ("argument", "message"),
    [
        ({"bootstrap": []}, "bootstrap is empty"),
        ({"bootstrap": "host:1"}, "takes a list"),
        ({"bootstrap": ["host"]}, "host"),
        ({"key": "secret"}, "key must be a GroupKey"),
        ({"machine": Counter}, "machine must be a StateMachine instance.* not the class Counter"),
        ({"timeout": -1}, "timeout"),
    ],
)
def test_invalid_argument_raises_config_error(argument: dict[str, Any], message: str) -> None:
    valid: dict[str, Any] = {"bootstrap": ["host:1"], "key": KEY, "machine": Counter()}
    with pytest.raises(ConfigError, match=message):
        Client("app", **(valid | argument))


@pytest.mark.slow
def test_importing_the_client_loads_neither_consensus_nor_storage() -> None:
    program = "from mosaik import Client, GroupKey; import sys; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
    heavy = {b"mosaik.consensus", b"mosaik.discovery", b"mosaik.storage", b"mosaik.tickets"}
    assert not heavy & set(done.stdout.split())
