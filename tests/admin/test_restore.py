"""A restore reads a backup, writes it and reads it back. It publishes nothing that it has not verified."""

import asyncio
import errno
import os
import tempfile
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock, create_autospec

import pytest
from msgspec.structs import replace

from mosaik import EncryptionKey
from mosaik._util.loops import may_block
from mosaik.admin.fetch import Selection, _are_from_memory, fetch_backups
from mosaik.admin.inspect import inspect_store
from mosaik.admin.restore import restore_store
from mosaik.admin.restore_plan import plan_restore
from mosaik.admin.snapshots import run_blocking
from mosaik.errors import CorruptEntry, InvalidSnapshot, StorageFull
from mosaik.primitives.encryption import BLOCK_SIZE, Keys, using_keys
from mosaik.primitives.hard_state import HardState, SnapshotMetadata
from mosaik.storage.backup.bucket.bucket import open_bucket
from mosaik.storage.backup.bucket.run_format import RunHeader
from mosaik.storage.backup.checked import check_backup
from mosaik.storage.backup.file import write_backup
from mosaik.storage.backup.format import BackupEncoder, BackupHeader, LogHeader, encrypt_backup
from mosaik.storage.contract import LogIdentity
from mosaik.storage.snapshots.file import FileSnapshotStore
from mosaik.storage.snapshots.format import Decoder, Encoder, Header
from tests.storage.backup.bucket.logs import CLUSTER, PEER, Log, put_backup

KEYS = (EncryptionKey(bytes(32)),)
STATE = Random(0).randbytes(2000)


async def make_backup(
    path: Path, log: Log, state: bytes = STATE, keys: Keys = (), groups: int = 1
) -> Path:
    """Write a backup in which each group has a snapshot of entry 5, and the entries up to 10."""

    async def frames() -> AsyncGenerator[bytes]:
        encoder = BackupEncoder()
        yield encoder.start(BackupHeader(0, "", "", PEER, hot=True))
        for number in range(groups):
            identity = LogIdentity(group=bytes([number + 1]) * 32, peer=PEER, key=bytes(32))
            metadata = SnapshotMetadata(CLUSTER, 5000, bootstrapped=1)
            snapshot = Encoder(Header(identity.group, log.id_at(5), metadata))
            snapshot.add(state + identity.group)
            stored = snapshot.start() + snapshot.finish()
            hard_state = HardState(term=1, store=bytes(16), cluster_id=CLUSTER, bootstrapped=1)
            header = LogHeader(identity, hard_state, log.id_at(5), log.id_at(10))
            yield encoder._log_frame(replace(header, snapshot=snapshot.ref("snapshot")))
            yield b"".join(encoder._snapshot_frames(stored))
            yield encoder._entries_frame(log.entries[5:10])
        yield encoder.finish()

    await write_backup(path, encrypt_backup(keys, frames()))
    return path


async def make_bucket(directory: Path, keys: Keys = ()) -> str:
    """Ship the backup of `make_backup` and a run up to entry 20, and return the URL."""
    (directory / "bucket").mkdir()
    bucket, log = open_bucket(url := (directory / "bucket").as_uri(), keys), Log()
    await put_backup(bucket, await make_backup(directory / "base", log))
    await bucket.put_run(RunHeader(bytes([1]) * 32, CLUSTER), log.entries[10:20])
    return url


def restore(source: str | Path, node: Path, between: Callable[[], object] = lambda: None) -> None:
    """Restore as a new cluster, and call ``between`` after the backup was checked."""
    with plan_restore([source], new_cluster=True) as plan:
        between()
        restore_store(plan.contents, "sqlite", data_dir=node, new_clusters=plan.new_clusters)


def refuses_change(source: str | Path, node: Path, change: Callable[[], object]) -> None:
    with pytest.raises((CorruptEntry, InvalidSnapshot)):
        restore(source, node, change)
    (log,) = inspect_store(f"sqlite://{(node / 'sqlite.db').as_posix()}").logs
    assert log.quarantined


def flip(path: Path, at: int) -> None:
    data = bytearray(path.read_bytes())
    data[at] ^= 1
    path.write_bytes(data)


