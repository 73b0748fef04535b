"""Events that a member pushes to the open request of a watch.

The synchronous tests use the simulator, because it gives messages a latency.
"""

import asyncio
import time
from contextlib import suppress

import pytest

from mosaik.coordination import KV, Put, Watch
from mosaik.errors import ConfigError, PermissionDenied
from mosaik.machines import KeyValue
from mosaik.protocol.clients.wire import Kind, Request, event_request_codec
from mosaik.services.server.connection import ClientConnection
from mosaik.state_machine.protocol.events import MAX_PAGE_BYTES, EventRequest
from tests.client.credentials import revoke
from tests.client.processes import with_clients
from tests.client.raw_links import LIMITS, frame, raw_link
from tests.client.settings import serving_with
from tests.coordination.watching import take
from tests.support.fakes import KEY
from tests.support.members import SERVING, Member, Members
from tests.support.probes import machine_host_of, replica_of
from tests.waiting import until


def waiting(member: Member) -> int:
    return machine_host_of(member.group).watchers.waiting


async def open_watch(member: Member, kv: KV, *, details: bool = False) -> Watch[bytes | None]:
    """Return a watch of "k" whose request has stayed open after an event."""
    before = waiting(member)
    events = kv.watch("k", timeout=180, details=details)
    step = asyncio.ensure_future(anext(events))
    await until(lambda: waiting(member) > before)
    await kv.put("k", b"")
    await step
    assert waiting(member) > before
    return events


async def test_pushed_events_equal_those_read_from_the_history(members: Members) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue()) as client:
        kv = KV(client)
        watches = {each: await open_watch(member, kv, details=each) for each in (False, True)}
        await kv.transaction(then=[Put("k", b"1"), Put("other", b""), Put("k2", b"2")])
        await kv.delete("k")
        for details, events in watches.items():
            page = await client.read_events(
                EventRequest("k", since=events.revision, details=details)
            )
            assert await take(events, len(page.events)) == list(page.events)


async def test_watch_that_is_not_read_holds_two_pages_and_loses_nothing(members: Members) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue()) as client:
        kv = KV(client)
        events = await open_watch(member, kv)
        revisions = [await kv.put("k", bytes(MAX_PAGE_BYTES // 8)) for _ in range(40)]
        assert 1 < len(events._buffer.events) <= 16
        assert not waiting(member)
        assert [each.revision for each in await take(events, 40)] == revisions


async def test_member_stops_pushing_to_a_client_that_does_not_read(members: Members) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    link = await raw_link(member, KeyValue())
    (connection,) = replica_of(member.group).state.clients
    assert isinstance(connection, ClientConnection)
    payload = event_request_codec.encode(EventRequest("k", since=0, wait=60))
    link.send(frame(Request(1, Kind.FOLLOW, [payload] * 100)))
    await until(lambda: waiting(member) == 100)
    async with member.client(KeyValue()) as other:
        for _ in range(30):
            await KV(other).put("k", bytes(5000))
    assert not waiting(member)
    assert connection.events._pushed_bytes + connection._lanes.backlog < 3 << 20


async def test_dropped_watch_frees_its_request(members: Members) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue()) as client:
        await open_watch(member, KV(client))
        async with asyncio.timeout(5):
            await until(lambda: not waiting(member))


@pytest.mark.parametrize("is_kept", [False, True])
async def test_watch_that_nobody_awaits_makes_room_at_the_limit(
    is_kept: bool, members: Members
) -> None:
    member = await members.start(serving_with(LIMITS), machine=KeyValue)
    async with member.client(KeyValue()) as client:
        kv, kept = KV(client), list[Watch[bytes | None]]()
        awaited = asyncio.ensure_future(anext(kv.watch("other", timeout=180)))
        await until(lambda: waiting(member))
        events = await open_watch(member, kv)
        if is_kept:
            kept.append(events)
        events = kv.watch("k", since=0)
        first = await anext(events)
        second = asyncio.ensure_future(anext(events))
        await kv.revision()
        with pytest.raises(ConfigError, match="2 watches"):
            await anext(kv.watch("k"))
        await kv.transaction(then=[Put("k", b""), Put("other", b"")])
        for step in (awaited, second, *map(anext, kept)):
            assert (await step).revision == first.revision + 1


async def test_watch_with_steps_that_time_out_keeps_up_with_other_keys(members: Members) -> None:
    machine = KeyValue(history_events=2)
    member = await members.start(SERVING, machine=machine)
    async with member.client(KeyValue(history_events=2)) as client:
        events = await open_watch(member, KV(client))
        await member.group.execute_many([Put("other", b"")] * 10)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(events), 0.01)
        revision = await KV(client).put("k", b"")
        assert (await anext(events)).revision == revision


def test_watch_with_steps_shorter_than_a_round_trip_gets_its_events() -> None:
    async def poll(events: Watch[bytes | None]) -> int | None:
        for _ in range(2000):
            with suppress(TimeoutError):
                return (await asyncio.wait_for(anext(events), 0.00005)).revision
        return None

    with with_clients(KeyValue) as (cluster, clients):
        watcher = clients.new(cluster.leader)
        revision = watcher.run(lambda client: KV(client).put("k", b""))
        assert watcher.run(lambda client: poll(KV(client).watch(since=0))) == revision


@pytest.mark.parametrize("reason", ["revoked", "expired"])
async def test_open_watch_gets_no_event_after_its_credential_ends(
    reason: str, monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    key = KEY.issue("web", role="write", expires_in=1000)
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue(), key=key) as client:
        events = await open_watch(member, KV(client))
        if reason == "revoked":
            await revoke(member, "web")
        else:
            later = time.time() + 1001
            monkeypatch.setattr(time, "time", lambda: later)
        await KV(member.group).put("k", b"secret")
        with pytest.raises(PermissionDenied, match=reason):
            await anext(events)


async def test_open_watch_outlasts_a_batch_that_exceeds_the_history(members: Members) -> None:
    member = await members.start(SERVING, machine=KeyValue(history_events=2))
    events = await open_watch(member, KV(member.group))
    others = [Put("other", b"")] * 50
    await member.group.execute_many([*others, Put("k", b"1"), *others, Put("k", b"2")])
    assert [each.value for each in await take(events, 2)] == [b"1", b"2"]


def test_watch_repeats_no_pushed_event_on_the_next_member() -> None:
    with with_clients(KeyValue) as (cluster, clients):
        watcher, writer = clients.new(cluster.leader), clients.new()
        task = watcher.start(lambda client: take(KV(client).watch(since=0, timeout=60), 4))
        cluster.run_for(1)
        revisions = [writer.run(lambda client: KV(client).put("k", b"")) for _ in range(2)]
        cluster.leader.crash()
        revisions += [writer.run(lambda client: KV(client).put("k", b"")) for _ in range(2)]
        assert [each.revision for each in cluster.finish(task)] == revisions
