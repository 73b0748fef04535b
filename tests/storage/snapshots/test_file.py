"""The snapshot store in a local directory."""

import asyncio
import errno
import os
import stat
import threading
from pathlib import Path
from typing import Any

import pytest

from mosaik._system.files import open_movable
from mosaik.errors import SnapshotUnavailable, StorageFull
from mosaik.storage.snapshots import SnapshotStore, open_snapshot_store
from mosaik.storage.snapshots import file as file_module
from mosaik.storage.snapshots.file import FileSnapshotStore
from mosaik.testing.storage import SnapshotStoreConformance
from tests.platforms import needs_linux, needs_posix
from tests.storage.snapshots.support import collect, stream


class TestFileStore(SnapshotStoreConformance):
    def open_store(self, directory: Path) -> SnapshotStore:
        return open_snapshot_store(None, data_dir=directory)


@needs_linux("/proc")
async def test_put_syncs_file_then_renames_then_syncs_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = tmp_path / "snapshots"
    directory.mkdir()
    syncs: list[tuple[object, bool]] = []

    def record(descriptor: int) -> None:
        assert threading.current_thread() is not threading.main_thread()
        path = Path(f"/proc/self/fd/{descriptor}").resolve()
        syncs.append((path if path.is_dir() else path.read_bytes(), (directory / "a").exists()))

    monkeypatch.setattr(os, "fsync", record)
    await FileSnapshotStore(directory).put("a", stream(b"one", b"two"))
    assert syncs == [(tmp_path, False), (b"onetwo", False), (directory, True)]


@needs_posix("file modes")
async def test_files_are_private_to_their_owner(tmp_path: Path) -> None:
    await FileSnapshotStore(tmp_path / "new").put("a", stream(b"x"))
    modes = [stat.S_IMODE((tmp_path / path).stat().st_mode) for path in ("new", "new/a")]
    assert modes == [0o700, 0o600]


@pytest.mark.parametrize(
    ("code", "error"), [(errno.ENOSPC, StorageFull), (errno.EIO, SnapshotUnavailable)]
)
@pytest.mark.usefixtures("plain_fsync")
async def test_failed_sync_raises_typed_error_and_leaves_no_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, error: type[Exception]
) -> None:
    def fail(descriptor: int) -> None:
        if stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(error, match=f"cannot write snapshot a: {os.strerror(code)}"):
        await FileSnapshotStore(tmp_path).put("a", stream(b"x"))
    assert list(tmp_path.iterdir()) == []


async def test_put_cancelled_while_opening_leaves_no_file_or_descriptor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop, cancelled = asyncio.get_running_loop(), threading.Event()
    opened: list[int] = []

    def cancel_and_open(*arguments: Any) -> int:
        loop.call_soon_threadsafe(put.cancel)
        loop.call_soon_threadsafe(cancelled.set)
        cancelled.wait()
        opened.append(open_movable(*arguments))
        return opened[0]

    monkeypatch.setattr(file_module, "open_movable", cancel_and_open)
    put = asyncio.create_task(FileSnapshotStore(tmp_path).put("a", stream(b"x")))
    with pytest.raises(asyncio.CancelledError):
        await put
    with pytest.raises(OSError, match=r"Bad file descriptor|WinError 6"):
        os.fstat(opened[0])
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("name", ["../outside", "/etc/passwd", "..", "", "a\0"])
async def test_name_cannot_lead_out_of_the_directory(tmp_path: Path, name: str) -> None:
    store = FileSnapshotStore(tmp_path / "snapshots")
    for call in (store.put(name, stream()), collect(store.get(name)), store.delete(name)):
        with pytest.raises(SnapshotUnavailable, match="not a valid name"):
            await call


async def test_file_in_place_of_directory_is_unavailable(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    store = FileSnapshotStore(tmp_path / "file")
    for call in (store.put("a", stream()), store.names("")):
        with pytest.raises(SnapshotUnavailable, match="Check the directory"):
            await call
