"""A member whose snapshots or entries are corrupt recovers from its peers, although logs are pruned."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest

from mosaik import GroupTerminated, SnapshotPolicy
from mosaik.consensus.messages import AppendEntries
from mosaik.errors import InvalidSnapshot, SnapshotUnavailable
from mosaik.replica.bonds.bond import Bond
from mosaik.replica.bonds.wire import Raft, SnapshotAvailable, SnapshotRequest
from mosaik.replica.driver import Driver
from mosaik.replica.log import repair_fetch
from mosaik.replica.snapshots import contents, restore, transfer
from mosaik.storage import Store
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.replica.log.sites import Engine, Site
from tests.replica.snapshots.harness import ONE, VALUE, corrupt
from tests.replica.snapshots.members import Member, Members, count_and_prune
from tests.storage.support import open_disk
from tests.support.probes import driver_of
from tests.waiting import until


@pytest.mark.slow
@pytest.mark.parametrize("spoil", [corrupt, pytest.param(Path.unlink, marks=pytest.mark.slow)])
async def test_lost_snapshot_is_replaced_from_peer(members: Members, spoil: Any) -> None:
    """The second time, the replacement has the same name as the lost file."""
    leader, other, victim = await members.form(3)
    await count_and_prune(leader, other, victim)
    for count in (11, 12):
        await leader.group.execute(ONE)
        await victim.group.close()
        (file,) = victim.files
        spoil(file)
        victim.start()
        assert (await victim.value(), victim.machine.restores) == (count, 1)
        await until(lambda: len(victim.files) == 1)


@pytest.mark.slow
@pytest.mark.parametrize("enabled", [True, False])
async def test_peer_takes_snapshot_for_member_that_lost_its_own(
    members: Members, enabled: bool
) -> None:
    """A peer whose policy is disabled takes one too, but keeps its whole log."""
    *peers, victim = await members.form(3, enabled=enabled)
    await count_and_prune(victim)
    await victim.group.close()
    victim.files[0].unlink()
    victim.start()
    assert await victim.value() == 10
    if not enabled:
        assert [driver_of(peer.group)._source._pruning_index for peer in peers] == [0, 0]


@pytest.mark.slow
async def test_leader_without_snapshot_resigns_and_answers_no_query(members: Members) -> None:
    leader, other, victim = await members.form(3)
    await count_and_prune(leader, other, victim)
    await victim.group.close()
    victim.files[0].unlink()
    victim.drop = lambda message: isinstance(message, SnapshotAvailable)
    victim.start()
    await until(lambda: victim.received and victim.group.leader is not None)
    await leader.group.transfer_leadership(victim.node.peer)
    await until(lambda: leader.group.leader not in (None, victim.node.peer))
    query = asyncio.ensure_future(victim.group.query(VALUE))
    assert (await leader.group.execute(ONE)).result == 11
    assert not query.done()
    query.cancel()
    victim.drop = lambda _: False
    assert await victim.value() == 11


@pytest.mark.slow
async def test_search_gives_up_names_file_and_deletes_nothing(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transfer, "SEARCH_TIMEOUT", 0.1)
    leader, victim = await members.form(2)
    await count_and_prune(leader, victim)
    await victim.group.close()
    (file,) = victim.files
    corrupt(file)
    leader.drop = lambda _: True
    with pytest.raises(GroupTerminated, match=rf"{file.name}.*restore a backup") as ended:
        await victim.start().when().online()
    assert isinstance(ended.value.__cause__, InvalidSnapshot)
    assert victim.files == [file]


@pytest.mark.slow
async def test_search_gives_up_if_peers_have_only_a_newer_layout(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    (leader,) = await members.form(1)
    with monkeypatch.context() as patch:
        patch.setattr(contents, "LAYOUT", contents.LAYOUT + 1)
        await count_and_prune(leader)
    new = await members.add()
    with pytest.raises(GroupTerminated, match="upgrade mosaik"):
        await new.start().when().online()
    assert len(leader.messages(SnapshotRequest)) <= 4


class RefusesReads(FileSnapshotStore):
    """Like MinIO with a corrupt object, it lists some files but fails every read of them."""

    def __init__(self, member: Member) -> None:
        super().__init__(member.directory / "snapshots")
        self.refuses: Callable[[str], bool] = lambda _: False
        member.policy["store"] = self

    async def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes, None]:
        if self.refuses(name):
            raise SnapshotUnavailable("503 SlowDownRead")
        async with aclosing(super().get(name, offset)) as blocks:
            async for block in blocks:
                yield block


@pytest.mark.slow
async def test_unreadable_snapshot_is_reported_and_replaced_from_peer(
    members: Members, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(restore, "_READ_PAUSES", (0.01,))
    leader, other, victim = await members.form(3)
    index = await count_and_prune(leader, other, victim)
    await victim.group.close()
    (file,) = victim.files
    RefusesReads(victim).refuses = lambda name: name == file.name
    victim.start()
    assert await victim.value() == 10
    assert f"the snapshot at index {index} is unusable: 503" in caplog.text


@pytest.mark.slow
async def test_running_member_replaces_unreadable_snapshot_only_once(members: Members) -> None:
    member = await members.add()
    store = RefusesReads(member)
    await member.start().when().online()
    await count_and_prune(member)
    (file,) = member.files
    store.refuses = lambda _: True
    await until(lambda: len(member.files) == 2)
    await asyncio.sleep(10)  # Five more checks, on the virtual clock.
    assert len(member.files) == 2
    await member.group.close()
    store.refuses = lambda name: name == file.name
    member.start()
    assert await member.value() == 10


class Faulty:
    """A member's log on a disk whose entries a test can corrupt."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self.site = Site(member.node, member.directory / "log", member.voters)

    def start(self) -> None:
        member, site = self._member, self.site
        member.storage = Store(
            open_disk(site.disk, site.path, engine=Engine, peer=member.node.peer)
        )
        member.start()

    async def stop(self) -> None:
        await self._member.group.close()
        self._member.storage.close()


