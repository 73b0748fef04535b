"""Copies, which keep the replica id, and backups, which are restored as a new replica."""

import errno
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik.admin.copy import (
    activate_logs,
    begin_log,
    copy_log,
    prepare_target,
    read_entries,
    require_equal,
)
from mosaik.admin.restore import restore_log
from mosaik.admin.snapshots import SnapshotFiles
from mosaik.errors import (
    ConfigError,
    CorruptEntry,
    StorageError,
    StorageMismatch,
    StorageUnavailable,
)
from mosaik.primitives.hard_state import LOG_FORMAT, HardState, LogId, SnapshotRef, WriteBatch
from mosaik.primitives.membership import Replica, configuration_codec
from mosaik.primitives.position import Cursor
from mosaik.storage import GroupLog, Store, open_storage
from mosaik.storage.backup.checked import LogReader, check_backup
from mosaik.storage.backup.file import backup_path, write_backup
from mosaik.storage.backup.format import (
    LogHeader,
    read_header,
    stream_backup,
    truncate_header,
)
from tests.admin.logs import CLUSTER_ID, HEADER, IDENTITY, ME, OTHERS, bootstrapped, run_inline
from tests.storage.support import OTHER, PEER, entries, identity

NO_FILES = SnapshotFiles("memory")


def stream(
    *logs: tuple[LogHeader, GroupLog[Any]],
    call: Callable[[Callable[[], Any]], Awaitable[Any]] = run_inline,
) -> AsyncIterator[bytes]:
    return stream_backup(HEADER, logs, call, NO_FILES.open)


@pytest.fixture
def source() -> Iterator[Store]:
    with closing(open_storage("memory", peer=PEER)) as store:
        yield store


@pytest.fixture
def destination() -> Iterator[Store]:
    with closing(open_storage("memory", peer=PEER)) as store:
        yield store


# -- copies -----------------------------------------------------------------------------------------


def test_copy_keeps_replica_id_and_is_quarantined_until_activated(
    source: Store, durable_backend: str, tmp_path: Path
) -> None:
    log = bootstrapped(source)
    log.prune_prefix(2)
    log.write(WriteBatch(snapshot=SnapshotRef(log.last_pruned, "snapshot", 4, b"d" * 32)))
    for attempt in ("there", "reopened"):
        destination = open_storage(durable_backend, peer=PEER, data_dir=tmp_path)
        if attempt == "there":
            prepare_target(destination, [IDENTITY])
            done: list[int] = []
            header = copy_log(source, destination, IDENTITY, done.append)
            assert sum(done) == 998
            require_equal(source, destination, IDENTITY)
            assert destination.log(IDENTITY).hard_state.quarantine, (
                "a copy is compared before it is activated"
            )
            activate_logs(destination, [header])
        require_equal(source, destination, IDENTITY)
        copy = destination.log(IDENTITY)
        assert copy.hard_state == log.hard_state
        assert copy.snapshot == log.snapshot
        assert copy.term_starts == ((3, 2),)
        with pytest.raises(StorageMismatch, match="already has logs"):
            prepare_target(destination, [IDENTITY])
        destination.close()


def test_interrupted_copy_stays_quarantined(source: Store, destination: Store) -> None:
    header = read_header(IDENTITY, bootstrapped(source))
    log = begin_log(destination, header)
    run = next(read_entries(source.log(IDENTITY), header))
    log.append(run[:10])
    assert log.hard_state == HardState(store=ME.store, incarnation=ME.incarnation, quarantine=True)
    with pytest.raises(StorageError, match="differs from its source"):
        require_equal(source, destination, IDENTITY)


@pytest.mark.parametrize("difference", ["entry", "hard state", "length", "parts"])
def test_require_equal_detects_difference(
    source: Store, destination: Store, difference: str
) -> None:
    bootstrapped(source)
    copy_log(source, destination, IDENTITY)
    log = destination.log(IDENTITY)
    if difference == "hard state":
        log.write(WriteBatch(hard_state=msgspec.structs.replace(log.hard_state, term=6)))
    elif difference == "parts":
        log.delete()
        header = read_header(IDENTITY, source.log(IDENTITY))
        other = identity(speed="2")
        begin_log(destination, msgspec.structs.replace(header, identity=other))
    else:
        at = log.last_id.index
        log.truncate(at)
        if difference == "entry":
            log.append(entries(1, after=log.last_id, term=2, size=201, time_ms=8))
    with pytest.raises(StorageError, match="do not use it"):
        require_equal(source, destination, IDENTITY)


# -- backups ----------------------------------------------------------------------------------------


