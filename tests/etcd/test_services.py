"""The services under failures and at scale. The differential test checks the replies."""

import asyncio
import gc
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from mosaik.etcd.store import member_id
from mosaik.machines.key_value import Get, GetUsage, Page, Put, Range, Transaction
from tests.etcd.certificates import Authority
from tests.etcd.support import (
    Failed,
    GrpcClient,
    connect,
    etcd_address,
    form_voters,
    gateway,
    with_front,
)
from tests.groups.lagging import hold_applying
from tests.services.status.reports import codes, report_with
from tests.support.members import Member, Members
from tests.support.probes import driver_of, requests_of, view_of
from tests.waiting import until


@pytest.mark.slow
async def test_members_list_each_others_urls(members: Members) -> None:
    await form_voters(members, 3, with_front())
    async with connect(etcd_address(members[2])) as client:
        reply = await client.call("MemberList", linearizable=True)
        assert {(each.ID, *each.clientURLs) for each in reply.members} == {
            (member_id(node.peer), f"http://{etcd_address(node)}") for node in members
        }


@pytest.mark.slow
async def test_restarted_member_serves_serializable_reads_without_a_quorum(
    members: Members,
) -> None:
    await form_voters(members, 3, with_front())
    member = members[0]
    async with connect(etcd_address(member)) as client:
        written = await client.call("Put", key=b"a", value=b"kept")
    await members.stop()
    await member.open()
    member.join()
    async with connect(etcd_address(member)) as client:
        reply = await client.call("Range", key=b"a", serializable=True)
    assert reply.kvs[0].value == b"kept"
    assert reply.header.cluster_id == written.header.cluster_id


@pytest.mark.slow
async def test_stranded_member_refuses_serializable_reads_until_the_other_cluster_is_gone(
    members: Members,
) -> None:
    await form_voters(members, 3, with_front())
    first, second, absent = await members.leader_first()
    await absent.group.execute(Put("a", b"old"))
    await absent.stop()
    await first.group.remove(absent.peer)
    await second.group.leave()
    await first.group.leave(end_cluster=True)
    await second.stop()
    members.voters = 1
    await first.restart(with_front())  # It is meant to be the only voter.
    await absent.open()
    await report_with(absent.join(), lambda each: "stranded" in codes(each))
    async with connect(etcd_address(absent)) as client:
        with pytest.raises(Failed, match="now runs as another cluster"):
            await client.call("Range", key=b"a", serializable=True)
        await first.stop()
        async with asyncio.timeout(20):
            while True:
                with suppress(Failed):
                    reply = await client.call("Range", key=b"a", serializable=True)
                    break
    assert reply.kvs[0].value == b"old"


@pytest.mark.slow
async def test_port_stops_serving_while_the_state_does_not_count_as_loaded(
    member: Member, client: GrpcClient
) -> None:
    watch = await client.watch(key=b"a")
    loading = driver_of(member.group).loading
    loading.forget()
    with pytest.raises(Failed):
        await asyncio.wait_for(watch.receive(), 30)
    view = view_of(member.group)
    assert view is not None
    loading.follow(view)
    await client.call("Range", key=b"a", serializable=True)


@pytest.mark.slow
async def test_isolated_member_serves_only_what_needs_no_leader(members: Members) -> None:
    hub = members.world.hub
    await form_voters(members, 3, with_front())
    async with connect(etcd_address(members[0])) as client:
        await client.call("Put", key=b"a", value=b"old")
        patient, needy = await client.watch(key=b"a"), client.open("Watch", hasleader="true")
        await needy.send(create_request={"key": b"b"})
        hub.isolate(members[0].peer)
        await members[1].group.execute(Put("a", b"new"), timeout=30)
        linearizable = client.open("Range")
        await linearizable.send(key=b"a")
        assert (await client.call("Range", key=b"a", serializable=True)).kvs[0].value == b"old"
        with pytest.raises(Failed, match=r"^14 etcdserver: no leader"):  # noqa: PT012
            while True:
                await needy.receive()
        with pytest.raises(Failed, match=r"^14 etcdserver: no leader"):
            await client.open("Range", hasleader="true").receive()
        hub.heal()
        assert (await patient.receive()).events[0].kv.value == b"new"
        (reply,) = await asyncio.gather(linearizable.receive(), return_exceptions=True)
        if isinstance(reply, BaseException):
            assert "timed out" in str(reply)
        else:
            assert reply.kvs[0].value == b"new"


