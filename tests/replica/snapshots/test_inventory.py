"""The inventory deletes no file that may be needed, and bounds what slow members retain."""

from collections.abc import AsyncGenerator

from mosaik import SnapshotPolicy
from mosaik.primitives.hard_state import LogId, SnapshotMetadata, SnapshotRef
from mosaik.replica.snapshots.inventory import MIN_HELD_BYTES, Inventory, index_of
from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.storage.snapshots.memory import MemorySnapshotStore


def make_inventory() -> Inventory:
    async def checksum_at(index: int) -> int:
        return index

    archive = SnapshotArchive(MemorySnapshotStore(), group=bytes(32), peer=bytes(32))
    return Inventory(archive, SnapshotPolicy(keep=1), checksum_at, lambda: None)


async def write(
    inventory: Inventory, index: int, checksum: int = 0, cluster: bytes = b"cluster"
) -> SnapshotRef:
    async def chunks() -> AsyncGenerator[bytes]:
        yield b"state"

    last = LogId(1, index, checksum or index)
    return await inventory.archive.write(last, SnapshotMetadata(cluster), chunks())


async def after_cleanup(inventory: Inventory, retain_index: int = 0) -> list[int]:
    inventory.has_garbage = True
    await inventory.delete_unused(retain_index)
    return [index_of(each) for each in await inventory.archive.list()]


async def test_file_is_kept_from_its_write_until_log_records_newer_one() -> None:
    inventory = make_inventory()
    inventory.update(await write(inventory, 10), 10)
    async with inventory.writing():
        new = await write(inventory, 20)
        assert await after_cleanup(inventory) == [10, 20]
        inventory.add_pending(new)
    assert await after_cleanup(inventory) == [10, 20]
    inventory.update(new, 10)
    assert await after_cleanup(inventory, retain_index=11) == [10, 20]
    assert await after_cleanup(inventory) == [20]
    inventory.discard(new)
    assert await after_cleanup(inventory) == [20]


async def test_files_are_deleted_when_log_is_erased() -> None:
    inventory = make_inventory()
    inventory.update(await write(inventory, 10), 10)
    inventory.update(None, 0)
    assert await after_cleanup(inventory) == []


async def test_file_that_another_cluster_writes_after_the_scan_is_kept() -> None:
    """A backup of this node may have been restored elsewhere, with the same bucket."""
    inventory = make_inventory()
    inventory.update(await write(inventory, 10), 10)
    await inventory.scan(b"cluster")
    await write(inventory, 20, cluster=b"other")
    assert await after_cleanup(inventory) == [10, 20]


async def test_scan_accepts_only_snapshots_that_log_continues() -> None:
    inventory = make_inventory()
    inventory.update(await write(inventory, 30), 10)
    for index, checksum in ((9, 9), (10, 10), (20, 999), (31, 31)):
        await write(inventory, index, checksum)
    await inventory.scan(b"cluster")
    assert [index_of(each) for each in inventory.valid] == [10, 30]


async def test_slow_member_holds_back_pruning_only_within_limit() -> None:
    inventory = make_inventory()
    for index in (10, 20, 30):
        inventory.mark(index, index)
    assert inventory.prunable(30, 0, 30, 0) == 30
    assert inventory.prunable(30, 6, MIN_HELD_BYTES, 0) == 5
    assert inventory.prunable(30, 6, MIN_HELD_BYTES + 25, 0) == 20
    assert inventory.prunable(30, 6, MIN_HELD_BYTES + 25, MIN_HELD_BYTES) == 5