async def make_backup(source: Store, path: Path) -> LogHeader:
    log = source.log(IDENTITY)
    header = read_header(IDENTITY, log)
    written: list[int] = []
    size = await write_backup(path, stream((header, log)), written.append)
    assert size == path.stat().st_size == sum(written)
    return header


def only_log(backup: Path) -> LogReader:
    (log,) = check_backup(backup).readers
    return log


async def test_backup_contains_header_and_all_entries(source: Store, tmp_path: Path) -> None:
    log = bootstrapped(source)
    path = tmp_path / "log.backup"
    header = await make_backup(source, path)
    if sys.platform != "win32":
        assert path.stat().st_mode & 0o777 == 0o600
    found = check_backup(path)
    assert found.header == HEADER
    assert found.logs == (header,)
    runs = found.readers[0].read_entries()
    assert [entry for run in runs for entry in run] == log.get_range(0, 9999)


async def test_backup_holds_and_restores_two_logs(
    source: Store, destination: Store, tmp_path: Path
) -> None:
    first, second = bootstrapped(source), source.log(identity("other"))
    second.append(entries(5))
    headers = [
        (read_header(IDENTITY, first), first),
        (read_header(identity("other"), second), second),
    ]
    path = tmp_path / "log.backup"
    await write_backup(path, stream(*headers))
    assert check_backup(path).logs == tuple(header for header, _ in headers)
    for log in check_backup(path).readers:
        restore_log(destination, log, PEER, NO_FILES)
    assert destination.log(IDENTITY).get_range(0, 9999) == first.get_range(0, 9999)


async def test_backup_with_truncated_header_ends_at_that_entry(
    source: Store, tmp_path: Path
) -> None:
    log = bootstrapped(source)
    whole = read_header(IDENTITY, log)
    entry = log.get(500)
    assert entry is not None
    header = truncate_header(whole, LogId(entry.term, 500, entry.checksum))
    assert header.term_starts == whole.term_starts
    assert truncate_header(whole, LogId()).hard_state.configs == ()
    path = tmp_path / "log.backup"
    await write_backup(path, stream((header, log)))
    assert check_backup(path).logs == (header,)


@pytest.mark.slow
async def test_check_backup_detects_every_flipped_bit_and_truncation(
    source: Store, tmp_path: Path
) -> None:
    bootstrapped(source, 4)
    path, changed = tmp_path / "log.backup", tmp_path / "changed"
    await make_backup(source, path)
    good = path.read_bytes()
    for at in range(len(good)):
        changed.write_bytes(good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :])
        with pytest.raises(StorageError):
            check_backup(changed)
    for length in range(0, len(good), 7):
        changed.write_bytes(good[:length])
        with pytest.raises(StorageError):
            check_backup(changed)
    changed.write_bytes(good + b"\0")
    with pytest.raises(CorruptEntry, match="data after the trailer"):
        check_backup(changed)


async def test_check_backup_refuses_newer_format_and_other_files(
    source: Store, tmp_path: Path
) -> None:
    bootstrapped(source, 12)
    path = tmp_path / "log.backup"
    await make_backup(source, path)
    good = path.read_bytes()
    path.write_bytes(good[:4] + b"\0\4" + good[6:])
    with pytest.raises(StorageMismatch, match="format 4"):
        check_backup(path)
    path.write_bytes(b"something else")
    with pytest.raises(StorageUnavailable, match="not a backup"):
        check_backup(path)


async def test_failed_backup_overwrites_nothing_and_leaves_no_file(
    source: Store, tmp_path: Path
) -> None:
    log = bootstrapped(source)
    path = tmp_path / "log.backup"
    path.write_text("precious")
    with pytest.raises(StorageUnavailable, match="exists already"):
        await make_backup(source, path)
    path.unlink()

    async def pruned[T](work: Callable[[], T]) -> T:
        log.prune_prefix(900)
        return work()

    header = read_header(IDENTITY, log)
    with pytest.raises(CorruptEntry, match="missing"):
        await write_backup(path, stream((header, log), call=pruned))
    assert not list(tmp_path.iterdir())
    with pytest.raises(StorageUnavailable, match="cannot be written"):
        await make_backup(source, tmp_path / "nowhere" / "log.backup")


@pytest.mark.parametrize("links", [True, False])
async def test_backup_does_not_overwrite_file_created_while_writing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, links: bool
) -> None:
    """Some file systems, such as FAT, have no hard links."""

    def refuses(*_: object) -> None:
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    if not links:
        monkeypatch.setattr(os, "link", refuses)
    path = tmp_path / "log.backup"

    async def slow() -> AsyncIterator[bytes]:
        path.write_text("precious")
        yield b"late"

    async def alone() -> AsyncIterator[bytes]:
        yield b"in time"

    with pytest.raises(StorageUnavailable, match=r"log\.backup exists already"):
        await write_backup(path, slow())
    assert [each.read_text() for each in tmp_path.iterdir()] == ["precious"]
    path.unlink()
    assert await write_backup(path, alone()) == 7
    assert [each.read_text() for each in tmp_path.iterdir()] == ["in time"]


