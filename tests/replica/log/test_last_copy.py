"""A replica gives up no intact entry for a snapshot that cannot be read."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest

from mosaik import GroupTerminated
from mosaik.errors import CorruptEntry, SnapshotUnavailable
from mosaik.machines import Counter
from mosaik.replica.bonds.wire import RepairResponse
from mosaik.replica.log import open as log_open
from mosaik.replica.log import repair_fetch
from mosaik.storage import Store
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.replica.log.sites import Engine
from tests.storage.support import Disk, end_of, entries, open_disk
from tests.support.members import Member, Members
from tests.waiting import leave_time, until


class Disks(dict[Member, Disk]):
    """The simulated disks of the members' logs."""

    async def form(self, members: Members, voters: int, **settings: Any) -> list[Member]:
        consensus = {"bootstrap_expect": voters, "election_timeout": 1.0}
        for _ in range(voters):
            self[await members.add(consensus=consensus, **settings)] = Disk()
        self.join(*members)
        await asyncio.gather(*(member.group.when().online() for member in members))
        return members

    def join(self, *members: Member) -> None:
        for member in members:
            path, peer = member.directory / "log", member.node.peer
            store = Store(open_disk(self[member], path, engine=Engine, peer=peer))
            member.join(storage=store)

    async def stop(self, *members: Member) -> None:
        await asyncio.gather(*(member.stop() for member in members))
        for member in members:
            member.storage.close()

    def segments(self, member: Member) -> dict[tuple[bytes, int], bytes]:
        return {key: blob for key, blob in self[member].cache.items() if key[1] > 0}

    def flip(self, member: Member, index: int) -> None:
        [(key, blob)] = [each for each in self.segments(member).items() if each[0][1] == index]
        self[member].cache[key] = blob[:-1] + bytes([blob[-1] ^ 1])


@pytest.fixture
async def disks(members: Members, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Disks]:
    monkeypatch.setattr(repair_fetch, "MAX_WAIT", 5.0)
    made = Disks()
    yield made
    await made.stop(*members)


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
        return (await member.group.execute(Counter.Increment(0))).result


def files_of(member: Member) -> list[Path]:
    return sorted(member.directory.rglob("*.snap"))


def corrupt(file: Path) -> None:
    data = bytearray(file.read_bytes())
    data[len(data) // 2] ^= 1
    file.write_bytes(data)


@pytest.mark.slow_variants
@pytest.mark.parametrize("read_at_open", [1024, 1], ids=["found at open", "found in replay"])
@pytest.mark.parametrize("spoil", [corrupt, Path.unlink])
async def test_members_with_lost_snapshots_repair_covered_entries_from_each_other(
    members: Members,
    disks: Disks,
    monkeypatch: pytest.MonkeyPatch,
    spoil: Callable[[Path], None],
    read_at_open: int,
) -> None:
    monkeypatch.setattr(log_open, "_NEWEST_ENTRIES", read_at_open)
    index = await count_ten(*await disks.form(members, 2))
    for member in members:
        await member.group.snapshot()
    await disks.stop(*members)
    for member, entry in zip(members, (index - 6, index - 3), strict=True):
        spoil(*files_of(member))
        disks.flip(member, entry)
    disks.join(*members)
    assert [await value_of(member) for member in members] == [10, 10]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("voters", "offsets"),
    [(1, [-3]), (1, [1]), (2, [-3]), (2, [0, 1]), (2, [-3, 10])],
    ids=["sole", "sole, next entry", "covered", "across the boundary", "behind a corrupt tail"],
)
async def test_member_with_lost_snapshot_and_no_peer_ends_and_deletes_nothing(
    members: Members, disks: Disks, voters: int, offsets: list[int]
) -> None:
    victim, *_ = await disks.form(members, voters)
    index = await count_ten(*members)
    await victim.group.snapshot()
    await count_ten(*members)
    await disks.stop(*members)
    corrupt(*files_of(victim))
    for offset in offsets:
        disks.flip(victim, index + offset)
    before = disks.segments(victim)
    disks.join(victim)
    with pytest.raises(GroupTerminated):
        await victim.group.when().online()
    assert disks.segments(victim) == before


