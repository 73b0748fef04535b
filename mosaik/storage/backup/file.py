"""Name the file of a backup, and write it so that it appears complete or not at all."""

import asyncio
import errno
import os
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from mosaik._system.drafts import draft_of, remove_abandoned
from mosaik._system.files import open_movable
from mosaik._system.fs import exists, is_dir
from mosaik._system.syncs import sync_file, sync_output_directory
from mosaik._util.gil import sharer_of
from mosaik._util.given_paths import check_path
from mosaik._util.loops import io_executor, run_io
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError, StorageFull, StorageUnavailable

_DISK_FULL: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def backup_path(location: str | os.PathLike[str], peer: bytes) -> Path:
    """Return the absolute ``location`` if it names a file, or a new name in it if it is a directory."""
    if "://" in os.fspath(location):
        raise ConfigError("a backup is written to a local file; name one, and upload it afterwards")
    check_path(location, "the backup's path")
    target = Path(location).absolute()
    if target.name == "-":
        raise ConfigError(
            "a backup cannot be written to standard output; name a file or a directory"
        )
    if not is_dir(target):
        return target
    timestamp = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
    return target / f"mosaik-{short(peer)}-{timestamp}.backup"


async def write_backup(
    path: Path, pieces: AsyncIterator[bytes], report: Callable[[int], None] | None = None
) -> int:
    """Write a backup to a new file with mode 0600, and return its size in bytes.

    The file appears complete and synced, or not at all. Until then it has a temporary name; see
    `mosaik._system.drafts`.
    """
    check_path(path, "the backup's path")
    partial = draft_of(path)
    sharer = sharer_of(asyncio.get_running_loop())
    sharer.begin()  # aiofiles writes in threads.
    try:
        if await run_io(path.parent, lambda: exists(path)):
            raise _already_exists(path)
        return await _write(partial, path, pieces, report)
    except OSError as error:
        if error.errno in _DISK_FULL:
            raise StorageFull(f"there is no space for the backup at {path}") from error
        raise StorageUnavailable(f"{path} cannot be written: {error.strerror or error}") from error
    finally:
        sharer.end()


async def _write(
    partial: Path, path: Path, pieces: AsyncIterator[bytes], report: Callable[[int], None] | None
) -> int:
    import aiofiles

    size = 0
    # Not `async with`: that closes the file in the loop's default executor, which may refuse.
    file = await aiofiles.open(
        partial, "xb", opener=open_movable, executor=io_executor(path.parent)
    )
    try:
        await run_io(path.parent, lambda: remove_abandoned(partial))
        async for piece in pieces:
            await file.write(piece)
            size += len(piece)
            if report is not None:
                report(len(piece))
        await file.flush()
        await run_io(path.parent, lambda: _publish(file.fileno(), partial, path))
    except BaseException:  # also clean up after a cancellation
        await run_io(path.parent, lambda: partial.unlink(missing_ok=True))
        raise
    finally:
        await file.close()
    return size


def _already_exists(path: Path) -> StorageUnavailable:
    return StorageUnavailable(f"{path} exists already; a backup never overwrites a file")


def _publish(descriptor: int, partial: Path, path: Path) -> None:
    """Sync the file and give it its final name durably, without replacing a file created meanwhile."""
    sync_file(descriptor)
    try:
        # Unlike a rename, a link fails if the target exists.
        os.link(partial, path)
    except FileExistsError as error:
        raise _already_exists(path) from error
    except FileNotFoundError as error:
        raise StorageUnavailable(
            f"{path} was not written: its draft was removed, probably by a later backup to that name"
        ) from error
    except OSError as error:
        # Some file systems, such as FAT, have no hard links. There a small race is unavoidable.
        if exists(path):
            raise _already_exists(path) from error
        partial.rename(path)
    else:
        partial.unlink(missing_ok=True)
    try:
        sync_output_directory(path.parent)
    except OSError:
        path.unlink()  # A backup that reports a failure leaves no file.
        raise
