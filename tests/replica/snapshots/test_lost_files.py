"""A member whose snapshots or entries are corrupt recovers from its peers, although logs are pruned."""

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
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.replica.log.sites import join_on_disk, stop_with_stores
from tests.replica.snapshots.sole_voter import ONE, VALUE, corrupt, files
from tests.replica.snapshots.transfers import (
    Tap,
    add_heavy,
    count_and_prune,
    form_heavy,
    pruned_up_to,
    value_of,
)
from tests.support.members import Member, Members
from tests.support.probes import driver_of
from tests.waiting import until


@pytest.mark.slow
@pytest.mark.parametrize("spoil", [corrupt, pytest.param(Path.unlink, marks=pytest.mark.slow)])
async def test_lost_snapshot_is_replaced_from_peer(members: Members, spoil: Any) -> None:
    """The second time, the replacement has the same name as the lost file."""
    leader, other, victim = await form_heavy(members, 3)
    await count_and_prune(leader, other, victim)
    for count in (11, 12):
        await leader.group.execute(ONE)
        await victim.stop()
        (file,) = files(victim.directory)
        spoil(file)
        victim.join()
        assert (await value_of(victim), victim.machine.restores) == (count, 1)
        await until(lambda: len(files(victim.directory)) == 1)


@pytest.mark.slow
@pytest.mark.parametrize("enabled", [True, False])
async def test_peer_takes_snapshot_for_member_that_lost_its_own(
    members: Members, enabled: bool
) -> None:
    """A peer whose policy is disabled takes one too, but keeps its whole log."""
    *peers, victim = await form_heavy(members, 3, enabled=enabled)
    await count_and_prune(victim)
    await victim.stop()
    files(victim.directory)[0].unlink()
    victim.join()
    assert await value_of(victim) == 10
    if not enabled:
        assert [driver_of(peer.group)._source._pruning_index for peer in peers] == [0, 0]


@pytest.mark.slow
async def test_leader_without_snapshot_resigns_and_answers_no_query(members: Members) -> None:
    leader, other, victim = await form_heavy(members, 3)
    await count_and_prune(leader, other, victim)
    await victim.stop()
    files(victim.directory)[0].unlink()
    victim.join()
    tap = Tap(victim)
    tap.drop = lambda message: isinstance(message, SnapshotAvailable)
    await until(lambda: tap.received and victim.group.leader is not None)
    await leader.group.transfer_leadership(victim.peer)
    await until(lambda: leader.group.leader not in (None, victim.peer))
    query = asyncio.ensure_future(victim.group.query(VALUE))
    assert (await leader.group.execute(ONE)).result == 11
    assert not query.done()
    query.cancel()
    tap.drop = lambda _: False
    assert await value_of(victim) == 11


@pytest.mark.slow
async def test_search_gives_up_names_file_and_deletes_nothing(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transfer, "SEARCH_TIMEOUT", 0.1)
    leader, victim = await form_heavy(members, 2)
    await count_and_prune(leader, victim)
    await victim.stop()
    (file,) = files(victim.directory)
    corrupt(file)
    Tap(leader).drop = lambda _: True
    with pytest.raises(GroupTerminated, match=rf"{file.name}.*restore a backup") as ended:
        await victim.start()
    assert isinstance(ended.value.__cause__, InvalidSnapshot)
    assert files(victim.directory) == [file]


