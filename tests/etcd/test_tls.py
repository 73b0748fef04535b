"""TLS with client certificates, whose names have the rights of `[etcd.clients]`."""

import asyncio
import time
from pathlib import Path
from typing import Any

import httpx
import pytest
import pytest_asyncio

from mosaik import ConfigError, Network
from mosaik.config import Config
from mosaik.machines.key_value import Get, Put
from mosaik.protocol.calls.results import Observable
from tests.etcd.certificates import Authority
from tests.etcd.support import (
    DENIED,
    Failed,
    connect,
    etcd_address,
    revoke,
    with_front,
)
from tests.support.members import Member, Members
from tests.support.probes import replica_of
from tests.waiting import until


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@pytest_asyncio.fixture
async def member(authority: Authority, members: Members) -> Member:
    return await members.start(with_front(**authority.settings()))


@pytest.mark.slow
async def test_client_needs_a_certificate_of_the_authority(
    member: Member, authority: Authority, tmp_path: Path
) -> None:
    foreign = authority.context("writer", Authority(tmp_path, "foreign"))
    for context in (None, authority.context(None), foreign):
        with pytest.raises((Failed, OSError)):
            async with connect(etcd_address(member), context) as client:
                await client.call("Put", key=b"a")
    assert await member.group.query(Get("a")) is None


async def test_certificate_without_a_role_can_do_nothing(
    member: Member, authority: Authority
) -> None:
    async with connect(etcd_address(member), authority.context("unknown")) as client:
        for method in ("Status", "MemberList", "Alarm", "LeaseLeases", "LeaseGrant", "Compact"):
            with pytest.raises(Failed, match=DENIED):
                await client.call(method)
        with pytest.raises(Failed, match=DENIED):
            await client.call("Range", key=b"a")


@pytest.mark.slow
async def test_reader_cannot_write_in_either_protocol(member: Member, authority: Authority) -> None:
    async with connect(etcd_address(member), authority.context("reader")) as client:
        assert (await client.call("Range", key=b"a")).count == 0
        assert (await client.call("MemberList")).members[0].clientURLs == [
            f"https://{etcd_address(member)}"
        ]
        assert (await client.call("Status")).leader
        with pytest.raises(Failed, match=DENIED):
            await client.call("Put", key=b"a")
    for name, status in (("reader", 403), ("writer", 200)):
        async with httpx.AsyncClient(verify=authority.context(name), trust_env=False) as http:
            reply = await http.post(
                f"https://{etcd_address(member)}/v3/kv/put", json={"key": "YQ=="}
            )
            assert reply.status_code == status


@pytest.mark.slow
async def test_prefixes_bind_keys_transactions_locks_and_watches(
    member: Member, authority: Authority
) -> None:
    async with connect(etcd_address(member), authority.context("app")) as client:
        watch = await client.watch(key=b"app/", range_end=b"app0")
        await client.call("Put", key=b"app/a")
        assert (await watch.receive()).events[0].kv.key == b"app/a"
        assert (await client.call("Lock", name=b"app/lock")).key
        assert (await client.call("MemberList")).members
        outside: list[tuple[str, dict[str, Any]]] = [
            ("Put", {"key": b"other"}),
            ("Range", {"key": b"app/", "range_end": b"\0"}),
            ("DeleteRange", {"key": b"app/", "range_end": b"b"}),
            ("Txn", {"failure": [{"request_txn": {"compare": [{"key": b"other"}]}}]}),
            ("Lock", {"name": b"other"}),
            ("Compact", {"revision": 1}),
        ]
        for method, fields in outside:
            with pytest.raises(Failed, match=DENIED):
                await client.call(method, **fields)
        refused = client.open("Watch")
        await refused.send(create_request={"key": b"other"})
        assert (await refused.receive()).cancel_reason == "etcdserver: permission denied"


@pytest.mark.slow
async def test_lease_belongs_to_the_name_that_granted_it(
    member: Member, authority: Authority
) -> None:
    async with (
        connect(etcd_address(member), authority.context("writer")) as owner,
        connect(etcd_address(member), authority.context("app")) as other,
    ):
        await owner.call("LeaseGrant", ID=7, TTL=60)
        for method in ("LeaseRevoke", "LeaseKeepAlive"):
            with pytest.raises(Failed, match=DENIED):
                await other.call(method, ID=7)
        assert (await owner.call("LeaseKeepAlive", ID=7)).TTL == 60
        await owner.call("LeaseRevoke", ID=7)


@pytest.mark.slow
async def test_revoked_name_gets_no_further_events(member: Member, authority: Authority) -> None:
    async with (
        connect(etcd_address(member), authority.context("writer")) as writer,
        connect(etcd_address(member), authority.context("reader")) as reader,
    ):
        watch = await reader.watch(key=b"a")
        await revoke(member, "reader")
        await writer.call("Put", key=b"a")
        with pytest.raises(Failed, match=DENIED):
            await watch.receive()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "fields"), [("LeaseLeases", {}), ("Range", {"key": b"a", "revision": 2**62})]
)
async def test_read_that_waits_across_a_revocation_learns_nothing(
    member: Member,
    authority: Authority,
    monkeypatch: pytest.MonkeyPatch,
    method: str,
    fields: dict[str, Any],
) -> None:
    running = replica_of(member.group)
    query = running.requests.query

    async def query_late(request: Any, *, is_strong: bool) -> Any:
        await revoke(member, "reader")
        return await query(request, is_strong=is_strong)

    async with connect(etcd_address(member), authority.context("reader")) as reader:
        await reader.call("Status")
        monkeypatch.setattr(running.requests, "query", query_late)
        # The reply may be ready before the front is woken to end the call.
        monkeypatch.setattr(running.host, "revocations", Observable(0))
        with pytest.raises(Failed, match=DENIED):
            await reader.call(method, **fields)


