"""A running node notices that its files were deleted or replaced, and saves what it still holds."""

import asyncio
import errno
import os
import shutil
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from unittest.mock import patch

import pytest

from mosaik import GroupTerminated
from mosaik.errors import SnapshotUnavailable, StorageFull, StorageLost, UnexpectedStore
from mosaik.storage import open_storage
from mosaik.storage.engine import Change
from mosaik.storage.framework import file_guard
from mosaik.storage.framework.format.watermark import Watermark
from mosaik.storage.framework.open import StoreLock
from mosaik.storage.framework.store import EngineStore
from tests.replica.snapshots.sole_voter import ONE, VALUE, FlakyStore, corrupt, fail, files, running
from tests.storage.stores import encrypted_stores, require
from tests.storage.support import PEER, entries, identity
from tests.support.members import AnyGroup
from tests.support.probes import counters_of, replica_of, snapshots_of
from tests.waiting import until

slow = pytest.mark.slow
BACKENDS = ["sqlite", pytest.param("lmdb", marks=slow), pytest.param("rocksdb", marks=slow)]


async def codes(group: AnyGroup) -> set[str]:
    return {each.code for each in (await group.inspect()).problems}


async def reported(group: AnyGroup, *any_of: str) -> None:
    for _ in range(300):
        if (await codes(group)).intersection(any_of):
            return
        await asyncio.sleep(0.1)
    pytest.fail(f"{any_of} is not among {await codes(group)}")


async def count_to_15(group: AnyGroup) -> None:
    await group.execute_many([ONE] * 10)
    await group.snapshot()
    await group.execute_many([ONE] * 5)


async def stored_value(directory: Path, backend: str = "sqlite") -> int:
    async with running(directory, storage=backend) as group:
        value: int = await group.query(VALUE)
        return value


def replace(path: Path) -> None:
    other = path.with_name("other")
    other.write_bytes(b"something else")
    other.replace(path)


@slow
@pytest.mark.parametrize("spoil", [Path.unlink, replace])
@pytest.mark.parametrize(
    ("backend", "pattern"),
    [
        *[("sqlite", f"sqlite.db{end}") for end in ("", "-wal", ".lock", ".watermark")],
        *[("sqlite", name) for name in ("key", "lock", "manifest/*", "snapshots/*")],
        *[("lmdb", f"lmdb/{name}.mdb") for name in ("data", "lock")],
        *[("rocksdb", f"rocksdb/{name}") for name in ("*.log", "*.sst", "CURRENT", "MANIFEST-*")],
    ],
)
async def test_lost_file_is_reported_and_written_again(
    tmp_path: Path, backend: str, pattern: str, spoil: Callable[[Path], None]
) -> None:
    require(backend)
    data = tmp_path / "data"
    async with running(data, storage=backend, keep=1) as group:
        await count_to_15(group)
        spoil(max(data.glob(pattern)))
        await group.execute(ONE)
        await reported(group, "files_lost")
        await group.when().online()
        await group.execute(ONE)
        await asyncio.sleep(3)
        assert await codes(group) == {"files_lost"}
        assert list(data.glob(pattern))
        shutil.copytree(data, tmp_path / "as-if-killed")
    assert await stored_value(tmp_path / "as-if-killed", backend) == 17


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("is_noticed", [False, pytest.param(True, marks=slow)])
async def test_state_survives_deleted_data_directory(
    tmp_path: Path, backend: str, is_noticed: bool
) -> None:
    require(backend)
    with encrypted_stores(is_noticed):
        async with running(tmp_path / "data", storage=backend, keep=1) as group:
            await count_to_15(group)
            shutil.rmtree(tmp_path / "data")
            if is_noticed:
                await reported(group, "store_unavailable", "files_lost")
        assert await stored_value(tmp_path / "data", backend) == 15


@pytest.mark.slow
@pytest.mark.parametrize("backend", BACKENDS)
async def test_moved_directory_ends_group_and_stays_complete(tmp_path: Path, backend: str) -> None:
    require(backend)
    async with running(tmp_path / "data", storage=backend, keep=1) as group:
        await count_to_15(group)
        (tmp_path / "data").rename(tmp_path / "moved")
        await reported(group, "ended")
        with pytest.raises(GroupTerminated, match="moved or unmounted"):
            await group.execute(ONE)
    assert not (tmp_path / "data").exists()
    assert await stored_value(tmp_path / "moved", backend) == 15