@pytest.mark.slow
@pytest.mark.parametrize("peer_state", ["complete", "lagging", "without snapshot"])
async def test_member_with_lost_snapshot_prunes_only_if_a_peer_has_all_that_it_covered(
    members: Members, disks: Disks, peer_state: str
) -> None:
    """The peer has pruned the corrupt entry, and the third member is gone."""
    victim, peer, third = await disks.form(members, 3)
    index = await count_ten(*members)
    for _ in range(2):
        await peer.group.snapshot()
        await count_ten(*members)
    if peer_state == "lagging":
        await disks.stop(peer)
    await count_ten(victim, third if peer_state == "lagging" else peer)
    await disks.stop(peer)
    await victim.group.snapshot()
    await disks.stop(*members)
    for file in files_of(victim) + (files_of(peer) if peer_state == "without snapshot" else []):
        corrupt(file)
    disks.flip(victim, index - 3)
    before = disks.segments(victim)
    disks.join(victim, peer)
    if peer_state == "complete":
        assert await value_of(victim) == 40
    else:
        await leave_time(2 * repair_fetch.MAX_WAIT)
        assert disks.segments(victim) == before
        with pytest.raises(GroupTerminated, match=r"\.snap.*recover repair"):
            await victim.group.when().online()


@pytest.mark.parametrize("term", [1, 2])
async def test_peer_with_entry_of_another_term_cannot_replace_lost_snapshot(term: int) -> None:
    peer = Mock()
    fetcher = repair_fetch.RepairFetcher(cast("Any", [peer]), lambda: False)
    timeout = fetcher.wait_until_timeout(end_of(entries(5, term=2)))
    running = asyncio.gather(timeout, anext(fetcher.fetch(3)))
    await until(lambda: peer.send.called)
    fetcher.on_message(peer, RepairResponse(3, b"", True))
    fetcher.on_message(peer, RepairResponse(5, entries(5, term=term)[-1].sealed))
    assert fetcher.can_replace(5) == (term == 2)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


@pytest.mark.slow
async def test_corrupt_covered_entry_is_pruned_only_after_outage_of_snapshot_store(
    members: Members, disks: Disks, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise SnapshotUnavailable("503")

    (member,) = await disks.form(members, 1)
    index = await count_ten(member)
    await member.group.snapshot()
    await disks.stop(member)
    disks.flip(member, index - 3)
    before = disks.segments(member)
    with monkeypatch.context() as patch:
        patch.setattr(FileSnapshotStore, "get", refuse)
        disks.join(member)
        await leave_time(4 * repair_fetch.MAX_WAIT)
        assert disks.segments(member) == before
    assert await value_of(member) == 10


@pytest.mark.slow
async def test_older_snapshot_that_ends_at_corrupt_entry_is_kept_while_newest_is_lost(
    members: Members, disks: Disks, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_open, "_NEWEST_ENTRIES", 1)
    (member,) = await disks.form(members, 1, snapshots={"keep": 3})
    index = await count_ten(member)
    await member.group.snapshot()
    await count_ten(member)
    await member.group.snapshot()
    await disks.stop(member)
    older, newest = files_of(member)
    corrupt(newest)
    disks.flip(member, index)
    with monkeypatch.context() as patch:
        patch.setattr(log_open.OpenedLog, "read", Mock())  # A long replay.
        disks.join(member)
        await leave_time(3)
    assert older.exists()


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["full store", "corrupt entry"])
async def test_running_member_that_must_prune_up_to_corrupt_snapshot_takes_another(
    members: Members, disks: Disks, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    """The corruption is in the middle of the file, where the periodic check does not look."""
    (member,) = await disks.form(members, 1)
    index = await count_ten(member)
    await member.group.snapshot()
    (file,) = files_of(member)
    corrupt(file)
    if reason == "full store":
        disks[member].full = True
        asyncio.get_running_loop().call_later(0.05, setattr, disks[member], "full", False)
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
    await disks.stop(member)
    disks.join(member)
    assert await value_of(member) == 10