def test_backup_path_generates_a_name_in_a_directory(tmp_path: Path) -> None:
    assert backup_path(tmp_path / "file", PEER) == tmp_path / "file"
    named = backup_path(tmp_path, PEER)
    assert named.parent == tmp_path
    assert named.name.startswith("mosaik-7070707070-")


# -- restore ---------------------------------------------------------------------------------------


@pytest.mark.slow_variants
async def test_restored_log_gets_new_store_id_and_no_vote(
    source: Store, durable_backend: str, tmp_path: Path
) -> None:
    log = bootstrapped(source)
    await make_backup(source, tmp_path / "backup")
    for attempt in ("there", "reopened"):
        store = open_storage(durable_backend, peer=PEER, data_dir=tmp_path)
        if attempt == "there":
            activate_logs(
                store, [restore_log(store, only_log(tmp_path / "backup"), PEER, NO_FILES)]
            )
        restored = store.log(IDENTITY)
        hard_state = restored.hard_state
        assert hard_state.store != ME.store
        assert hard_state.voted_for is None
        assert hard_state == HardState(
            term=5,
            store=hard_state.store,
            cluster_id=CLUSTER_ID,
            configs=(1,),
            bootstrapped=2,
            log_format=LOG_FORMAT,
            first_command=3,
            abandoned=((b"d" * 32, b""),),
            acked_positions=((OTHERS[0], Cursor(5, 9)),),
        )
        assert restored.get_range(0, 9999) == log.get_range(0, 9999)
        store.verify(restored)
        store.close()


async def test_restore_can_assign_the_log_to_another_peer(source: Store, tmp_path: Path) -> None:
    bootstrapped(source)
    await make_backup(source, tmp_path / "backup")
    with closing(open_storage("memory", peer=OTHER)) as store:
        made = restore_log(store, only_log(tmp_path / "backup"), OTHER, NO_FILES)
        assert store.logs() == [made.identity]
        assert made.identity.peer == OTHER


async def test_log_that_was_never_bootstrapped_is_restored_empty(
    source: Store, destination: Store, tmp_path: Path
) -> None:
    log = bootstrapped(source)
    log.write(WriteBatch(reset_to=LogId(), entries=log.get_range(1, 1)))
    log.write(WriteBatch(hard_state=msgspec.structs.replace(log.hard_state, bootstrapped=0)))
    await make_backup(source, tmp_path / "backup")
    activate_logs(
        destination, [restore_log(destination, only_log(tmp_path / "backup"), PEER, NO_FILES)]
    )
    restored = destination.log(IDENTITY)
    assert restored.last() == (0, 0)
    assert restored.hard_state == HardState(
        store=restored.hard_state.store, abandoned=((b"d" * 32, b""),)
    )
    with closing(open_storage("memory", peer=PEER)) as empty:
        with pytest.raises(ConfigError, match="never bootstrapped"):
            restore_log(empty, only_log(tmp_path / "backup"), PEER, NO_FILES, new_cluster=True)
        assert not empty.logs()


async def test_restore_as_new_cluster_makes_the_replica_the_only_voter(
    source: Store, destination: Store, tmp_path: Path
) -> None:
    log = bootstrapped(source)
    header = await make_backup(source, tmp_path / "backup")
    header = restore_log(
        destination, only_log(tmp_path / "backup"), PEER, NO_FILES, new_cluster=True
    )
    activate_logs(destination, [header])
    restored = destination.log(IDENTITY)
    hard_state = restored.hard_state
    assert hard_state.cluster_id not in (b"", CLUSTER_ID)
    assert hard_state.configs == (1, 1001)
    assert (hard_state.bootstrapped, hard_state.acked_positions) == (2, ())
    assert restored.get_range(0, 1000) == log.get_range(0, 1000)
    entry = restored.get(1001)
    assert entry is not None
    (voter,) = configuration_codec.decode(entry.payload).voters
    assert voter == Replica(PEER, hard_state.store, 0)
    destination.verify(restored)


async def test_restore_as_new_cluster_refuses_abandoned_cluster(
    source: Store, destination: Store, tmp_path: Path
) -> None:
    log = bootstrapped(source)
    log.write(WriteBatch(hard_state=msgspec.structs.replace(log.hard_state, abandon=1000)))
    await make_backup(source, tmp_path / "backup")
    with pytest.raises(ConfigError, match="being abandoned"):
        restore_log(destination, only_log(tmp_path / "backup"), PEER, NO_FILES, new_cluster=True)
