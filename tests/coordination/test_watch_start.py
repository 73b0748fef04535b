"""A watch without ``since`` gets all later changes of its handle, and no earlier change."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from mosaik import Machine, command
from mosaik.coordination import KV, Put, watch
from mosaik.errors import ConfigError, Offline, QueryOffline
from mosaik.machines import KeyValue
from mosaik.protocol.clients.wire import max_watches
from mosaik.replica.apply.watchers import Watchers
from tests.client.raw_links import LIMITS
from tests.client.settings import serving_with
from tests.coordination.cluster import simulated
from tests.coordination.watching import take
from tests.support.members import SERVING

HANDLES = ["group", "client", "new client"]


class Diary(Machine, name="diary"):
    @command
    def note(self, key: str) -> None:
        self.emit(key, 1)


@pytest.fixture
def starts(monkeypatch):
    """Return an event that lets the members answer the first request of a watch."""
    read, allowed = Watchers.read, asyncio.Event()

    async def read_late(self, request, push=None):
        if request.since is None:
            await allowed.wait()
        return await read(self, request, push)

    monkeypatch.setattr(Watchers, "read", read_late)
    return allowed


@pytest.fixture
async def open_handle(members):
    """Return a function that gives a member's group or a client, which is closed after the test."""
    clients = []

    async def open_handle(member, kind, machine):
        if kind == "group":
            return member.group
        clients.append(client := member.client(machine()))
        if kind == "client":
            await client.connect()
        return client

    yield open_handle
    for client in clients:
        await client.close()


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", HANDLES)
@pytest.mark.parametrize("machine", [KeyValue, Diary])
async def test_watch_gets_the_commands_that_follow_it(members, open_handle, kind, machine):
    member = await members.start(SERVING, machine=machine)
    handle = await open_handle(member, kind, machine)
    write = Diary.note if machine is Diary else lambda key: Put(key, b"")
    for number in range(3):
        await member.group.execute(write("earlier"))
        events = watch(handle) if machine is Diary else KV(handle).watch()
        keys = [f"{number}a", f"{number}b"]
        await asyncio.gather(*[handle.execute(write(key)) for key in keys])
        assert [each.key for each in await take(events, 2)] == keys


@pytest.mark.parametrize("kind", HANDLES)
async def test_only_later_commands_wait_for_a_slow_start(members, open_handle, starts, kind):
    member = await members.start(SERVING, machine=KeyValue)
    handle = await open_handle(member, kind, KeyValue)
    earlier = handle.execute(Put("other", b""))
    events = KV(handle).watch("k")
    later = handle.execute(Put("k", b""))
    await earlier
    with pytest.raises(QueryOffline, match="Iterate again"):
        await anext(KV(handle).watch("k", timeout=1))
    assert not later.done()
    starts.set()
    assert (await later).result == (await anext(events)).revision


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", HANDLES)
async def test_dropped_watch_holds_up_no_command(members, open_handle, starts, kind):
    member = await members.start(SERVING, machine=KeyValue)
    handle = await open_handle(member, kind, KeyValue)
    events = KV(handle).watch()
    with pytest.raises(Offline):
        await handle.execute(Put("k", b""), timeout=1)
    del events
    await handle.execute(Put("k", b""))


@pytest.mark.slow
async def test_watch_of_a_restarted_member_skips_the_replayed_changes(members):
    first, *_ = await members.form(3, machine=KeyValue)
    await KV(first.group).put("earlier", b"")
    await first.stop()
    await first.open()
    group = first.join()
    events, fed = KV(group).watch(), group.feed(Put("fed", b""))
    await KV(group).put("later", b"")
    await fed
    assert [each.key for each in await take(events, 2)] == ["fed", "later"]


@pytest.mark.slow
def test_watch_that_begins_without_a_quorum_gets_the_first_later_change():
    async def begin(kv):
        events = kv.watch()
        await kv.put("later", b"")
        return await anext(events)

    with simulated() as cluster:
        leader, node = cluster.leader, cluster.followers[0]
        heal = cluster.isolate(node)
        cluster.run(leader, KV(cluster.group(leader)).put("earlier", b""))
        task = cluster.start(node, begin(KV(cluster.group(node))))
        cluster.run_for(8)
        heal()
        assert cluster.finish(task).key == "later"


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", HANDLES)
async def test_watch_may_be_created_on_another_thread(members, open_handle, kind):
    member = await members.start(SERVING, machine=KeyValue)
    kv = KV(await open_handle(member, kind, KeyValue))
    # The loop gets no turn between the two calls, as after a `to_thread` whose thread was quick.
    with ThreadPoolExecutor(1) as pool:
        events = pool.submit(kv.watch).result()
    assert await kv.put("k", b"") == (await asyncio.wait_for(anext(events), 30)).revision


async def test_client_may_create_more_watches_than_it_may_await(members):
    member = await members.start(serving_with(LIMITS), machine=KeyValue)
    async with member.client(KeyValue()) as client:
        kv = KV(client)
        watches = [kv.watch() for _ in range(3 * max_watches(LIMITS.max_requests))]
        revision = await kv.put("k", b"")
        assert {(await anext(each)).revision for each in watches} == {revision}


async def test_failed_start_is_raised_by_the_first_step(members, monkeypatch):
    async def refuse(self, request, push=None):
        raise ConfigError("no start")

    kv = KV((await members.start(machine=KeyValue)).group)
    with monkeypatch.context() as patch:
        patch.setattr(Watchers, "read", refuse)
        events = kv.watch()
        await kv.put("missed", b"")
    with pytest.raises(ConfigError, match="no start"):
        await anext(events)