@slow
@pytest.mark.parametrize(("backend", "name"), [("sqlite", "*-wal"), ("lmdb", "lmdb/data.mdb")])
async def test_file_overwritten_in_place_is_reported(
    tmp_path: Path, backend: str, name: str
) -> None:
    require(backend)
    async with running(tmp_path, storage=backend) as group:
        (path,) = tmp_path.glob(name)
        old = path.read_bytes()
        await count_to_15(group)
        with path.open("r+b") as file:
            file.write(old.ljust(path.stat().st_size, b"\0"))
        await reported(group, "files_lost", "ended")


def test_rescue_leaves_store_alone_that_another_has_locked(tmp_path: Path) -> None:
    with open_storage("sqlite", peer=PEER, data_dir=tmp_path) as store:
        store.log(identity()).append(entries(1))
        store.shared.guard_files()
        for path in list(tmp_path.iterdir()):
            replace(path)
        other = StoreLock(tmp_path / "sqlite.db.lock")
        with pytest.raises(UnexpectedStore, match="has locked"):
            store.shared.check()
        other.release()
    for name in ("sqlite.db", "sqlite.db-wal", "sqlite.db.watermark"):
        assert (tmp_path / name).read_bytes() == b"something else"


@pytest.mark.slow
async def test_requested_snapshot_replaces_corrupt_one_of_same_index(tmp_path: Path) -> None:
    async with running(tmp_path, keep=1) as group:
        await count_to_15(group)
        await group.snapshot()
        corrupt(*files(tmp_path))
        await group.snapshot()
    assert await stored_value(tmp_path) == 15


@slow
async def test_snapshot_that_cannot_be_taken_again_is_critical(tmp_path: Path) -> None:
    store = FlakyStore(tmp_path / "snapshots")
    async with running(tmp_path, store=store, keep=1) as group:
        await count_to_15(group)
        store.before_put = fail(SnapshotUnavailable("read-only"))
        files(tmp_path)[0].write_bytes(b"")
        await reported(group, "snapshot_failed")
        assert "snapshot_missing" in await codes(group)
        store.before_put = lambda: None
    assert await stored_value(tmp_path) == 15


def test_failed_rewrite_of_watermark_keeps_its_marks(tmp_path: Path) -> None:
    with open_storage("sqlite", peer=PEER, data_dir=tmp_path) as store:
        store.log(identity()).append(entries(1))
    path = tmp_path / "sqlite.db.watermark"
    before = path.read_bytes()
    watermark = Watermark.open(path)
    assert watermark is not None
    failure = patch.object(Watermark, "flush", side_effect=OSError("no space"))
    with closing(watermark), failure, pytest.raises(OSError, match="no space"):
        watermark.rewrite()
    assert path.read_bytes() == before


def test_rescue_leaves_file_with_similar_name_in_place(tmp_path: Path) -> None:
    (tmp_path / "app.db").write_text("the application's")
    with open_storage(f"sqlite://{tmp_path}/app", peer=PEER) as store:
        store.shared.guard_files()
        (tmp_path / "app").unlink()
    assert (tmp_path / "app").exists()
    assert (tmp_path / "app.db").exists()


@pytest.mark.parametrize("backend", BACKENDS)
def test_store_that_is_swapped_for_its_copy_leaves_both_intact(
    tmp_path: Path, backend: str
) -> None:
    require(backend)
    with open_storage(backend, peer=PEER, data_dir=tmp_path / "data") as store:
        store.log(identity()).append(entries(1))
        store.shared.guard_files()
        (tmp_path / "data").rename(tmp_path / "moved")
        shutil.copytree(tmp_path / "moved", tmp_path / "data")
        with pytest.raises(UnexpectedStore, match="moved or unmounted"):
            store.shared.check()
    for name in ("moved", "data"):
        with open_storage(backend, peer=PEER, data_dir=tmp_path / name) as store:
            assert store.log(identity()).last_id.index == 1