@pytest.fixture
def scratch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory for temporary files."""
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    return tmp_path / "tmp"


@pytest.mark.slow_variants
@pytest.mark.parametrize("at", [-100, 1500], ids=["entry", "snapshot"])
@pytest.mark.parametrize("keys", [(), KEYS], ids=["plain", "encrypted"])
async def test_restore_refuses_file_that_is_damaged_after_its_check(
    tmp_path: Path, keys: Keys, at: int
) -> None:
    file = await make_backup(tmp_path / "backup", Log(), keys=keys)
    with using_keys(keys):
        refuses_change(file, tmp_path / "node", lambda: flip(file, at))


@pytest.mark.slow_variants
@pytest.mark.parametrize("suffix", ["run", "base"])
async def test_restore_refuses_downloaded_object_that_is_cut_after_its_check(
    tmp_path: Path, scratch: Path, suffix: str
) -> None:
    def cut() -> None:
        (copy,) = scratch.rglob(f"*.{suffix}")
        os.truncate(copy, copy.stat().st_size // 2)

    refuses_change(await make_bucket(tmp_path), tmp_path / "node", cut)


async def test_reader_refuses_other_entries_in_place_of_the_checked_ones(tmp_path: Path) -> None:
    (log,) = check_backup(file := await make_backup(tmp_path / "backup", Log())).readers
    (await make_backup(tmp_path / "other", Log(fork=8))).replace(file)
    with pytest.raises(CorruptEntry, match="has changed since it was checked"):
        list(log.read_entries())


async def test_restore_refuses_other_snapshot_in_place_of_the_checked_one(tmp_path: Path) -> None:
    file = await make_backup(tmp_path / "backup", Log())
    other = await make_backup(tmp_path / "other", Log(), STATE[::-1])
    refuses_change(file, tmp_path / "node", lambda: other.replace(file))


async def test_restore_keeps_only_the_encrypted_objects_in_temporary_files(
    tmp_path: Path, scratch: Path
) -> None:
    url, seen = await make_bucket(tmp_path, KEYS), set[bytes]()

    @contextmanager
    def look_after_each_phase(*_: object) -> Generator[Callable[[int], None]]:
        yield Mock()
        seen.update(each.read_bytes() for each in scratch.rglob("*") if each.is_file())

    with using_keys(KEYS), plan_restore([url], progress=look_after_each_phase) as plan:
        node = tmp_path / "node"
        restore_store(plan.contents, "sqlite", data_dir=node, progress=look_after_each_phase)
    assert seen == {each.read_bytes() for each in (tmp_path / "bucket").iterdir()}
    assert not any(STATE[:32] in each for each in seen)


async def test_restore_decompresses_the_snapshot_only_to_check_it_and_to_read_it_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = await make_bucket(tmp_path)
    read_block = create_autospec(Decoder._read_block, side_effect=Decoder._read_block)
    monkeypatch.setattr(Decoder, "_read_block", read_block)
    restore(url, tmp_path / "node")
    assert read_block.call_count == 2


@pytest.mark.parametrize("keys", [(), KEYS], ids=["plain", "encrypted"])
async def test_reader_of_one_group_does_not_read_the_groups_before_it(
    tmp_path: Path, keys: Keys
) -> None:
    state = Random(0).randbytes(BLOCK_SIZE + 1000)
    file = await make_backup(tmp_path / "backup", Log(), state, keys, groups=3)
    with using_keys(keys):
        _, *later = check_backup(file).readers
    with file.open("r+b") as damaged:
        damaged.seek(100)
        damaged.write(b"\xff" * 1000)
    for log in later:
        assert [*log.read_chunks()] == [state + log.group]
        assert [entry for run in log.read_entries() for entry in run] == Log().entries[5:10]


async def test_restore_names_tmpdir_if_the_download_does_not_fit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = await make_bucket(tmp_path)
    full = Mock(side_effect=OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)))
    monkeypatch.setattr("mosaik.admin.fetch.open_movable", full)
    with pytest.raises(StorageFull, match="Set TMPDIR"):
        restore(url, tmp_path / "node")


async def test_offline_tool_may_block_its_own_loop_but_not_the_callers() -> None:
    async def look() -> tuple[object, bool]:
        return asyncio.get_running_loop(), may_block.get()

    loop, may_tool_block = run_blocking(look)
    assert may_tool_block
    assert loop is not asyncio.get_running_loop()
    assert not may_block.get()


async def test_fetch_starts_at_a_lasting_base_if_it_keeps_losing_the_interim_one(
    tmp_path: Path, scratch: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "bucket").mkdir()
    bucket, log = open_bucket(url := (tmp_path / "bucket").as_uri()), Log()
    await log.put_base(bucket, 5, 10)
    await log.put_run(bucket, 10, 100)
    interim, get = [await log.put_base(bucket, 20, 20)], FileSnapshotStore.get

    async def replace_first(store: Any, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
        if name == interim[-1].name:
            await bucket.delete(interim[-1:])
            index = interim[-1].last + 1
            interim.append(await log.put_base(bucket, index, index))
        async for block in get(store, name, offset):
            yield block

    monkeypatch.setattr(FileSnapshotStore, "get", replace_first)
    (fetched,) = fetch_backups(url, scratch, Selection())
    (header,) = fetched.contents.logs
    assert (len(interim), header.last_pruned.index, header.last_id.index) == (3, 5, 100)


async def test_group_counts_as_kept_in_memory_although_its_interim_base_has_vanished(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.admin.fetch.is_memory_url", Mock(return_value=True))
    bucket, log = open_bucket(tmp_path.as_uri()), Log()
    lasting, interim = await log.put_base(bucket, 5, 10), await log.put_base(bucket, 20, 20)
    await bucket.delete([interim])
    assert await _are_from_memory(bucket, [lasting, interim])
    assert not await _are_from_memory(bucket, [interim])
