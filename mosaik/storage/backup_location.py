"""Where a backup is saved: in a file, or in a snapshot store at the store's URL followed by a name."""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec

from mosaik._util.fs import sync_directory
from mosaik.errors import ConfigError, StorageFull, StorageUnavailable
from mosaik.primitives.ids import short
from mosaik.storage.snapshots import SnapshotStore, open_snapshot_store
from mosaik.storage.snapshots.contract import is_valid_name
from mosaik.storage.url import StorageURL

_DISK_FULL: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def parse_location(location: str | os.PathLike[str]) -> Path | StorageURL:
    """Return a path for a path or a ``file://`` URL, and the parsed URL otherwise."""
    if not isinstance(location, str) or "://" not in location:
        return Path(location)
    url = StorageURL.parse(location)
    if url.scheme != "file":
        return url
    if url.host or url.query or not url.path.rpartition("/")[2]:
        raise ConfigError(
            "the file URL of a backup must end with the file's name and have no host or options, "
            "as in file:///backups/app.backup"
        )
    return Path(url.path)


def backup_path(target: Path, peer: bytes) -> Path:
    """Return ``target`` if it names a file, or a new name in it if it is a directory."""
    if target.name == "-":
        raise ConfigError(
            "a backup cannot be written to standard output; name a file or a directory"
        )
    return target / _default_name(peer) if target.is_dir() else target


def _default_name(peer: bytes) -> str:
    timestamp = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
    return f"mosaik-{short(peer)}-{timestamp}.backup"


async def save_backup(
    target: str | Path,
    peer: bytes,
    pieces: AsyncIterator[bytes],
    report: Callable[[int], None] | None = None,
) -> tuple[Path | str, int]:
    """Write a backup to a file, a directory or a URL. Return its path or URL, and its size in bytes."""
    location = parse_location(target)
    if not isinstance(location, Path):
        return await upload_backup(location, _default_name(peer), pieces, report)
    path = await asyncio.to_thread(backup_path, location.absolute(), peer)
    return path, await write_backup(path, pieces, report)


async def write_backup(
    path: Path, pieces: AsyncIterator[bytes], report: Callable[[int], None] | None = None
) -> int:
    """Write a backup to a new file with mode 0600. The file appears complete and synced, or not at all.

    Until then, its name has the suffix ``.part``. Returns its size in bytes.
    """
    partial = path.with_name(path.name + ".part")
    try:
        if await asyncio.to_thread(path.exists):
            raise _already_exists(path)
        return await _write(partial, path, pieces, report)
    except FileExistsError as error:
        raise StorageUnavailable(
            f"{partial} exists: another backup is being written, or one was killed; "
            "remove the file if no backup is running"
        ) from error
    except OSError as error:
        if error.errno in _DISK_FULL:
            raise StorageFull(f"there is no space for the backup at {path}") from error
        raise StorageUnavailable(f"{path} cannot be written: {error.strerror or error}") from error


async def _write(
    partial: Path, path: Path, pieces: AsyncIterator[bytes], report: Callable[[int], None] | None
) -> int:
    import aiofiles

    size = 0
    async with aiofiles.open(partial, "xb", opener=_open_for_owner) as file:
        try:
            async for piece in pieces:
                await file.write(piece)
                size += len(piece)
                if report is not None:
                    report(len(piece))
            await file.flush()
            await asyncio.to_thread(_publish, file.fileno(), partial, path)
        except BaseException:  # also clean up after a cancellation
            await asyncio.to_thread(partial.unlink, missing_ok=True)
            raise
    return size


def _already_exists(path: Path) -> StorageUnavailable:
    return StorageUnavailable(f"{path} exists already; a backup never overwrites a file")


def _open_for_owner(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _publish(descriptor: int, partial: Path, path: Path) -> None:
    """Sync the file and give it its final name durably, without replacing a file created meanwhile."""
    os.fsync(descriptor)
    try:
        # Unlike a rename, a link fails if the target exists.
        os.link(partial, path)
    except FileExistsError as error:
        raise _already_exists(path) from error
    except OSError as error:
        # Some file systems, such as FAT, have no hard links. There a small race is unavoidable.
        if path.exists():
            raise _already_exists(path) from error
        partial.rename(path)
    else:
        partial.unlink()
    sync_directory(path.parent)


async def upload_backup(
    url: StorageURL,
    default_name: str,
    pieces: AsyncIterator[bytes],
    report: Callable[[int], None] | None = None,
) -> tuple[str, int]:
    """Store a backup as one object, which appears complete or not at all.

    If the path of ``url`` is empty or ends with a slash, ``default_name`` is appended. Returns the
    object's URL without credentials, and its size in bytes.
    """
    if not url.path.rpartition("/")[2]:
        url = msgspec.structs.replace(url, path=(url.path or "/") + default_name)
    display = str(msgspec.structs.replace(url, user="", password=""))
    store, name = open_object(url)
    size = 0

    async def count() -> AsyncGenerator[bytes, None]:
        nonlocal size
        async for piece in pieces:
            size += len(piece)
            if report is not None:
                report(len(piece))
            yield piece

    try:
        if name in await store.names(name):
            raise StorageUnavailable(f"{display} exists already; a backup never overwrites another")
        async with aclosing(count()) as counted:
            await store.put(name, counted)
    finally:
        await store.close()
    return display, size


def open_object(url: StorageURL) -> tuple[SnapshotStore, str]:
    """Return the store that holds an object, and the object's name."""
    parent, _, name = url.path.rpartition("/")
    if not is_valid_name(name):
        raise ConfigError(
            "the URL of a backup must end with its name, made of letters, digits and . _ -, as in "
            "s3://bucket/backups/app.backup"
        )
    store_url = msgspec.structs.replace(url, path=parent).text(password=True)
    store = open_snapshot_store(store_url, data_dir=None)
    if not store.durable:
        raise ConfigError(f"{store.url} does not outlive this process; choose a durable store")
    return store, name
