"""Prefixes and the ownership of leases, as a member enforces them for a credential."""

import asyncio
from typing import Any, get_args

import msgspec
import pytest

from mosaik import PermissionDenied
from mosaik.coordination import KV, Lock
from mosaik.encoding.annotations import class_in
from mosaik.encoding.codec import Codec
from mosaik.errors import MosaikError
from mosaik.machines import ApplyContext, KeyValue
from mosaik.machines.key_value import requests as kv
from mosaik.machines.key_value.leases import grant_key, lock_prefix
from mosaik.machines.key_value.ranges import Range
from mosaik.primitives.access import Caller
from mosaik.primitives.position import Cursor
from mosaik.protocol.clients.wire import Kind
from mosaik.state_machine.protocol.events import INTERNAL, EventRequest
from mosaik.state_machine.protocol.internals import internals_of
from tests.client.credentials import OPS, OTHER, READER, WEB
from tests.client.raw_links import ask, is_denial, raw_link
from tests.support.fakes import KEY
from tests.support.members import SERVING, Members
from tests.support.probes import machine_host_of
from tests.waiting import until

LIMITED = KEY.issue("limited", role="write", prefixes=["a/", "é/"])
CALLER = Caller("limited", "write", (b"a/", "é/".encode()))
COMMANDS = Codec[Any](KeyValue().command_type)


def authorize(caller: Caller, request: object) -> None:
    machine = KeyValue()
    for lease, key in enumerate(["B", "a/1"], 1):
        for command in (kv.Grant(5, id=lease), kv.Put(key, b"", lease=lease)):
            machine.apply(command, ApplyContext(Cursor(1, 1), 0, b""))
    internals_of(machine).authorize(caller, request)


INSIDE = [
    kv.Put("a/", b""),
    kv.Get("é/1"),
    kv.Delete.prefix("a/"),
    Range("a/1", "a0"),
    kv.Transaction(
        (kv.Compare("a/1", "version", "==", 0), kv.LeaseIsAlive(1)),
        otherwise=(kv.Transaction(then=(Range.prefix("é/"),)),),
    ),
    kv.Acquire("a/lock", 5),
    kv.GetLock("a/lock"),
    kv.GetClaimants("a/"),
    kv.GetLease(1),
    kv.GetLease(2, after=""),
    kv.ReadTransaction(kv.Transaction(then=(Range("a/1"),))),
    EventRequest("a/"),
    EventRequest("a/1", prefix=False),
    EventRequest(lock_prefix("a/lock")),
    EventRequest(grant_key("a/lock", 1), prefix=False),
    *(kv.Grant(5), kv.Renew(1), kv.Revoke(1), kv.Withdraw(1)),
    *(kv.GetClaim(1), kv.GetRevision(), kv.GetUsage()),
]
OUTSIDE = [
    kv.Put("a", b""),
    kv.Put("a0", b""),
    kv.Get("b/a/"),
    kv.Delete("b"),
    kv.Delete("a/", "a0\0"),
    kv.Delete("a/", "\0"),
    Range("a.", "a/1"),
    Range("a/", "é0"),
    Range.prefix(""),
    kv.Transaction((kv.Compare("b", "value", "==", b"guess"),)),
    kv.Transaction((kv.Compare("a/", "version", ">", 0, end="c"),)),
    kv.Transaction(otherwise=(kv.Transaction(otherwise=(kv.Put("b", b""),)),)),
    kv.Transaction(then=(kv.Put("a/1", b""), Range("b"))),
    kv.Acquire("b/lock", 5),
    kv.GetLock("b/lock"),
    kv.GetClaimants("a"),
    kv.GetLease(1, after=""),
    kv.GetLease(1, after="a/"),
    kv.ReadTransaction(kv.Transaction(otherwise=(Range("b"),))),
    *(kv.SetHistory(1), kv.ForceRevoke(2)),
    kv.GetLeases(),
    EventRequest(""),
    EventRequest("a"),
    EventRequest("b", prefix=False),
    EventRequest(INTERNAL),
    EventRequest(INTERNAL + "a"),
    EventRequest(lock_prefix("b/lock")),
    EventRequest(grant_key("b/lock", 1), prefix=False),
    *(kv.Compact(1), kv.SetQuota(1), kv.Expire(1, 1, 1), kv.Checkpoint(1, 1, 1)),
    kv.SetDefaultQuota(1),
    *(kv.BeginImport(1, 0), kv.ContinueImport(1), kv.FinishImport(1, 1), kv.ReadImport(1, "a/")),
]


def test_every_kind_of_request_is_classified() -> None:
    kinds = {*get_args(kv.KeyValueCommand), *get_args(kv.KeyValueQuery), EventRequest}
    assert {type(each) for each in (*INSIDE, *OUTSIDE)} == set(map(class_in, kinds))


def test_request_within_the_prefixes_is_permitted() -> None:
    for request in INSIDE:
        authorize(CALLER, request)


