"""Tests of the store's lock, which admits one process and is not inherited by forked children."""

import os
from pathlib import Path

import pytest

from mosaik.errors import StorageLocked, StorageUnavailable
from mosaik.storage import open_storage
from mosaik.storage.framework.open import StoreLock
from tests.platforms import needs_posix
from tests.storage.support import PEER, Disk, entries, identity, open_disk


def test_lock_error_names_holding_process(tmp_path: Path) -> None:
    lock = StoreLock(tmp_path / "lock")
    with pytest.raises(
        StorageLocked, match=rf"process {os.getpid()} \(this one\) has this store open"
    ):
        StoreLock(tmp_path / "lock")
    lock.release()
    lock.release()
    StoreLock(tmp_path / "lock").release()


@needs_posix("fork")
def test_forked_child_neither_holds_lock_nor_uses_store(tmp_path: Path) -> None:
    store = open_disk(Disk(), tmp_path)
    log = store.log(identity())
    to_child, from_parent = os.pipe()
    to_parent, from_child = os.pipe()
    pid = os.fork()
    if pid == 0:  # pragma: no cover  # it ends below, without pytest
        try:
            log.append(entries(1))
        except BaseException as error:  # Otherwise the child would continue to run pytest.
            os.write(from_child, type(error).__name__.encode())
        store.close()
        os.read(to_child, 1)
        os._exit(0)
    try:
        assert os.read(to_parent, 100) == b"StorageClosed"
        log.append(entries(1))
        with pytest.raises(StorageLocked):
            open_disk(Disk(), tmp_path)
        store.close()
        lock = StoreLock(tmp_path / "mosaik.lock")  # Succeeds although the child is still running.
        lock.release()
    finally:
        os.write(from_parent, b".")
        os.waitpid(pid, 0)
        for descriptor in (to_child, from_parent, to_parent, from_child):
            os.close(descriptor)


@pytest.mark.slow_variants
@needs_posix("fork")
def test_forked_child_is_refused_by_lock_of_parent(durable_backend: str, tmp_path: Path) -> None:
    """The child must not share the store through the pool that it inherited."""
    store = open_storage(durable_backend, peer=PEER, data_dir=tmp_path)
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:  # pragma: no cover  # it ends below, without pytest
        answer = b"opened"
        try:
            open_storage(durable_backend, peer=PEER, data_dir=tmp_path)
        except StorageLocked as error:
            answer = str(error).encode()
        except BaseException as error:  # Otherwise the child would continue to run pytest.
            answer = repr(error).encode()
        os.write(writer, answer)
        os._exit(0)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        output = pipe.read().decode()
    os.waitpid(child, 0)
    assert output.startswith(f"process {os.getpid()} ")
    assert "has this store open" in output
    store.log(identity()).append(entries(1))
    store.close()


def test_lock_reports_file_that_cannot_be_opened(tmp_path: Path) -> None:
    with pytest.raises(
        StorageUnavailable, match=r"No such file or directory|not found|cannot find"
    ):
        StoreLock(tmp_path / "nowhere" / "lock")
