"""Backups in a snapshot store, named by the store's URL followed by the backup's name."""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, AsyncIterator, Generator
from contextlib import aclosing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from mosaik.admin.progress import ProgressCallback, ProgressTracker, no_progress
from mosaik.admin.snapshots import run_blocking
from mosaik.errors import ConfigError, StorageUnavailable
from mosaik.storage.snapshots import SnapshotStore, open_snapshot_store
from mosaik.storage.snapshots.contract import is_valid_name
from mosaik.storage.url import StorageURL


def parse_location(location: str | os.PathLike[str]) -> Path | StorageURL:
    """Return a path for a path or a ``file://`` URL, and the parsed URL otherwise.

    Raises:
        ConfigError: The URL is invalid.
    """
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


async def upload_backup(
    url: StorageURL,
    default_name: str,
    pieces: AsyncIterator[bytes],
    report: ProgressCallback | None = None,
) -> tuple[str, int]:
    """Store a backup as one object, which appears complete or not at all.

    Args:
        url: The object. If its path is empty or ends with a slash, ``default_name`` is appended.
        default_name: See ``url``.
        pieces: The content. An exception from it propagates.
        report: Called with the number of bytes written since the last call.

    Returns:
        The object's URL without credentials, and its size in bytes.

    Raises:
        ConfigError: The URL is invalid.
        StorageError: The object exists already or cannot be written.
    """
    if not url.path.rpartition("/")[2]:
        url = msgspec.structs.replace(url, path=(url.path or "/") + default_name)
    display = str(msgspec.structs.replace(url, user="", password=""))
    store, name = _open(url)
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


@contextmanager
def local_backup(
    location: str | os.PathLike[str], progress: ProgressTracker = no_progress
) -> Generator[Path]:
    """Yield the path of a backup. One in a remote store is downloaded to a temporary file first.

    Raises:
        ConfigError: The URL is invalid.
        StorageError: The backup cannot be downloaded.
    """
    source = parse_location(location)
    if isinstance(source, Path):
        yield source
        return
    store, name = _open(source)

    async def download(path: Path, advance: ProgressCallback) -> None:
        try:
            with path.open("xb") as file:  # This loop has no other work, so it may block.
                async with aclosing(store.get(name)) as blocks:
                    async for block in blocks:
                        advance(file.write(block))
        except OSError as error:
            raise StorageUnavailable(
                f"cannot download the backup to {path}: {error.strerror}; set TMPDIR to a directory "
                "with enough space"
            ) from error
        finally:
            await store.close()

    with TemporaryDirectory(prefix="mosaik-") as directory:
        path = Path(directory, name)
        with progress("downloading", None, "bytes") as advance:
            run_blocking(lambda: download(path, advance))
        yield path


def _open(url: StorageURL) -> tuple[SnapshotStore, str]:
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
