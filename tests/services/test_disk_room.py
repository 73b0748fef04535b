"""The log leaves room for snapshots, and a store gives its free pages back."""

import asyncio
import os
from collections.abc import AsyncIterable
from pathlib import Path
from typing import Any, Final

import pytest

from mosaik import GroupKey
from mosaik._system.disk_space import Volume
from mosaik.errors import StorageFull
from mosaik.machines import Map
from mosaik.replica.service import LogHold, Service
from mosaik.replica.snapshots.inventory import Inventory
from mosaik.replica.snapshots.manager import SnapshotManager
from mosaik.services import disk_room
from mosaik.services.disk_room import DiskRoom
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.storage.stores import require
from tests.support.fakes import fast
from tests.support.members import AnyGroup, Member, Members
from tests.support.probes import port_of, replica_of, snapshots_of
from tests.waiting import until

MIB: Final = 1 << 20
#: The bytes of a state and of a command. Only `write` takes snapshots, one for each command.
VALUE: Final = MIB // 4
POLICY: Final[dict[str, Any]] = {"size": 2 * VALUE}


class Quota:
    """Makes a member's directory a volume of ``size`` bytes, for measurements and for snapshots."""

    def __init__(
        self, member: Member, monkeypatch: pytest.MonkeyPatch, size: int = 1 << 40
    ) -> None:
        self._directory = member.directory
        self.size = size
        real_put = FileSnapshotStore.put

        async def put(store: FileSnapshotStore, name: str, blocks: AsyncIterable[bytes]) -> None:
            if self._measure(store.directory).available < VALUE:
                raise StorageFull("no space for the snapshot")
            await real_put(store, name, blocks)

        monkeypatch.setattr(FileSnapshotStore, "put", put)
        monkeypatch.setattr(disk_room, "measure_volume", self._measure)
        monkeypatch.setattr(disk_room, "_OVERHEAD", MIB)

    def used(self) -> int:
        while True:
            try:
                return sum(each.stat().st_size for each in self._directory.rglob("*"))
            except FileNotFoundError:
                continue

    def _measure(self, directory: Path) -> Volume:
        if not directory.is_relative_to(self._directory):
            return Volume(2, 1 << 40, 1 << 40)
        return Volume(1, self.size, max(0, self.size - self.used()))


def new_map() -> Map[str, bytes]:
    return Map(str, bytes)


def inventory(group: AnyGroup) -> Inventory:
    return snapshots_of(group).require_inventory()


def hold_of(group: AnyGroup) -> LogHold:
    hold = inventory(group).hold
    assert hold is not None
    return hold


@pytest.fixture(autouse=True)
def outage(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give each group the hold of a backup that ships nothing."""

    def log_hold(_: DiskRoom) -> LogHold:
        return LogHold(1 << 30)

    monkeypatch.setattr(DiskRoom, "log_hold", log_hold)


async def write(group: AnyGroup, count: int = 1) -> None:
    for _ in range(count):
        await group.execute(Map.Insert("key", os.urandom(VALUE)))
        await group.snapshot()


@pytest.mark.slow
async def test_holds_of_two_groups_last_only_while_snapshots_have_room(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("lmdb")
    (member,) = await members.form(1, machine=new_map, snapshots=POLICY, storage="lmdb")
    quota = Quota(member, monkeypatch, 12 * MIB)
    await members.start(
        host=member.host, key=GroupKey.generate(), consensus=fast(bootstrap_expect=1)
    )
    for number in range(24):
        for group in members.groups:
            await write(group)
            assert quota.used() < 8 * MIB, "the holds leave no room"
            assert number > 4 or not inventory(group).pruned_index, "the hold has ended early"


async def test_working_backup_keeps_its_last_entries_although_nothing_is_spare(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    (member,) = await members.form(1, machine=new_map, snapshots=POLICY | {"keep": 1})
    quota = Quota(member, monkeypatch)
    await write(member.group)
    quota.size = quota.used() + MIB
    shipped = hold_of(member.group).after = member.group.applied
    await write(member.group)
    assert inventory(member.group).pruned_index == shipped


@pytest.mark.slow
async def test_pin_of_a_hung_upload_ends_once_nothing_is_spare(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    (member,) = await members.form(1, machine=new_map, snapshots=POLICY)
    quota, group = Quota(member, monkeypatch), member.group
    with inventory(group).pin_newest(group.applied):
        await write(group, 2)
        quota.size = quota.used() + 2 * MIB
        await write(group)
        assert inventory(group).pruned_index


@pytest.mark.slow
@pytest.mark.parametrize("has_room", [True, False])
async def test_log_is_kept_for_a_recovering_member_only_while_the_volume_has_room(
    members: Members, monkeypatch: pytest.MonkeyPatch, has_room: bool
) -> None:
    monkeypatch.setattr(DiskRoom, "log_hold", Service.log_hold)  # There is no backup.
    monkeypatch.setattr(SnapshotManager, "_retain_index", 1)
    (member,) = await members.form(1, machine=new_map, snapshots=POLICY)
    quota = Quota(member, monkeypatch)
    await write(member.group, 2)
    if not has_room:
        quota.size = quota.used() + 2 * MIB
    await write(member.group)
    assert (inventory(member.group).pruned_index == 0) == has_room


async def fill(member: Member, quota: Quota, left: int) -> None:
    """End the hold, which leaves free pages, and shrink the volume until ``left`` bytes are free."""
    hold_of(member.group).after = 1 << 60
    port_of(member.group).wake()
    await until(lambda: inventory(member.group).pruned_index)
    opened = replica_of(member.group).opened
    assert opened is not None
    await opened.check()
    quota.size = quota.used() + left


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["sqlite", "lmdb"])
async def test_store_gives_free_pages_back_only_once_nothing_is_spare(
    members: Members, monkeypatch: pytest.MonkeyPatch, backend: str
) -> None:
    require(backend)
    (member,) = await members.form(1, machine=new_map, snapshots=POLICY, storage=backend)
    quota = Quota(member, monkeypatch)
    await write(member.group, 16)
    await fill(member, quota, 16 * MIB)
    await write(member.group)
    assert quota.used() > 4 * MIB
    await fill(member, quota, MIB)
    await write(member.group)
    assert quota.used() < 2 * MIB


@pytest.mark.slow_variants
@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb"])
async def test_snapshot_without_space_ends_the_hold_and_shrinks_the_store(
    members: Members, monkeypatch: pytest.MonkeyPatch, backend: str
) -> None:
    require(backend)
    (member,) = await members.form(1, machine=new_map, snapshots=POLICY, storage=backend)
    quota = Quota(member, monkeypatch)
    await write(member.group, 16)
    await asyncio.sleep(2)  # The store checks its files.
    quota.size = 3 * MIB
    with pytest.raises(StorageFull):
        await write(member.group)
    await member.group.snapshot()
    value = await member.group.query(Map.Get("key"))
    assert await (await member.restart()).query(Map.Get("key")) == value


@pytest.mark.slow
async def test_download_without_space_shrinks_the_store(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, other, behind = await members.form(3, machine=new_map, snapshots=POLICY)
    quota = Quota(behind, monkeypatch)
    await write(leader.group, 16)
    await behind.group.when().committed().reaches(leader.group.applied)
    await behind.group.snapshot()
    await behind.stop()
    for each in (leader, other):
        hold_of(each.group).after = 1 << 60
    await write(leader.group, 4)
    quota.size = 3 * MIB
    behind.join()
    await asyncio.sleep(10)
    assert behind.group.applied == leader.group.applied
