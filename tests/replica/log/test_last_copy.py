"""A replica gives up no intact entry for a snapshot that cannot be read."""

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest

from mosaik import GroupTerminated
from mosaik.errors import CorruptEntry, SnapshotUnavailable
from mosaik.machines import Counter
from mosaik.replica import lifecycle
from mosaik.replica.bonds.wire import RepairResponse
from mosaik.replica.log import open as log_open
from mosaik.replica.log import repair_fetch
from mosaik.storage.snapshots import stalls
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.groups.counters import all_online
from tests.replica.log.sites import DiskStore, join_on_disk, stop_with_stores
from tests.replica.snapshots.sole_voter import corrupt
from tests.storage.support import end_of, entries
from tests.support.members import Member, Members
from tests.waiting import leave_time, until


@pytest.fixture
async def members(members: Members, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Members]:
    monkeypatch.setattr(repair_fetch, "MAX_WAIT", 5.0)
    yield members
    await stop_with_stores(*members)


async def form(members: Members, voters: int, **settings: Any) -> list[Member]:
    consensus = {"bootstrap_expect": voters, "election_timeout": 1.0}
    for _ in range(voters):
        join_on_disk(await members.add(consensus=consensus, **settings))
    await all_online(members)
    return members


def segments(member: Member) -> dict[tuple[bytes, int], bytes]:
    store: DiskStore = member.storage
    return {key: blob for key, blob in store.disk.cache.items() if key[1] > 0}


async def count_ten(*members: Member) -> int:
    """Add ten entries, each in a segment of its own, and return the last index."""
    index = 0
    for _ in range(10):
        index = await members[0].group.execute(Counter.Increment(1))
        for member in members:
            await member.group.when().committed().reaches(index)
    return index


async def value_of(member: Member) -> int:
    async with asyncio.timeout(20):
        await member.group.when().online()
        value: int = (await member.group.execute(Counter.Increment(0))).result
    return value


def files_of(member: Member) -> list[Path]:
    return sorted(member.directory.rglob("*.snap"))


@pytest.mark.slow_variants
@pytest.mark.parametrize("read_at_open", [1024, 1], ids=["found at open", "found in replay"])
@pytest.mark.parametrize("spoil", [corrupt, Path.unlink])
async def test_members_with_lost_snapshots_repair_covered_entries_from_each_other(
    members: Members,
    monkeypatch: pytest.MonkeyPatch,
    spoil: Callable[[Path], None],
    read_at_open: int,
) -> None:
    monkeypatch.setattr(log_open, "_NEWEST_ENTRIES", read_at_open)
    index = await count_ten(*await form(members, 2))
    for member in members:
        await member.group.snapshot()
    await stop_with_stores(*members)
    for member, entry in zip(members, (index - 6, index - 3), strict=True):
        spoil(*files_of(member))
        member.storage.flip(entry)
    for member in members:
        join_on_disk(member)
    assert [await value_of(member) for member in members] == [10, 10]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("voters", "offsets"),
    [(1, [-3]), (1, [1]), (2, [-3]), (2, [0, 1]), (2, [-3, 10])],
    ids=["sole", "sole, next entry", "covered", "across the boundary", "behind a corrupt tail"],
)
async def test_member_with_lost_snapshot_and_no_peer_ends_and_deletes_nothing(
    members: Members, voters: int, offsets: list[int]
) -> None:
    victim, *_ = await form(members, voters)
    index = await count_ten(*members)
    await victim.group.snapshot()
    await count_ten(*members)
    await stop_with_stores(*members)
    corrupt(*files_of(victim))
    for offset in offsets:
        victim.storage.flip(index + offset)
    before = segments(victim)
    join_on_disk(victim)
    with pytest.raises(GroupTerminated):
        await victim.group.when().online()
    assert segments(victim) == before


@pytest.mark.slow
@pytest.mark.parametrize("peer_state", ["complete", "lagging", "without snapshot"])
async def test_member_with_lost_snapshot_prunes_only_if_a_peer_has_all_that_it_covered(
    members: Members, peer_state: str
) -> None:
    """The peer has pruned the corrupt entry, and the third member is gone."""
    victim, peer, third = await form(members, 3)
    if peer.group.is_leader:
        # A leader that stops hands over, and may miss the first entry of its successor.
        await peer.group.transfer_leadership()
    index = await count_ten(*members)
    for _ in range(2):
        await peer.group.snapshot()
        await count_ten(*members)
    if peer_state == "lagging":
        await stop_with_stores(peer)
    await count_ten(victim, third if peer_state == "lagging" else peer)
    await stop_with_stores(peer)
    await victim.group.snapshot()
    await stop_with_stores(*members)
    for file in files_of(victim) + (files_of(peer) if peer_state == "without snapshot" else []):
        corrupt(file)
    victim.storage.flip(index - 3)
    before = segments(victim)
    join_on_disk(victim)
    join_on_disk(peer)
    if peer_state == "complete":
        assert await value_of(victim) == 40
    else:
        await leave_time(2 * repair_fetch.MAX_WAIT)
        assert segments(victim) == before
        with pytest.raises(GroupTerminated, match=r"\.snap.*recover repair"):
            await victim.group.when().online()


