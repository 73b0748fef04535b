"""Watches on a group of three, in virtual time.

The tests use the simulator, because it makes races and faults repeatable.
"""

import asyncio
from dataclasses import dataclass
from functools import partial

import pytest

from mosaik.coordination import KV, Delete, Event, Lock, Put, watch
from mosaik.coordination.target import execute
from mosaik.errors import (
    CommandFailed,
    Compacted,
    ConfigError,
    GroupTerminated,
    QueryOffline,
    Rejected,
)
from mosaik.machines import Counter, KeyValue, Machine, command
from mosaik.state_machine.protocol.events import EventRequest
from tests.coordination.cluster import Cluster, simulated
from tests.coordination.watching import take
from tests.support.members import AnyGroup

KEPT = 6


def resume_at_every_revision(cluster: Cluster) -> None:
    """A follower installs a snapshot whose oldest and newest events are deletes of a transaction."""
    leader, follower = cluster.leader, cluster.followers[0]
    kv, expected = KV(cluster.group(leader)), list[Event[bytes | None]]()

    def write(*changes: Put | Delete) -> None:
        revision = cluster.run(leader, kv.transaction(then=changes)).revision
        expected.extend(Event(revision, each.key, getattr(each, "value", None)) for each in changes)

    follower.crash()
    for _ in range(3):
        for key in "abc":
            write(Put(key, key.encode()))
        write(Delete("a"), Delete("b"), Delete("c"))
        for node in cluster.world.running_nodes():
            cluster.run(node, cluster.group(node).snapshot())
    cluster.restart(follower)
    for _ in range(KEPT):
        cluster.run(follower, KV(cluster.group(follower)).revision())
        for since in range(expected[-1].revision):
            events = KV(cluster.group(follower)).watch(since=since)
            later = [each for each in expected if each.revision > since]
            if since < expected[-KEPT].revision - 1:
                try:
                    first = cluster.run(follower, anext(events))
                except Compacted:
                    continue
                raise AssertionError(f"violation: a watch after {since} skipped to {first}")
            assert cluster.run(follower, take(events, len(later))) == later
        write(Put("d", b""))
    assert follower.core is not None
    assert follower.core.view.pruned_index > 0  # It took no snapshot itself.


@pytest.mark.slow
def test_watch_resumed_at_every_revision_sees_everything_or_compacted() -> None:
    with simulated(partial(KeyValue, history_events=KEPT), snapshot_entries=1000) as cluster:
        resume_at_every_revision(cluster)


def test_waiting_watch_continues_through_an_election_and_a_snapshot_install() -> None:
    async def write(kv: KV) -> None:
        for number in range(40):
            await kv.put(f"k/{number}", b"")

    with simulated(snapshot_entries=4) as cluster:
        node, writer = cluster.leader, cluster.followers[0]
        task = cluster.start(node, take(KV(cluster.group(node)).watch("k/", since=0), 40))
        heal = cluster.isolate(node)
        cluster.run(writer, write(KV(cluster.group(writer))))
        for each in cluster.followers:
            if each is not node:
                cluster.run(each, cluster.group(each).snapshot())
        heal()
        assert [event.revision for event in cluster.finish(task)] == list(range(2, 42))


@pytest.mark.slow
def test_idle_watch_is_neither_woken_nor_compacted_by_other_keys() -> None:
    async def scenario(group: AnyGroup) -> None:
        kv = KV(group)
        requests = [EventRequest("a", False, 0), EventRequest("a/", True, 0)]
        polls = [asyncio.create_task(group.read_events(each)) for each in requests]
        for _ in range(10):
            await kv.put("ab", b"")
        assert not any(poll.done() for poll in polls)
        await kv.put("a", b"")
        assert (await polls[0]).events == (Event(12, "a", b""),)
        page = await polls[1]
        assert (page.events, page.revision) == ((), 12)

    with simulated(partial(KeyValue, history_events=4)) as cluster:
        cluster.run(cluster.leader, scenario(cluster.group(cluster.leader)))


@pytest.mark.slow
def test_watch_without_since_starts_now_and_hides_lock_events() -> None:
    async def scenario(group: AnyGroup) -> None:
        kv = KV(group)
        await kv.put("old", b"")
        events = kv.watch()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(events), 0.5)
        async with Lock(group, "job"):
            await kv.transaction(then=[Put("a", b""), Put("b", b"")])
        assert (await anext(events)).key == "a"
        resumed = kv.watch(since=events.revision)
        assert [each.key for each in await take(resumed, 2)] == ["a", "b"]
        await kv.put("c", b"")
        assert (await anext(kv.watch(since=resumed.revision))).key == "c"

    with simulated() as cluster:
        cluster.run(cluster.leader, scenario(cluster.group(cluster.leader)))


@pytest.mark.slow
@pytest.mark.parametrize("on_leader", [False, True])
def test_watch_without_quorum_raises_and_continues_afterwards(on_leader: bool) -> None:
    with simulated() as cluster:
        node, writer = cluster.leader if on_leader else cluster.followers[0], cluster.followers[1]
        events = KV(cluster.group(node)).watch(since=0, timeout=3)
        heal, start = cluster.isolate(node), cluster.now
        with pytest.raises(QueryOffline):
            cluster.run(node, anext(events))
        assert cluster.now - start < 3.1
        cluster.run(writer, KV(cluster.group(writer)).put("a", b"1"))
        heal()
        assert cluster.run(node, anext(events)) == Event(2, "a", b"1")