@pytest.mark.slow
async def test_revocation_ends_idle_calls_and_connections(
    member: Member, authority: Authority
) -> None:
    async with (
        asyncio.timeout(20),
        connect(etcd_address(member), authority.context("writer")) as holder,
        connect(etcd_address(member), authority.context("app")) as revoked,
    ):
        await holder.call("Lock", name=b"app/lock")
        renewals = revoked.open("LeaseKeepAlive")
        queue = await holder.watch(key=b"app/", range_end=b"app0")
        waiting = revoked.open("Lock")
        await waiting.send(name=b"app/lock")
        await queue.receive()
        await revoke(member, "app")
        with pytest.raises(Failed, match=DENIED):
            await renewals.receive()
        with pytest.raises(Failed, match="timed out"):  # It has put its key.
            await waiting.receive()
        while "connection was closed" not in str(await renewals.replies.get()):
            pass
        assert (await holder.call("Status")).leader


@pytest.mark.slow
async def test_connection_ends_when_its_certificate_expires(
    member: Member, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with (
        asyncio.timeout(20),
        connect(etcd_address(member), authority.context("writer")) as client,
    ):
        renewals = client.open("LeaseKeepAlive")
        assert (await client.call("Status")).leader
        now = time.time
        monkeypatch.setattr(time, "time", lambda: now() + 2 * 86_400)
        assert isinstance(await renewals.replies.get(), Exception)


@pytest.mark.slow
def test_large_reply_passes_through_tls_on_uvloop(tmp_path: Path, authority: Authority) -> None:
    async def run() -> None:
        async with Members(tmp_path) as members:
            member = await members.start(with_front(**authority.settings()))
            async with connect(etcd_address(member), authority.context("writer")) as client:
                await client.call("Put", key=b"a", value=bytes(1 << 20))
                assert (await client.call("Range", key=b"a")).kvs[0].value == bytes(1 << 20)

    with asyncio.Runner(loop_factory=pytest.importorskip("uvloop").new_event_loop) as runner:
        runner.run(run())


async def test_handshakes_wait_for_their_budget(
    member: Member, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = member.network._started().etcd
    assert server is not None
    charged, delays = list[float](), [0.0, *[0.001] * 10]
    monkeypatch.setattr(server._handshakes, "charge", charged.append)
    monkeypatch.setattr(server._handshakes, "delay", lambda: delays.pop() if delays else 0.0)
    async with connect(etcd_address(member), authority.context("reader")):
        assert not delays
        await until(lambda: charged)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"client_ca_file": None}, "needs .etcd. cert_file, key_file and client_ca_file"),
        ({"clients": None}, "NAME = "),
        ({"key_file": "missing.pem"}, "key_file missing.pem cannot be loaded.*check the paths"),
        ({"clients": {"": {"role": "read"}}}, "a name of 1 to 64 bytes"),
        ({"clients": {"a": {"role": "write", "prefix": ["a"]}}}, "unknown field `prefix`"),
        ({"clients": {"a": {"role": "write", "prefixes": ["a/", ""]}}}, "covers every key"),
        ({"clients": {"a": {"role": "write", "prefixes": ["a"]}}}, "add partial_prefixes = true"),
    ],
)
async def test_incomplete_tls_settings_are_refused(
    authority: Authority, change: dict[str, Any], expected: str
) -> None:
    settings = {f"etcd.{name}": value for name, value in (authority.settings() | change).items()}
    with pytest.raises(ConfigError, match=expected):
        await Network("front", etcd="127.0.0.1:0", config=Config.load(arguments=settings)).start()


async def test_reader_transacts_writer_lists_its_lease_and_operator_revokes_it(
    member: Member, authority: Authority
) -> None:
    async with (
        connect(etcd_address(member), authority.context("reader")) as reader,
        connect(etcd_address(member), authority.context("app")) as app,
        connect(etcd_address(member), authority.context("operator")) as operator,
    ):
        assert (await reader.call("Txn", success=[{"request_range": {"key": b"a"}}])).succeeded
        await app.call("LeaseGrant", ID=7, TTL=60)
        await app.call("Put", key=b"app/a", lease=7)
        assert (await app.call("LeaseTimeToLive", ID=7, keys=True)).keys == [b"app/a"]
        await member.group.execute(Put("secret", b"", lease=7))
        with pytest.raises(Failed, match=DENIED):
            await app.call("LeaseTimeToLive", ID=7, keys=True)
        await operator.call("LeaseRevoke", ID=7)
        assert await member.group.query(Get("app/a")) is None


async def test_prefix_within_a_word_is_accepted_by_choice(authority):
    clients = {"a": {"role": "write", "prefixes": ["a"], "partial_prefixes": True}}
    section = authority.settings() | {"clients": clients}
    config = Config.load(arguments={f"etcd.{name}": value for name, value in section.items()})
    async with Network("front", etcd="127.0.0.1:0", config=config):
        assert config.etcd.clients["a"].prefixes == ("a",)