@pytest.mark.slow_variants
@pytest.mark.parametrize("outside", OUTSIDE, ids=ascii)
def test_request_that_reaches_beyond_the_prefixes_is_refused(outside: object) -> None:
    with pytest.raises(PermissionDenied):
        authorize(CALLER, outside)


async def test_member_enforces_prefixes_on_commands_queries_watches_and_locks(
    members: Members,
) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue(), key=LIMITED) as client:
        await KV(member.group).put("b", b"secret")
        for call in (
            KV(client).put("b", b""),
            KV(client).get("b"),
            client.read_events(EventRequest("b", since=0)),
            client.read_events(EventRequest(grant_key("b", 1), prefix=False, since=0)),
            Lock(client, "b").acquire(),
        ):
            with pytest.raises(PermissionDenied, match="is limited to"):
                await call
        link = await raw_link(member, KeyValue(), LIMITED)
        assert is_denial(await ask(link, Kind.URGENT, COMMANDS.encode(kv.Delete("b"))))
        await KV(client).put("a/1", b"")
        assert [item.key async for item in KV(client).items("a/")] == ["a/1"]
        lock = Lock(client, "a/lock")
        async with lock:
            waiter = asyncio.ensure_future(lock.acquire())
            await until(lambda: machine_host_of(member.group).watchers.waiting)
        await (await waiter).release()


async def test_credential_cannot_renew_end_or_use_the_lease_or_lock_of_another(
    members: Members,
) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with (
        member.client(KeyValue(), key=WEB) as web,
        member.client(KeyValue(), key=OPS) as other,
    ):
        link = await raw_link(member, KeyValue(), OTHER)
        owners: list[Any] = [web, member.group]
        for nonce, owner in enumerate(owners, 1):
            name = f"lock {nonce}"
            claim = (await owner.execute(kv.Acquire(name, 1000, nonce=nonce))).result
            assert claim is not None
            put = kv.Put("key", b"", lease=claim.lease)
            for command in (
                kv.Renew(claim.lease),
                kv.Revoke(claim.lease),
                kv.Withdraw(nonce),
                kv.Acquire(name, 5, nonce=nonce),
                put,
                kv.Transaction(then=(kv.Transaction(then=(put,)),)),
            ):
                with pytest.raises(PermissionDenied, match="does not belong"):
                    await other.execute(command)
            assert is_denial(await ask(link, Kind.URGENT, COMMANDS.encode(kv.Renew(claim.lease))))
            assert await other.query(kv.GetClaim(claim.lease)) == claim
            assert (await owner.execute(kv.Renew(claim.lease))).result
            assert (await member.group.execute(kv.Revoke(claim.lease))).result
        assert (await member.group.inspect()).activity.counters.denied_insufficient == 14


def test_snapshot_keeps_the_owner_of_a_lease() -> None:
    context = ApplyContext(Cursor(1, 1), 0, bytes(32), caller="web")
    machine, restored = KeyValue(), KeyValue()
    machine.apply(kv.Grant(5, id=7), context)
    restored.restore(machine.snapshot())
    with pytest.raises(PermissionDenied):
        restored.apply(kv.Revoke(7), context._replace(caller="other"))
    assert restored.apply(kv.Revoke(7), context)


async def test_writer_cannot_expire_a_lease_advance_its_clock_or_set_the_quota(
    members: Members,
) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue(), key=WEB) as client:
        for command in (kv.Expire(1, 1, 1), kv.Checkpoint(1e9, 10**9, 1), kv.SetQuota(1)):
            with pytest.raises(PermissionDenied):
                await client.execute(command)


async def test_client_within_its_prefixes_closes_its_session_without_a_refusal(
    members: Members,
) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue(), key=LIMITED) as client:
        await KV(client).put("a/1", b"")
    assert not (await member.group.inspect()).activity.counters.denied_insufficient


async def test_reader_may_send_a_transaction_only_if_no_branch_writes(members: Members) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue(), key=READER) as client:
        await KV(member.group).put("a", b"")
        assert (await KV(client).transaction(then=[Range("a")])).get("a")
        hidden = kv.Transaction(then=(kv.Transaction(otherwise=(kv.Delete("a"),)),))
        with pytest.raises(PermissionDenied):
            await KV(client).transaction(then=[hidden])
        forged = msgspec.msgpack.encode(["ReadTransaction", hidden])
        with pytest.raises(MosaikError, match="cannot put or delete"):
            Codec[Any](KeyValue().query_type).decode(forged)


async def test_only_an_operator_revokes_any_lease_or_sets_the_history(members: Members) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with (
        member.client(KeyValue(), key=WEB) as web,
        member.client(KeyValue(), key=OPS) as operator,
    ):
        await member.group.execute(kv.Grant(100, id=7))
        for call in (KV(web).revoke_lease(7), KV(web).set_history(max_events=1)):
            with pytest.raises(PermissionDenied, match="operator"):
                await call
        assert await KV(operator).revoke_lease(7)