@pytest.fixture
def long_repair(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a repair that waits for its timeout fail the test."""
    monkeypatch.setattr(repair_fetch, "PEER_WAIT", repair_fetch.MAX_WAIT)


@pytest.mark.usefixtures("long_repair")
async def test_corrupt_entry_that_own_snapshot_covers_is_pruned(members: Members) -> None:
    """The only member has no peer to ask."""
    member = await members.add(keep=SnapshotPolicy().keep)
    (faulty := Faulty(member)).start()
    await member.group.when().online()
    index = [await member.group.execute(ONE) for _ in range(10)][-1]
    await member.group.snapshot()
    await member.group.execute(ONE)
    assert member.pruned_index == 0
    await faulty.stop()
    faulty.site.flip(index - 3)
    faulty.start()
    async with asyncio.timeout(20):
        assert (await member.value(), member.pruned_index) == (11, index)
    await faulty.stop()


@pytest.mark.slow
async def test_repair_of_entry_after_snapshot_prunes_nothing(members: Members) -> None:
    (leader,) = await members.form(1)
    victim = await members.add(keep=2)
    (faulty := Faulty(victim)).start()
    await victim.group.when().online()
    await victim.group.snapshot()
    index = [await victim.group.execute(ONE) for _ in range(10)][-1]
    await faulty.stop()
    faulty.site.flip(index - 3)
    faulty.start()
    assert (await victim.value(), await leader.value(), victim.pruned_index) == (10, 10, 0)
    await faulty.stop()


@pytest.mark.usefixtures("long_repair")
@pytest.mark.slow
async def test_corrupt_entry_that_peers_have_pruned_is_replaced_by_snapshot(
    members: Members,
) -> None:
    leader, other = await members.form(2)
    victim = await members.add()
    (faulty := Faulty(victim)).start()
    await victim.group.when().voter()
    index = await count_and_prune(leader, other)
    await victim.group.when().committed().reaches(await leader.group.execute(ONE))
    await faulty.stop()
    faulty.site.flip(index - 3)
    faulty.start()
    async with asyncio.timeout(20):
        assert (await victim.value(), victim.machine.restores) == (11, 1)
    await other.group.close()
    await leader.group.when().online()
    assert (await victim.group.execute(ONE)).result == 12  # It counts towards the quorum again.
    await faulty.stop()


@pytest.mark.slow
async def test_member_that_installs_snapshot_keeps_last_copy_of_later_entry(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader stops after it has sent the snapshot, and returns with that entry corrupt."""
    (lagging,) = await members.form(1)
    leader, victim = await members.add(), await members.add()
    leader_log, victim_log = Faulty(leader), Faulty(victim)
    for member, log in ((leader, leader_log), (victim, victim_log)):
        log.start()
        await member.group.when().voter()
    await lagging.group.transfer_leadership(leader.node.peer)
    covered = await count_and_prune(leader, lagging)
    await lagging.group.close()
    last = [await leader.group.execute(ONE) for _ in range(5)][-1]
    await asyncio.gather(leader_log.stop(), victim_log.stop())
    victim_log.site.flip(covered - 3)
    deliver = Driver.on_message

    def lose_entries(driver: Driver, bond: Bond, message: Any) -> None:
        body = message.envelope.body if isinstance(message, Raft) else None
        if not (isinstance(body, AppendEntries) and body.entries):
            deliver(driver, bond, message)

    with monkeypatch.context() as patch:
        patch.setattr(Driver, "on_message", lose_entries)
        leader_log.start()
        victim_log.start()
        await until(lambda: victim.pruned_index == covered)
        await leader_log.stop()
    leader_log.site.flip(last - 2)
    leader_log.start()
    lagging.start()
    async with asyncio.timeout(20):
        assert [await member.value() for member in members] == [15, 15, 15]
    await asyncio.gather(leader_log.stop(), victim_log.stop())