@pytest.mark.parametrize("is_restored", [False, True], ids=["only pruned", "restored"])
@pytest.mark.parametrize("term", [1, 2])
async def test_peer_replaces_lost_snapshot_only_with_restored_state_and_entry_of_same_term(
    term: int, is_restored: bool
) -> None:
    peer = Mock()
    fetcher = repair_fetch.RepairFetcher(cast("Any", [peer]), lambda: False)
    timeout = fetcher.wait_until_timeout(end_of(entries(5, term=2)))
    running = asyncio.gather(timeout, anext(fetcher.fetch(3)))
    await until(lambda: peer.send.called)
    fetcher.on_message(peer, RepairResponse(3, b"", is_pruned=True, is_restored=is_restored))
    fetcher.on_message(peer, RepairResponse(5, entries(5, term=term)[-1].sealed))
    assert fetcher.can_replace(5) == (term == 2 and is_restored)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


@pytest.mark.slow
async def test_corrupt_covered_entry_is_pruned_only_after_outage_of_snapshot_store(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise SnapshotUnavailable("503")

    (member,) = await form(members, 1)
    index = await count_ten(member)
    await member.group.snapshot()
    await stop_with_stores(member)
    member.storage.flip(index - 3)
    before = segments(member)
    with monkeypatch.context() as patch:
        patch.setattr(FileSnapshotStore, "get", refuse)
        join_on_disk(member)
        await leave_time(4 * repair_fetch.MAX_WAIT)
        assert segments(member) == before
    assert await value_of(member) == 10


@pytest.mark.slow
@pytest.mark.parametrize("outcome", ["closes", "is repaired"])
async def test_member_with_corrupt_covered_entry_does_not_wait_for_hanging_snapshot_store(
    members: Members,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    outcome: str,
) -> None:
    is_reading, may_read, get = asyncio.Event(), asyncio.Event(), FileSnapshotStore.get

    async def hang(store: FileSnapshotStore, name: str, offset: int = 0) -> AsyncIterator[bytes]:
        is_reading.set()
        await may_read.wait()
        async for block in get(store, name, offset):
            yield block

    victim, *_ = await form(members, 3)
    index = await count_ten(*members)
    await victim.group.snapshot()
    await stop_with_stores(victim)
    victim.storage.flip(index - 3)
    before = segments(victim)
    monkeypatch.setattr(FileSnapshotStore, "get", hang)
    monkeypatch.setattr(stalls, "STALL_TIMEOUT", 600.0 if outcome == "closes" else 1.0)
    join_on_disk(victim)
    try:
        await is_reading.wait()
        if outcome == "closes":
            closing = asyncio.ensure_future(victim.group.close())
            await until(closing.done)
            assert segments(victim) == before
        else:
            await until(lambda: "was repaired" in caplog.text)
    finally:
        may_read.set()


@pytest.mark.slow
async def test_snapshot_that_returns_during_repair_replaces_corrupt_entry(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    """Its volume is mounted late, or an operator has read the warning."""
    (member,) = await form(members, 1)
    index = await count_ten(member)
    await member.group.snapshot()
    await stop_with_stores(member)
    member.storage.flip(index - 3)
    (file,) = files_of(member)
    away = file.rename(member.directory / "away")
    join_on_disk(member)
    await until(lambda: "requesting it from the other members" in caplog.text)
    warnings = caplog.text
    away.rename(file)
    assert await value_of(member) == 10
    assert file.name in warnings


@pytest.mark.slow
async def test_member_with_corrupt_entry_and_no_snapshot_driver_ends_and_names_the_driver(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    (member,) = await form(members, 1)
    index = await count_ten(member)
    await member.group.snapshot()
    await stop_with_stores(member)
    member.storage.flip(index - 3)
    missing = SnapshotUnavailable("install the driver")
    monkeypatch.setattr(lifecycle, "choose_store", Mock(side_effect=missing))
    monkeypatch.setattr(lifecycle, "_FAILURE_RESET_AFTER", repair_fetch.MAX_WAIT)  # As by default.
    join_on_disk(member)
    with pytest.raises(GroupTerminated, match="install the driver"):
        await value_of(member)


@pytest.mark.slow
async def test_older_snapshot_that_ends_at_corrupt_entry_is_kept_while_newest_is_lost(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_open, "_NEWEST_ENTRIES", 1)
    (member,) = await form(members, 1, snapshots={"keep": 3})
    index = await count_ten(member)
    await member.group.snapshot()
    await count_ten(member)
    await member.group.snapshot()
    await stop_with_stores(member)
    older, newest = files_of(member)
    corrupt(newest)
    member.storage.flip(index)
    with monkeypatch.context() as patch:
        patch.setattr(log_open.OpenedLog, "read", Mock())  # A long replay.
        join_on_disk(member)
        await leave_time(3)
    assert older.exists()


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["full store", "corrupt entry"])
async def test_running_member_that_must_prune_up_to_corrupt_snapshot_takes_another(
    members: Members, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    """The corruption is in the middle of the file, where the periodic check does not look."""
    (member,) = await form(members, 1)
    index = await count_ten(member)
    await member.group.snapshot()
    (file,) = files_of(member)
    corrupt(file)
    if reason == "full store":
        member.storage.disk.full = True
        asyncio.get_running_loop().call_later(0.05, setattr, member.storage.disk, "full", False)
    else:
        [stored] = [
            each for each in member.storage.shared.catalog.engine._logs.values() if each.blobs
        ]
        stored.blobs[index - 3] = b"corrupt"
        # The next write reports it, as a read for a lagging follower would.
        with monkeypatch.context() as patch:
            error = CorruptEntry(index - 3, "it is corrupt")
            patch.setattr(member.storage.shared, "commit", Mock(side_effect=error))
            call = asyncio.ensure_future(member.group.execute(Counter.Increment(0)))
            await member.group.when().offline()
        await asyncio.gather(call, return_exceptions=True)
    assert await value_of(member) == 10
    await until(lambda: not file.exists())
    await stop_with_stores(member)
    join_on_disk(member)
    assert await value_of(member) == 10
