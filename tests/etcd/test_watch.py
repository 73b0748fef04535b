"""Watches: back-pressure, whole revisions, progress and limits. The differential test checks the replies."""

from typing import Any

import pytest

from mosaik.etcd import watch as watch_module
from mosaik.etcd.store import Store
from mosaik.machines.key_value import Compact, Delete, Put
from tests.etcd.support import GrpcClient, Stream, server_of
from tests.support.members import Member
from tests.waiting import until

ALL: dict[str, Any] = {"key": b"\0", "range_end": b"\0"}


async def revisions(stream: Stream, last: int) -> list[int]:
    seen: list[int] = []
    while last not in seen:
        seen += [event.kv.mod_revision for event in (await stream.receive()).events]
    return seen


@pytest.mark.slow
async def test_watch_that_is_not_read_holds_one_reply_and_loses_nothing(
    member: Member, client: GrpcClient
) -> None:
    slow, fast = await client.watch(**ALL), await client.watch(**ALL)
    slow.is_reading = False
    await member.group.execute_many([Put(f"k{n}", bytes(30_000)) for n in range(100)])
    assert await revisions(fast, 101) == [*range(2, 102)]
    assert slow.unacknowledged <= 65535
    await until(lambda: server_of(member).front.budget.held < 400_000)
    slow.resume()
    assert await revisions(slow, 101) == [*range(2, 102)]


async def test_watch_that_falls_behind_a_compaction_is_canceled(
    member: Member, client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.state_machine.protocol.holds.HOLD_SECONDS", 0)
    slow = await client.watch(**ALL)
    slow.is_reading = False
    await member.group.execute(Put("large", bytes(100_000)))
    await until(lambda: slow.unacknowledged)
    await member.group.execute_many([Put("a", b""), Put("b", b""), Compact(4)])
    slow.resume()
    assert await revisions(slow, 2) == [2]
    reply = await slow.receive()
    assert (reply.canceled, reply.compact_revision) == (True, 4)


@pytest.mark.slow
async def test_reply_holds_a_whole_revision(member: Member, client: GrpcClient) -> None:
    await member.group.execute_many([Put(f"k{n}", b"") for n in range(2500)])
    live = await client.watch(**ALL)
    await member.group.execute(Delete("k", "l"))
    late = await client.watch(**ALL, start_revision=2501)
    assert len((await live.receive()).events) == 2500
    assert [len((await late.receive()).events) for _ in range(2)] == [1, 2500]


async def test_watch_is_not_scanned_for_other_keys(
    member: Member, client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    watches = [await client.watch(key=b"%d/" % n, range_end=b"%d0" % n) for n in range(20)]
    scans, events = list[str](), Store.events

    def count(store: Store, prefix: str, since: int, skip: int, **options: Any) -> object:
        scans.append(prefix)
        return events(store, prefix, since, skip, **options)

    monkeypatch.setattr(Store, "events", count)
    await client.call("Put", key=b"7/a")
    assert await revisions(watches[7], 2) == [2]
    assert scans == ["", "7"]


@pytest.mark.slow
async def test_progress_follows_all_earlier_events(member: Member, client: GrpcClient) -> None:
    await member.group.execute_many([Put(f"k{n}", b"") for n in range(2500)])
    stream = client.open("Watch")
    await stream.send(create_request={**ALL, "start_revision": 1})
    await stream.send(progress_request={})
    count = 0
    while (reply := await stream.receive()).watch_id != -1:
        count += len(reply.events)
    assert (count, reply.header.revision) == (2500, 2501)


async def test_idle_watch_is_notified_of_progress(
    client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_module, "PROGRESS_INTERVAL", 0.01)
    stream = await client.watch(key=b"a", progress_notify=True)
    await client.call("Put", key=b"b")
    while (reply := await stream.receive()).header.revision < 2:
        pass
    assert not reply.events


async def test_watch_beyond_the_limit_is_refused(
    client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_module, "MAX_WATCHES", 1)
    stream = await client.watch(key=b"a")
    await stream.send(create_request={"key": b"b"})
    assert "has 1 watches" in (await stream.receive()).cancel_reason
    await stream.send(cancel_request={"watch_id": 0})
    assert (await stream.receive()).canceled
    await stream.send(create_request={"key": b"b"})
    assert not (await stream.receive()).canceled


async def test_refused_watch_uses_up_no_id(client: GrpcClient) -> None:
    stream = await client.watch(key=b"a")
    await stream.send(create_request={"key": b"a", "watch_id": 1})
    await stream.send(create_request={"key": b"b", "range_end": b"a"})
    await stream.send(cancel_request={"watch_id": 1})
    await stream.send(create_request={"key": b"a"})
    assert [(await stream.receive()).watch_id for _ in range(4)] == [1, -1, 1, 1]


async def test_event_at_the_compacted_revision_has_no_previous_item(
    member: Member, client: GrpcClient
) -> None:
    await member.group.execute_many([Put("a", b"2"), Put("a", b"3"), Put("a", b"4"), Compact(3)])
    stream = await client.watch(key=b"a", start_revision=3, prev_kv=True)
    assert [event.prev_kv.value for event in (await stream.receive()).events] == [b"", b"3"]


async def test_idle_watch_outlasts_the_compaction_of_other_keys(
    member: Member, client: GrpcClient
) -> None:
    quiet = await client.watch(key=b"quiet")
    await member.group.execute_many([Put("a", b""), Put("b", b""), Compact(3), Put("quiet", b"")])
    assert [event.kv.mod_revision for event in (await quiet.receive()).events] == [4]


async def test_shared_replies_equal_those_that_are_encoded_for_one_watch(
    member: Member, client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    variants: list[dict[str, Any]] = [
        {},
        {"watch_id": 300},
        {"prev_kv": True},
        {"filters": [0]},
        {"range_end": b"c"},
        {"start_revision": 3},
    ]

    async def replies() -> list[Any]:
        requests = [{"key": b"a", "start_revision": 2, **each} for each in variants]
        return [await (await client.watch(**each)).receive() for each in requests]

    await member.group.execute_many([Put("a", b"1"), Put("a", b"2"), Put("b", b""), Delete("a")])
    with monkeypatch.context() as patch:
        patch.setattr(watch_module, "_SMALL_BYTES", 0)
        expected = await replies()
    assert await replies() == expected


async def test_live_watches_that_differ_in_prev_kv_share_no_reply(
    member: Member, client: GrpcClient
) -> None:
    await member.group.execute(Put("a", b"1"))
    streams = [await client.watch(key=b"a", prev_kv=each) for each in (False, True)]
    await member.group.execute(Put("a", b"2"))
    assert [(await each.receive()).events[0].prev_kv.value for each in streams] == [b"", b"1"]
