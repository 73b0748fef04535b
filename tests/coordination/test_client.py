"""The handles on a `Client`, which decodes every result and error from the wire."""

import asyncio
from typing import Any

import pytest

from mosaik import ConsensusConfig
from mosaik.config import ClientsSection
from mosaik.coordination import KV, Election, Event, Holder, Item, Lock, Put, Range
from mosaik.errors import Compacted, ConfigError, LockUnavailable, Rejected
from mosaik.machines import KeyValue
from mosaik.state_machine.protocol.events import MAX_SCANNED, EventHistory, EventPage, EventRequest
from tests.client.settings import OVER_TLS, serving_with
from tests.support.members import SERVING, Members
from tests.support.probes import machine_host_of
from tests.waiting import until


@pytest.mark.asyncio
async def test_handles_work_on_a_client(members: Members) -> None:
    consensus = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.01)
    member = await members.add(OVER_TLS)
    group = member.join(machine=KeyValue(history_events=4), consensus=consensus)
    async with member.client(KeyValue(history_events=4)) as client:
        kv = KV(client)
        revision = await kv.revision() + 1
        assert await kv.put("a", b"1") == revision
        assert await kv.get("a") == Item("a", b"1", revision, 0, revision, 1)
        assert [item async for item in kv.items()] == [Item("a", b"1", revision, 0, revision, 1)]
        assert await kv.delete("a") is True
        assert await anext(kv.watch(since=revision)) == Event(revision + 1, "a", None)
        with pytest.raises(Rejected, match="lease 99"):
            await kv.transaction(then=[Put("a", b"", lease=99)])

        election = Election(client, "job", ttl=60)
        async with Lock(group, "job", ttl=60) as first:
            with pytest.raises(LockUnavailable):
                await election.campaign(b"me", timeout=0)
            campaign = asyncio.create_task(election.campaign(b"me"))
            while not (await Lock(client, "job").state()).waiters:
                assert not campaign.done()
        async with await campaign as second:
            assert second.token > first.token
            assert await election.leader() == Holder(b"me", second.token)
        with pytest.raises(Compacted):
            await anext(kv.watch(since=0))


@pytest.mark.asyncio
async def test_read_in_steps_asks_quorum_once_and_sees_one_revision(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue()) as client:
        kv, query, value = KV(client), client.query, bytes(300_000)
        levels: list[str] = []

        async def query_and_overwrite(request: Range, consistency: Any = "strong") -> Any:
            levels.append(consistency)
            page = await query(request, consistency)
            await KV(member.group).put("c", b"later")
            return page

        await kv.transaction(then=[Put(key, value) for key in "abc"])
        monkeypatch.setattr(client, "query", query_and_overwrite)
        assert [item.value for item in (await kv.read(Range("a", "z"))).items] == [value] * 3
        assert levels == ["strong", "weak", "weak"]


@pytest.mark.asyncio
async def test_waiters_for_locks_and_watches_do_not_share_a_limit(members: Members) -> None:
    limits = ClientsSection(max_requests=2)
    member = await members.start(serving_with(limits), machine=KeyValue)
    async with member.client(KeyValue()) as client:
        kv, lock = KV(client), Lock(client, "job", ttl=600)

        async def contend() -> None:
            await (await lock.acquire()).release()

        async with lock:
            waiters = asyncio.gather(*(contend() for _ in range(6)))
            await until(
                lambda: machine_host_of(member.group).watchers.waiting == 6 or waiters.done()
            )
            event = asyncio.ensure_future(anext(kv.watch(since=await kv.revision())))
            await until(lambda: machine_host_of(member.group).watchers.waiting == 7 or event.done())
            await kv.put("a", b"")
            assert (await event).key == "a"
        await waiters


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize("is_election", [False, True])
async def test_acquisition_cancelled_in_any_turn_of_the_loop_leaves_nothing(
    is_election: bool, members: Members
) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue()) as client:
        lock, election = Lock(client, "job", ttl=600), Election(client, "job", ttl=600)
        holder = await lock.acquire()
        for turns in range(30):
            release = asyncio.create_task(holder.release())
            attempt = asyncio.create_task(election.campaign(b"") if is_election else lock.acquire())
            for _ in range(turns):
                await asyncio.sleep(0)
            while attempt.cancel():  # The cleanup is cancelled too.
                await asyncio.sleep(0)
            if not attempt.cancelled():
                await attempt.result().release()
            await release
            holder = await Lock(client, "job", ttl=600, timeout=20).acquire()


@pytest.mark.asyncio
async def test_lease_used_on_another_loop_raises_and_stays_held(members: Members) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with Lock(member.group, "job", ttl=600) as lease:
        for call in (lease.release, lease.lost):
            with pytest.raises(ConfigError, match="outside the event loop"):
                await asyncio.to_thread(asyncio.run, call())
        assert lease.is_held


@pytest.mark.asyncio
async def test_watchers_that_resume_at_once_are_served_over_several_turns(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    read, scanned = EventHistory.read, [0]

    def count(self: EventHistory, request: EventRequest, since: int, scope: Any) -> EventPage:
        scanned[-1] += self.count_after(since)
        return read(self, request, since, scope)

    monkeypatch.setattr(EventHistory, "read", count)
    member = await members.start(SERVING, machine=KeyValue)
    start = await KV(member.group).revision()
    await KV(member.group).transaction(then=[Put(f"k{n}", b"") for n in range(100)])
    polls = [member.group.read_events(EventRequest("k7", False, start)) for _ in range(300)]
    pages = asyncio.gather(*polls)
    while not pages.done():
        scanned.append(0)
        await asyncio.sleep(0)
    assert pages.result() == [EventPage((Event(start + 1, "k7", b""),), start + 1)] * 300
    assert max(scanned) <= 2 * MAX_SCANNED < sum(scanned)