@pytest.mark.slow
async def test_search_gives_up_if_peers_have_only_a_newer_layout(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    (leader,) = await form_heavy(members, 1)
    at_leader = Tap(leader)
    with monkeypatch.context() as patch:
        patch.setattr(contents, "LAYOUT", contents.LAYOUT + 1)
        await count_and_prune(leader)
    new = await add_heavy(members)
    with pytest.raises(GroupTerminated, match="upgrade mosaik"):
        await new.start()
    assert len(at_leader.messages(SnapshotRequest)) <= 4


class RefusesReads(FileSnapshotStore):
    """Like MinIO with a corrupt object, it lists some files but fails every read of them."""

    def __init__(self, member: Member) -> None:
        super().__init__(member.directory / "snapshots")
        self.refuses: Callable[[str], bool] = lambda _: False
        member.settings["snapshots"] = {"keep": 1, "store": self}

    async def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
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
    leader, other, victim = await form_heavy(members, 3)
    index = await count_and_prune(leader, other, victim)
    await victim.stop()
    (file,) = files(victim.directory)
    RefusesReads(victim).refuses = lambda name: name == file.name
    victim.join()
    assert await value_of(victim) == 10
    assert f"the snapshot at index {index} is unusable: 503" in caplog.text


@pytest.mark.slow
async def test_running_member_replaces_unreadable_snapshot_only_once(members: Members) -> None:
    member = await add_heavy(members)
    store = RefusesReads(member)
    await member.start()
    await count_and_prune(member)
    (file,) = files(member.directory)
    store.refuses = lambda _: True
    await until(lambda: len(files(member.directory)) == 2)
    await asyncio.sleep(10)  # Five more checks, on the virtual clock.
    assert len(files(member.directory)) == 2
    await member.stop()
    store.refuses = lambda name: name == file.name
    member.join()
    assert await value_of(member) == 10


@pytest.fixture
def long_repair(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a repair that waits for its timeout fail the test."""
    monkeypatch.setattr(repair_fetch, "PEER_WAIT", repair_fetch.MAX_WAIT)


@pytest.mark.usefixtures("long_repair")
async def test_corrupt_entry_that_own_snapshot_covers_is_pruned(members: Members) -> None:
    """The only member has no peer to ask."""
    member = await add_heavy(members, keep=SnapshotPolicy().keep)
    join_on_disk(member)
    await member.group.when().online()
    index = [await member.group.execute(ONE) for _ in range(10)][-1]
    await member.group.snapshot()
    await member.group.execute(ONE)
    assert pruned_up_to(member) == 0
    await stop_with_stores(member)
    member.storage.flip(index - 3)
    join_on_disk(member)
    async with asyncio.timeout(20):
        assert (await value_of(member), pruned_up_to(member)) == (11, index)
    await stop_with_stores(member)


@pytest.mark.slow
async def test_repair_of_entry_after_snapshot_prunes_nothing(members: Members) -> None:
    (leader,) = await form_heavy(members, 1)
    victim = await add_heavy(members, keep=2)
    join_on_disk(victim)
    await victim.group.when().online()
    await victim.group.snapshot()
    index = [await victim.group.execute(ONE) for _ in range(10)][-1]
    await stop_with_stores(victim)
    victim.storage.flip(index - 3)
    join_on_disk(victim)
    assert (await value_of(victim), await value_of(leader), pruned_up_to(victim)) == (10, 10, 0)
    await stop_with_stores(victim)


@pytest.mark.usefixtures("long_repair")
@pytest.mark.slow
async def test_corrupt_entry_that_peers_have_pruned_is_replaced_by_snapshot(
    members: Members,
) -> None:
    leader, other = await form_heavy(members, 2)
    victim = await add_heavy(members)
    join_on_disk(victim)
    await victim.group.when().voter()
    index = await count_and_prune(leader, other)
    await victim.group.when().committed().reaches(await leader.group.execute(ONE))
    await stop_with_stores(victim)
    victim.storage.flip(index - 3)
    join_on_disk(victim)
    async with asyncio.timeout(20):
        assert (await value_of(victim), victim.machine.restores) == (11, 1)
    await other.stop()
    await leader.group.when().online()
    assert (await victim.group.execute(ONE)).result == 12  # It counts towards the quorum again.
    await stop_with_stores(victim)


@pytest.mark.slow
async def test_member_that_installs_snapshot_keeps_last_copy_of_later_entry(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader stops after it has sent the snapshot, and returns with that entry corrupt."""
    (lagging,) = await form_heavy(members, 1)
    leader, victim = await add_heavy(members), await add_heavy(members)
    for member in (leader, victim):
        join_on_disk(member)
        await member.group.when().voter()
    await lagging.group.transfer_leadership(leader.peer)
    covered = await count_and_prune(leader, lagging)
    await lagging.stop()
    last = [await leader.group.execute(ONE) for _ in range(5)][-1]
    await stop_with_stores(leader, victim)
    victim.storage.flip(covered - 3)
    deliver = Driver.on_message

    def lose_entries(driver: Driver, bond: Bond, message: Any) -> None:
        body = message.envelope.body if isinstance(message, Raft) else None
        if not (isinstance(body, AppendEntries) and body.entries):
            deliver(driver, bond, message)

    with monkeypatch.context() as patch:
        patch.setattr(Driver, "on_message", lose_entries)
        join_on_disk(leader)
        join_on_disk(victim)
        await until(lambda: pruned_up_to(victim) == covered)
        await stop_with_stores(leader)
    leader.storage.flip(last - 2)
    join_on_disk(leader)
    lagging.join()
    async with asyncio.timeout(20):
        assert [await value_of(member) for member in members] == [15, 15, 15]
    await stop_with_stores(leader, victim)