def test_rescue_installs_copy_although_the_driver_fails_to_close(tmp_path: Path) -> None:
    with open_storage("sqlite", peer=PEER, data_dir=tmp_path) as store:
        store.log(identity()).append(entries(1))
        store.shared.guard_files()
        (tmp_path / "sqlite.db").unlink()
        engine = store.shared.catalog.engine
        resources = vars(engine)["_database"]._resources
        resources.callback(fail(RuntimeError("a step of closing")))
    with open_storage("sqlite", peer=PEER, data_dir=tmp_path) as store:
        assert store.log(identity()).last_id.index == 1


@slow
@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize(("code", "is_busy"), [(errno.ENOSPC, True), (errno.EMFILE, False)])
async def test_rescue_outlasts_transient_error_and_acknowledges_nothing_meanwhile(
    tmp_path: Path, backend: str, code: int, is_busy: bool
) -> None:
    require(backend)
    data = tmp_path / "data"
    error = OSError(code, os.strerror(code))
    async with running(data, storage=backend, keep=1) as group:
        await count_to_15(group)
        with patch.object(file_guard, "all_segments", side_effect=error) as copying:
            shutil.rmtree(data)
            if is_busy:  # A large write looks for free space, and so notices before the check does.
                store = replica_of(group).store
                assert isinstance(store, EngineStore)
                large = Change(log=bytes(32), segments=[(1, bytes(2 << 20))])
                with store.exclusive() as engine, pytest.raises(StorageFull):
                    store.access.transact(engine, [large])
            await until(lambda: copying.call_count > 1, 30)
            await reported(group, "files_lost")
            command = asyncio.ensure_future(group.execute(ONE, idempotency_key="once"))
            await asyncio.sleep(1)
            assert not command.done() or command.exception()
        await asyncio.gather(command, return_exceptions=True)
        await until(lambda: counters_of(group).store_failures > 0, 30)
        await group.when().online()
        await group.execute(ONE, idempotency_key="once")
    assert not list(data.rglob("*.rescued"))
    assert await stored_value(data, backend) == 16


@slow
async def test_snapshots_that_a_removed_member_deletes_are_not_checked(tmp_path: Path) -> None:
    store = FlakyStore(tmp_path / "snapshots")
    async with running(tmp_path, store=store) as group:
        await count_to_15(group)
        with patch.object(snapshots_of(group), "find_lost", return_value=[]) as find_lost:

            async def delete_slowly(_: str) -> None:
                find_lost.reset_mock()
                await asyncio.sleep(3)

            with patch.object(store, "delete", delete_slowly):
                await replica_of(group).delete()
        find_lost.assert_not_called()


@slow
def test_rocksdb_lists_lost_directory_without_a_file_descriptor(tmp_path: Path) -> None:
    require("rocksdb")
    with open_storage("rocksdb", peer=PEER, data_dir=tmp_path) as store:
        store.shared.guard_files()
        shutil.rmtree(tmp_path / "rocksdb")
        error = OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        with patch.object(Path, "read_bytes", side_effect=error), suppress(StorageLost):
            store.shared.check()
        assert store.shared.lost_files


@pytest.mark.slow
async def test_rocksdb_store_older_than_its_files_is_reported_until_they_are_removed(
    tmp_path: Path,
) -> None:
    require("rocksdb")
    data = tmp_path / "data"
    async with running(data, storage="rocksdb") as group:
        await group.execute(ONE)
        early = shutil.copytree(data, tmp_path / "early")
        await group.execute(ONE)
    shutil.copytree(early, data, dirs_exist_ok=True)
    async with running(data, storage="rocksdb") as group:
        assert await group.query(VALUE) == 1
        assert await codes(group) == {"store_outdated"}
    async with running(data, storage="rocksdb") as group:
        [problem] = (await group.inspect()).problems
        [kept] = data.glob("rocksdb/set-aside*")
        assert str(kept) in problem.message
        shutil.rmtree(kept)
        await asyncio.sleep(3)
        assert not await codes(group)