@pytest.mark.slow
@pytest.mark.parametrize("has_tls", [False, True])
async def test_write_in_flight_at_a_failover_is_applied_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_tls: bool, members: Members
) -> None:
    hub, authority = members.world.hub, Authority(tmp_path)
    settings, tls = (authority.settings(), authority.context("writer")) if has_tls else ({}, None)
    await form_voters(members, 3, with_front(**settings))
    await until(lambda: any(node.group.is_leader for node in members))
    follower, other, leader = sorted(members, key=lambda node: node.group.is_leader)

    def fail_instead_of_replying(*_: object) -> None:
        monkeypatch.undo()
        hub.isolate(leader.peer)

    async with connect(etcd_address(follower), tls) as client:
        await client.call("Put", key=b"a")
        # The leader has appended the commands, but the follower never learns where.
        requests = requests_of(follower.group)
        monkeypatch.setattr(requests, "_on_accepted", fail_instead_of_replying)
        replies = await asyncio.gather(*(client.call("Put", key=b"a") for _ in range(8)))
    hub.heal()
    assert sorted(each.header.revision for each in replies) == [*range(3, 11)]
    item = await other.group.query(Get("a"))
    assert item is not None
    assert item.version == 9


@pytest.mark.slow
async def test_lock_waits_for_a_holder_that_used_the_key_recipe(
    member: Member, client: GrpcClient
) -> None:
    for id in (1, 2, 3):
        await client.call("LeaseGrant", ID=id, TTL=600)
    await client.call("Put", key=b"job/1", lease=1)
    watch = await client.watch(key=b"job/", range_end=b"job0")
    leaving, staying = client.open("Lock"), client.open("Lock")
    for lease, stream in enumerate((leaving, staying), 2):
        await stream.send(name=b"job", lease=lease)
        assert (await watch.receive()).events[0].kv.key == b"job/%d" % lease
    leaving.cancel()
    assert (await watch.receive()).events[0].kv.key == b"job/2"
    await client.call("LeaseGrant", TTL=600)  # A round trip, in which a wrong reply would arrive.
    assert staying.replies.empty()
    await client.call("LeaseRevoke", ID=1)
    await client.call("Unlock", key=(await staying.receive()).key)
    assert (await member.group.query(Range("job/", "job0"))).count == 0


async def test_lock_is_not_granted_after_its_lease_has_ended(client: GrpcClient) -> None:
    held = await client.call("Lock", name=b"job")
    await client.call("LeaseGrant", ID=2, TTL=600)
    watch, waiting = await client.watch(key=b"job/2"), client.open("Lock")
    await waiting.send(name=b"job", lease=2)
    await watch.receive()
    await client.call("LeaseRevoke", ID=2)
    await client.call("Unlock", key=held.key)
    with pytest.raises(Failed, match="session is expired"):
        await waiting.receive()


async def test_renewal_does_not_overtake_the_grant_that_waits_behind_a_backlog(
    member: Member, client: GrpcClient
) -> None:
    requests = requests_of(member.group)
    with hold_applying(member):
        backlog = asyncio.gather(*(member.group.execute(Put("a", b"")) for _ in range(300)))
        granting, renewing = client.open("LeaseGrant"), client.open("LeaseKeepAlive")
        await granting.send(ID=7, TTL=600)
        await until(lambda: requests.commands_pending == 301)
        await renewing.send(ID=7)
        await client.call("Status")
    assert (await renewing.receive()).TTL == 600
    await backlog


@pytest.mark.slow
async def test_abandoned_lock_call_keeps_the_place_of_its_repeat(client: GrpcClient) -> None:
    held = await client.call("Lock", name=b"job")
    await client.call("LeaseGrant", ID=2, TTL=600)
    watch, first, repeat = (
        await client.watch(key=b"job/2"),
        client.open("Lock"),
        client.open("Lock"),
    )
    for stream in (first, repeat):
        await stream.send(name=b"job", lease=2)
        await watch.receive()
    first.cancel()
    await client.call("Status")
    await client.call("Unlock", key=held.key)
    assert (await repeat.receive()).key == b"job/2"


