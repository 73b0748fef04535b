"""Credentials as passwords, their tokens, and the limits for clients that have not logged in."""

import asyncio
import logging
import resource
import ssl
import time
from base64 import urlsafe_b64encode
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest
import pytest_asyncio
import time_machine

from mosaik import Credential, GroupKey
from mosaik._util.logging import RateLimitedLog
from mosaik.etcd import call, front, server
from mosaik.etcd.messages import METHODS
from mosaik.etcd.passwords import Passwords
from mosaik.machines.key_value import Get
from mosaik.services.server import admission
from tests.etcd.certificates import Authority
from tests.etcd.support import (
    DENIED,
    Failed,
    GrpcClient,
    connect,
    etcd_address,
    form_voters,
    revoke,
    server_of,
    with_front,
)
from tests.replica.bonds.dated_tickets import DatedValidator
from tests.support.members import Member, Members, Settings
from tests.support.probes import replica_of, requests_of
from tests.waiting import until

KEY = GroupKey.generate()
APP = KEY.issue("app", role="write", prefixes=["app/"])
READER = KEY.issue("reader", role="read")
FAILED = "^3 etcdserver: authentication failed, invalid user ID or password$"
NO_TOKEN = "^3 etcdserver: user name is empty$"
INVALID = "^16 etcdserver: invalid auth token$"


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@pytest.fixture
def tls(authority: Authority) -> ssl.SSLContext:
    return authority.context(None)


@pytest_asyncio.fixture
async def member(authority: Authority, members: Members) -> Member:
    return await members.start(with_front(**authority.server_only()), key=KEY)


@pytest_asyncio.fixture
async def client(member: Member, tls: ssl.SSLContext) -> AsyncIterator[GrpcClient]:
    async with connect(etcd_address(member), tls) as client:
        yield client


@pytest.mark.slow
async def test_each_call_has_only_the_rights_of_its_own_token(client: GrpcClient) -> None:
    await client.log_in(APP)
    await client.call("Put", key=b"app/a", value=bytes(1 << 20))
    with pytest.raises(Failed, match=DENIED):
        await client.call("Range", key=b"other")
    await client.log_in(READER)
    await client.call("Range", key=b"other")
    with pytest.raises(Failed, match=DENIED):
        await client.call("Put", key=b"app/a")
    client.metadata.clear()
    for name, method in METHODS.items():
        if name != "Authenticate" and not method.path.startswith("/grpc.health"):
            with pytest.raises(Failed, match=NO_TOKEN):
                await client.call(name)


async def test_credential_that_is_limited_to_names_can_make_no_call(
    member: Member, client: GrpcClient
) -> None:
    names = ["Put", "Range", "Transaction", "GetRevision"]
    limited = KEY.issue("web", role="write", allow=names, allow_watch=True)
    with pytest.raises(Failed, match=FAILED):
        await client.log_in(limited)
    # Its holder can compute the token without logging in.
    client.metadata["token"] = Passwords(replica_of(member.group))._token(limited).decode()
    before = member.group.applied
    for name in METHODS.keys() - {"Authenticate"}:
        with pytest.raises(Failed, match=DENIED):
            await client.call(name)
    assert member.group.applied == before
    # These need no credential at all, and tell nothing about the keys.
    assert {path.rpartition(".")[2] for path in front._OPEN} == {
        "Auth/Authenticate",
        "Gateway/Health",
        "Health/Check",
        "Health/Watch",
    }


@pytest.mark.slow
async def test_gateway_takes_the_token_as_authorization(
    member: Member, tls: ssl.SSLContext
) -> None:
    url = f"https://{etcd_address(member)}"
    async with httpx.AsyncClient(base_url=url, verify=tls, trust_env=False) as http:
        assert (await http.get("/health")).is_success
        login = {"name": "reader", "password": READER.reveal() + "\n"}
        token = (await http.post("/v3/auth/authenticate", json=login)).json()["token"]
        for sent, status in ((token, 200), ("", 400), (token[:-1], 401)):
            headers = {"Authorization": sent}
            reply = await http.post("/v3/kv/range", json={"key": "YQ=="}, headers=headers)
            assert reply.status_code == status