@pytest.mark.slow
def test_revision_ahead_of_the_member_waits_but_ahead_of_the_group_is_compacted() -> None:
    with simulated() as cluster:
        leader, node = cluster.leader, cluster.followers[0]
        heal = cluster.isolate(node)
        for key in "ab":
            cluster.run(leader, KV(cluster.group(leader)).put(key, b""))
        kv = KV(cluster.group(node))
        task = cluster.start(node, anext(kv.watch(since=2)))
        cluster.run_for(0.1)
        heal()
        assert cluster.finish(task).key == "b"
        with pytest.raises(Compacted, match="ends at revision 3"):
            cluster.run(node, anext(kv.watch(since=4)))


def test_waiting_watch_fails_when_the_group_closes() -> None:
    with simulated() as cluster:
        node = cluster.followers[0]
        task = cluster.start(node, anext(KV(cluster.group(node)).watch(since=0, timeout=100)))
        cluster.run(node, cluster.group(node).close())
        cluster.run_until(task.done, limit=0.1)
        assert isinstance(task.exception(), GroupTerminated)


def test_watch_of_a_machine_without_events_is_refused() -> None:
    with simulated(Counter) as cluster, pytest.raises(ConfigError, match="no events"):
        cluster.run(cluster.leader, anext(watch(cluster.group(cluster.leader))))


@dataclass
class Reserved:
    who: str


class Seats(Machine, name="seats", events=[Reserved]):
    taken: dict[str, str] = {}

    @command
    def reserve(self, seat: str, who: str) -> None:
        self.emit(f"seats/{seat}", Reserved(who))
        if seat in self.taken:
            raise Rejected(f"{seat} is taken")
        self.taken[seat] = who


@pytest.mark.slow
def test_machine_events_survive_a_snapshot_and_omit_rejected_commands() -> None:
    with simulated(Seats, snapshot_entries=1000) as cluster:
        node = cluster.followers[0]
        group = cluster.group(node)
        cluster.run(node, execute(group, Seats.reserve("A1", "ann")))
        with pytest.raises(Rejected):
            cluster.run(node, execute(group, Seats.reserve("A1", "bob")))
        cluster.run(node, group.snapshot())
        cluster.restart(node)
        group = cluster.group(node)
        cluster.run(node, execute(group, Seats.reserve("A2", "cy")))
        assert cluster.run(node, take(watch(group, "seats/", type=Reserved, since=0), 2)) == [
            Event(1, "seats/A1", Reserved("ann")),
            Event(2, "seats/A2", Reserved("cy")),
        ]


class Notes(Machine, name="notes"):
    count: int = 0

    @command
    def write(self, key: str, size: int) -> int:
        self.count += 1
        self.emit(key, bytes(size))
        return self.count


@pytest.mark.slow
def test_emit_of_too_much_fails_its_command_and_watchers_miss_nothing() -> None:
    with simulated(Notes) as cluster:
        node = cluster.followers[0]
        group = cluster.group(node)
        cluster.run(node, execute(group, Notes.write("\0first", 2 << 20)))
        events = watch(group, type=bytes, since=0)
        assert cluster.run(node, take(events, 1)) == [Event(1, "\0first", bytes(2 << 20))]
        with pytest.raises(CommandFailed, match="several commands"):
            cluster.run(node, execute(group, Notes.write("huge", 19 << 20)))
        cluster.run(node, execute(group, Notes.write("next", 1)))
        assert cluster.run(node, take(events, 1)) == [Event(2, "next", bytes(1))]


@pytest.mark.slow
def test_waiting_watch_gets_a_later_event_of_a_revision_with_its_details() -> None:
    async def scenario(kv: KV) -> None:
        await kv.put("b", b"1")
        old, step = await kv.get("b"), asyncio.ensure_future(anext(kv.watch("b", details=True)))
        await asyncio.sleep(0.5)
        await kv.transaction(then=[Put("a", b""), Put("b", b"2")])
        event = await asyncio.wait_for(step, 1)
        assert (event.previous, event.item) == (old, await kv.get("b"))

    with simulated() as cluster:
        cluster.run(cluster.leader, scenario(KV(cluster.group(cluster.leader))))


@pytest.mark.slow
def test_lock_is_handed_over_after_more_events_than_one_request_scans(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(group: AnyGroup) -> None:
        async with Lock(group, "job") as first:
            await KV(group).transaction(then=[Put(key, b"", lease=first.id) for key in "abcde"])
            waiter = asyncio.create_task(Lock(group, "job", timeout=2).acquire())
            await asyncio.sleep(0.5)
        async with await waiter as second:
            assert second.token > first.token
            assert len(await take(KV(group).watch(since=first.token), 10)) == 10

    monkeypatch.setattr("mosaik.state_machine.protocol.events.MAX_SCANNED", 2)
    with simulated() as cluster:
        cluster.run(cluster.leader, scenario(cluster.group(cluster.leader)))