@pytest.mark.slow
async def test_applied_transaction_whose_read_is_lost_does_not_look_rejected(
    member: Member, client: GrpcClient
) -> None:
    await member.group.execute_many([Put("a", bytes(1_000_000))] * 5)
    oldest = (await member.group.query(GetUsage())).oldest - 1
    read = {"request_range": {"key": b"a", "revision": oldest}}
    put = {"request_put": {"key": b"a", "value": b"new" * 400_000}}  # It pushes that revision out.
    with pytest.raises(Failed, match=r"^2 mosaik: the request was applied, but"):
        await client.call("Txn", success=[read, put])
    assert (await client.call("Range", key=b"a")).kvs[0].version == 6


async def test_slow_serializable_reads_take_turns(
    client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop, waiting, counts = asyncio.get_running_loop(), list[None](), list[int]()

    def slow_query(*_: object) -> Page:
        waiting.append(None)
        loop.call_soon(waiting.clear)
        counts.append(len(waiting))
        time.sleep(0.003)  # Longer than a slice.
        return Page((), 1)

    await client.call("Status")
    monkeypatch.setattr("mosaik.machines.key_value.machine.read", slow_query)
    await asyncio.gather(*(client.call("Range", key=b"a", serializable=True) for _ in range(20)))
    assert len(counts) == 20
    assert max(counts) <= 2


async def test_transaction_that_compares_too_many_keys_is_refused(
    member: Member, client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.machines.key_value.transactions.MAX_COMPARED_KEYS", 5)
    await member.group.execute_many([Put(key, b"") for key in "abc"])
    exists = {"key": b"a", "range_end": b"d", "result": "GREATER", "version": 0}
    nested = {"request_txn": {"compare": [exists]}}
    assert (await client.call("Txn", compare=[exists])).succeeded
    with pytest.raises(Failed, match=r"^3 mosaik: .* more than 5 keys"):
        await client.call("Txn", compare=[exists], success=[{"request_put": {"key": b"z"}}, nested])
    assert await member.group.query(Get("z")) is None


async def without_stall(start: Callable[[], Awaitable[Any]], share: float = 0.06) -> Any:
    """Return the result of work of which no turn of the event loop does ``share``, by CPU time.

    A busy machine inflates single turns, but a step that is too large recurs. So the best of three counts.
    """
    shares: list[float] = []
    for _ in range(3):
        work = asyncio.ensure_future(start())
        turns: list[float] = []
        gc.disable()  # A full collection is the application's concern, and depends on earlier tests.
        try:
            while not work.done():
                started = time.thread_time()
                await asyncio.sleep(0)
                turns.append(time.thread_time() - started)
        finally:
            gc.enable()
        # In the last turn, the client decodes the whole reply.
        shares.append(max(turns[:-1]) / sum(turns))
        if shares[-1] < share:
            return work.result()
    raise AssertionError(f"the longest turns did {shares} of the work")


@pytest.mark.campaign
async def test_range_of_100_000_keys_never_stalls_the_loop(
    member: Member, client: GrpcClient
) -> None:
    puts = [Put(f"key{n:06}", bytes(100)) for n in range(100_000)]
    batches = [Transaction(then=tuple(puts[n : n + 100])) for n in range(0, len(puts), 100)]
    await member.group.execute_many(batches, timeout=50)
    await member.group.snapshot()
    nested = [{"request_range": {"key": b"k", "range_end": b"l"}}]
    plain = await without_stall(lambda: client.call("Range", key=b"k", range_end=b"l"))
    assert [each.key.decode() for each in plain.kvs] == [each.key for each in puts]
    in_txn = await without_stall(lambda: client.call("Txn", success=nested))
    assert in_txn.responses[0].response_range.kvs == plain.kvs
    async with gateway(etcd_address(member)) as http:
        body = {"key": "aw==", "range_end": "bA=="}
        as_json = await without_stall(lambda: http.post("/v3/kv/range", json=body), share=0.02)
    assert len(as_json.json()["kvs"]) == 100_000