async def test_wrong_password_gets_one_answer_and_is_not_logged(
    client: GrpcClient, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = RateLimitedLog(logging.getLogger("mosaik.groups"), interval=0)
    monkeypatch.setattr(admission, "_limited_log", log)
    caplog.set_level(logging.DEBUG, "mosaik")
    token = await client.log_in(APP)
    from_token = Credential(APP.claims, bytes.fromhex(token[-64:]), KEY.member_key().peer)
    foreign = GroupKey.generate().issue("app", role="write")
    wrong = [token, from_token.reveal(), foreign.reveal(), READER.reveal(), KEY.reveal()]
    for password in ("", "é", APP.reveal()[:-4], *wrong):
        for name in ("app", password):
            with pytest.raises(Failed, match=FAILED):
                await client.call("Authenticate", name=name, password=password)
    assert "its own name" in caplog.text
    assert not [each for each in wrong if each[-40:] in caplog.text]


async def test_forged_token_is_invalid(client: GrpcClient) -> None:
    claims, proof = (await client.log_in(READER)).split(".")
    raised = urlsafe_b64encode(KEY.issue("reader", role="operator").claims).decode()
    of_another_group = READER.proof(b"mosaik etcd token 1" + bytes(32)).hex()
    for token in (
        f"{raised}.{proof}",
        f"{claims}.{of_another_group}",
        claims,
        ".",
        "é",
        "A" * 9000,
    ):
        client.metadata["token"] = token
        with pytest.raises(Failed, match=INVALID):
            await client.call("Range", key=b"a")
    await client.log_in(READER)  # It still sends the invalid token, as etcd's Go client does.


@pytest.mark.slow
async def test_token_works_on_every_member_and_after_a_restart(
    authority: Authority, tls: ssl.SSLContext, members: Members
) -> None:
    token = ""
    settings = with_front(**authority.server_only()) | Settings(key=KEY)
    for is_restart in (False, True):
        if is_restart:
            await members.stop()
            for member in members:
                await member.open()
        await form_voters(members, 2, settings)
        for member in members:
            async with connect(etcd_address(member), tls) as client:
                token = client.metadata["token"] = token or await client.log_in(APP)
                await client.call("Put", key=b"app/a")


@pytest.mark.slow_variants
@pytest.mark.parametrize("end", ["revocation", "expiry", "rotation"])
async def test_end_of_a_credential_ends_its_streams_and_no_others(
    member: Member, client: GrpcClient, end: str
) -> None:
    new = KEY.successor()
    await member.group.replace_key(new)
    lasting = await client.log_in(new.issue("lasting", role="write"))
    other = await client.watch(key=b"a")
    brief = KEY.issue("brief", role="write", expires_in=1000)
    await client.log_in(brief)
    streams = [client.open("LeaseKeepAlive"), await client.watch(key=b"a")]
    listed = replica_of(member.group).state.clients.values()
    assert list(listed) == [("etcd (brief)", 0)]
    if end == "revocation":
        await revoke(member, "brief")
    elif end == "rotation":
        await member.group.finish_key_rotation()
    expected = DENIED if end == "revocation" else INVALID
    with time_machine.travel(time.time() + (2000 if end == "expiry" else 0)):
        with pytest.raises(Failed, match=expected):
            await client.call("Put", key=b"a")
        for stream in streams:
            with pytest.raises(Failed, match=expected):
                await stream.receive()
        with pytest.raises(Failed, match=FAILED):
            await client.log_in(brief)
    assert list(listed) == [("etcd (lasting)", 1)]
    client.metadata["token"] = lasting
    await client.call("Put", key=b"a", value=b"later")
    assert (await other.receive()).events[0].kv.value == b"later"


@pytest.mark.slow
async def test_write_that_is_completed_after_the_expiry_is_not_applied(
    member: Member, client: GrpcClient
) -> None:
    await client.log_in(KEY.issue("brief", role="write", expires_in=1000))
    put = client.open("Put")
    await client.call("Status")
    with time_machine.travel(time.time() + 2000):
        await put.send(key=b"a")
        with pytest.raises(Failed, match=INVALID):
            await put.receive()
    assert await member.group.query(Get("a")) is None


@pytest.mark.slow
async def test_expiry_during_a_write_does_not_invite_a_repeat(
    member: Member, client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    await client.log_in(KEY.issue("brief", role="write", expires_in=1000))
    requests = requests_of(member.group)
    execute = requests.execute_in_session
    with time_machine.travel(time.time()) as clock:

        def execute_late(*arguments: Any, **options: Any) -> Any:
            clock.shift(2000)
            return execute(*arguments, **options)

        monkeypatch.setattr(requests, "execute_in_session", execute_late)
        with pytest.raises(Failed, match=r"^14 etcdserver: request timed out"):
            await client.call("Put", key=b"a")


@pytest.mark.slow
async def test_group_with_tickets_accepts_no_password_or_token(
    authority: Authority, tls: ssl.SSLContext, members: Members
) -> None:
    credential = KEY.issue("app", role="write")
    members.defaults["steps"] = lambda it: it.require_ticket(DatedValidator())
    member = await members.start(with_front(**authority.server_only()), key=KEY)
    async with connect(etcd_address(member), tls) as client:
        with pytest.raises(Failed, match=r"^9 .* accepts no passwords"):
            await client.log_in(credential)
        client.metadata["token"] = Passwords(replica_of(member.group))._token(credential).decode()
        with pytest.raises(Failed, match=INVALID):
            await client.call("Put", key=b"a")


@pytest.mark.slow
async def test_token_replaces_the_rights_of_a_certificate_but_not_its_revocation(
    authority: Authority, members: Members
) -> None:
    member = await members.start(with_front(**authority.settings()), key=KEY)
    async with connect(etcd_address(member), authority.context("writer")) as client:
        with pytest.raises(Failed, match=r"^9 etcdserver: authentication is not enabled"):
            await client.call("Authenticate", name="root", password="of an etcd")
        await client.log_in(READER)
        with pytest.raises(Failed, match=DENIED):
            await client.call("Put", key=b"a")
        await revoke(member, "writer")
        with pytest.raises(Failed, match=DENIED):
            await client.call("Range", key=b"a")


@pytest.mark.slow
async def test_stranger_gives_way_to_a_new_connection(
    member: Member, client: GrpcClient, tls: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "MAX_CONNECTIONS", 2)
    await client.log_in(APP)
    async with connect(etcd_address(member), tls) as stranger:
        waiting = stranger.open("Authenticate")
        await until(lambda: server_of(member).front.budget.calls)
        async with connect(etcd_address(member), tls) as newcomer:
            await newcomer.log_in(READER)
        with pytest.raises(Failed, match=r"stopped|closed"):
            await waiting.receive()
    await client.call("Status")


@pytest.mark.slow
async def test_calls_of_strangers_are_few_small_and_ended_first(
    member: Member, client: GrpcClient, tls: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(front, "MAX_STRANGER_CALLS", 2)
    await client.log_in(READER)
    await client.watch(key=b"a")
    async with connect(etcd_address(member), tls) as stranger:
        first, second, third = (stranger.open("Authenticate") for _ in range(3))
        with pytest.raises(Failed, match="too many calls"):
            await first.receive()
        await second.send(password="x" * 10_000)
        with pytest.raises(Failed, match="too large"):
            await second.receive()
        monkeypatch.setattr(call, "MAX_HELD_BYTES", server_of(member).front.budget.held)
        await third.send_bytes(b"\0")
        with pytest.raises(Failed, match=r"^8 "):
            await third.receive()


@pytest.mark.slow
async def test_only_strangers_wait_for_their_budget(
    member: Member, client: GrpcClient, tls: ssl.SSLContext
) -> None:
    port = member.network._started().etcd
    assert port is not None
    await client.log_in(APP)
    assert port.front.strangers._repaid_at > float("-inf")
    await client.call("Status")
    port.front.strangers.charge(1000)
    async with connect(etcd_address(member), tls) as stranger:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(stranger.log_in(APP), 0.3)
        await client.call("Put", key=b"app/a")


@pytest.mark.slow
async def test_token_is_not_in_the_debug_log(
    client: GrpcClient, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    token = await client.log_in(READER)
    status = client.open("Status")
    caplog.clear()  # So far, only the client has handled the header.
    await status.send()
    await status.receive()
    assert token not in caplog.text


@pytest.mark.slow
async def test_strangers_leave_most_open_files_to_the_node(
    member: Member, client: GrpcClient, tls: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    def four_files(_: int) -> tuple[int, int]:
        return 4, 4

    monkeypatch.setattr(resource, "getrlimit", four_files)
    await client.log_in(APP)
    async with connect(etcd_address(member), tls) as stranger:
        await stranger.call("HealthCheck")
        async with connect(etcd_address(member), tls) as newcomer:
            await newcomer.log_in(READER)
        assert stranger._writer.is_closing()
    await client.call("Status")


@pytest.mark.slow
async def test_only_a_stranger_is_dropped_for_the_cost_of_its_tls_records(
    member: Member, client: GrpcClient, tls: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def ping_byte_by_byte(sender: GrpcClient) -> None:
        for _ in range(2000):
            sender.h2.ping(bytes(8))
        for byte in sender.h2.data_to_send():
            sender._writer.write(bytes([byte]))
        await sender.call("HealthCheck")

    port = member.network._started().etcd
    assert port is not None
    await client.log_in(APP)
    async with (
        connect(etcd_address(member), tls) as stranger,
        connect(etcd_address(member), tls) as modest,
    ):
        monkeypatch.setattr(port._records, "delay", lambda: 1.0)
        await stranger.call("HealthCheck")
        await ping_byte_by_byte(client)
        with pytest.raises(Failed, match="closed"):
            await ping_byte_by_byte(stranger)
        monkeypatch.setattr(port._records, "delay", lambda: 100.0)
        with pytest.raises(Failed, match="closed"):
            await modest.call("HealthCheck")


@pytest.mark.slow
async def test_call_of_a_stranger_is_charged_besides_its_bytes(
    client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(front, "_STRANGER_CALL_SECONDS", 1000)
    await client.call("HealthCheck")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.call("HealthCheck"), 0.3)


@pytest.mark.slow
async def test_turn_that_ends_a_strangers_connection_is_charged(
    member: Member, client: GrpcClient
) -> None:
    client._writer.write(b"PRI but not the rest of the preface")
    await until(client._writer.is_closing)
    assert server_of(member).front.strangers._repaid_at > float("-inf")
