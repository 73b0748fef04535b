"""Opening, probing and measuring the store of an engine. `EnginePlugin` delegates to this module.

Theory of operation
-------------------
`open_store` locates the store and shares it if this process has it open. Otherwise
`open_engine_store` takes these steps, in this order:

1. Take the lock, so that only one process at a time lets an engine touch the files.
2. Open the engine.
3. Call `Engine.sync`. Pages of a commit whose sync failed may be in the kernel's cache but not on
   the disk, and everything that the store returns must be durable.
4. Check the store's owner and its watermark (`mosaik.storage.store.ownership`, and
   `mosaik.storage.store.rollback` for a remote store).
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from glob import escape
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple, Protocol, TypeVar

import msgspec

from mosaik._util.descriptors import track_files
from mosaik._util.file_lock import FileLock, LockHeld
from mosaik._util.fs import make_directory, sync_directory
from mosaik.errors import (
    ConfigError,
    MosaikError,
    StorageFull,
    StorageLocked,
    StorageUnavailable,
)
from mosaik.storage.engine import Engine, Fenced, Layout, Location, Probe, SavesCopy
from mosaik.storage.store.crash_recovery import is_complete
from mosaik.storage.store.fork_safety import close_engine, register_engine, store_file_matcher
from mosaik.storage.store.format.watermark import Watermark
from mosaik.storage.store.ownership import (
    claim,
    read_owner,
)
from mosaik.storage.store.pool import Store, share
from mosaik.storage.store.rollback import claim_remote_store
from mosaik.storage.store.store import EngineStore
from mosaik.storage.url import StorageURL

O_contra = TypeVar("O_contra", bound=msgspec.Struct, contravariant=True)

_memory_store_numbers: Final = count(1)

#: The lock files of the stores that were open when this process was forked. Engines keep
#: per-process tables of open files, as SQLite does for its locks. The fork copied those tables, so
#: this process can never use these stores.
_inherited_locks: Final[set[Path]] = set()


class EngineSpec(Protocol[O_contra]):
    """What this module needs to know about a backend. `EnginePlugin` implements and documents it."""

    @property
    def scheme(self) -> str: ...
    @property
    def layout(self) -> Layout: ...
    @property
    def suffix(self) -> str: ...
    @property
    def files(self) -> Sequence[str]: ...
    @property
    def install(self) -> str: ...
    @property
    def connect(self) -> Callable[[Location, O_contra], Engine]: ...
    @property
    def inspect(self) -> Callable[[Location], None] | None: ...
    def watermark_path(self, url: StorageURL, data_dir: Path | None) -> Path | None: ...
    def address(self, url: StorageURL) -> str: ...


class StoreLock(FileLock):
    """The exclusive lock on a store. The constructor acquires it.

    Args:
        path: The lock file, which is created if necessary.

    Raises:
        StorageLocked: The lock is held already.
        StorageUnavailable: The file cannot be opened or locked, or the store was open when this
            process was forked.
    """

    def __init__(self, path: Path) -> None:
        self._pid = os.getpid()
        try:
            super().__init__(path)
        except LockHeld as error:
            raise StorageLocked(
                f"{error.holder} has this store open, and holds {path}; only one process "
                "can open a store at a time. Stop that process or, if it is a `mosaik "
                "node`, use `mosaik member inspect` or `mosaik backup`"
            ) from error
        except OSError as error:
            raise StorageUnavailable(
                f"the lock file {path} cannot be opened and locked: {error.strerror}; the store's directory "
                f"must be writable by this user, on a file system with locks"
            ) from error
        if path in _inherited_locks:
            self.release()
            raise StorageUnavailable(
                f"this process was forked from one that had this store open ({path}), so "
                "its engine cannot be used here; start a new process instead, as "
                "multiprocessing does with the method 'spawn'"
            )

    def release(self) -> None:
        """See `FileLock.release`. A forked child calls this immediately for each inherited lock."""
        if self._descriptor >= 0 and self._pid != os.getpid():
            _inherited_locks.add(self._path)
        super().release()


class SidecarFiles(NamedTuple):
    """The paths of the two files that the framework adds to a store."""

    lock: Path
    watermark: Path

    @classmethod
    def of(cls, path: Path, layout: Layout) -> SidecarFiles:
        """Return the paths inside a store's directory, or next to its file."""
        if layout is Layout.DIRECTORY:
            return cls(path / "mosaik.lock", path / "mosaik.watermark")
        return cls(path.with_name(path.name + ".lock"), path.with_name(path.name + ".watermark"))

    @property
    def exists(self) -> bool:
        """True if either file exists, as it does for every store that has been opened."""
        return self.lock.exists() or self.watermark.exists()


def open_store(
    spec: EngineSpec[O_contra],
    url: StorageURL,
    options: O_contra,
    *,
    data_dir: Path | None,
    peer: bytes,
) -> Store:
    """See `EnginePlugin.open`."""
    remote_watermark = spec.watermark_path(url, data_dir)
    if spec.layout is Layout.NO_FILES:
        location = Location(url=url)
        # Each unnamed in-memory store is distinct. A store on a server is identified by its
        # address.
        key = (
            spec.address(url)
            if url.host or url.path
            else f"{spec.scheme}#{next(_memory_store_numbers)}"
        )
        sidecars = None
    else:
        path = _locate(spec, url, data_dir)
        location = Location(url=StorageURL.from_path(spec.scheme, path, url.query), path=path)
        key = f"{spec.scheme}:{path}"
        sidecars = _locate_sidecars(spec, url, data_dir)
    display_url = url.text() if location.path is None else f"{spec.scheme}://{location.path}"

    def open_() -> EngineStore:
        if sidecars is not None:
            _make_directory(sidecars.lock.parent)
            _refuse_foreign_database(location, sidecars, spec.files, display_url)
        if remote_watermark is not None:
            _make_directory(remote_watermark.parent)
        try:
            return open_engine_store(
                lambda: _connect(spec, location, options, display_url),
                key=key,
                url=display_url,
                peer=peer,
                sidecars=sidecars,
                remote_watermark=remote_watermark,
                is_engine_file=store_file_matcher(location.path, spec.files),
            )
        except MosaikError:
            raise
        except Exception as error:  # A driver may raise anything.
            raise _open_error(error, display_url) from error

    return share(key, options, open_, peer=peer)


def probe_store(
    spec: EngineSpec[O_contra], url: StorageURL, *, data_dir: Path | None
) -> Probe | None:
    """See `EnginePlugin.probe`."""
    if spec.layout is Layout.NO_FILES:
        return None
    named, path = _named_path(spec, url, data_dir), _locate(spec, url, data_dir)
    display_url = StorageURL.from_path(spec.scheme, named, url.query).text()
    try:
        sidecars = _locate_sidecars(spec, url, data_dir)
        probe = Probe(display_url, watermark=sidecars.watermark)
        if not path.exists():
            return probe_missing_path(probe, named)
        if path.is_dir():
            empty = all(each in sidecars for pattern in spec.files for each in path.glob(pattern))
        else:
            empty = not path.stat().st_size
    except OSError as error:
        raise _open_error(error, display_url) from error
    return probe._replace(missing=f"{named} is empty") if empty else probe


def probe_missing_path(probe: Probe, path: Path) -> Probe:
    """Complete the probe of a store whose path does not exist."""
    for link in (path, *path.parents):
        if link.is_symlink() and not link.exists():
            reason = f"{link} is a symbolic link to {link.readlink()}, which does not exist"
            return probe._replace(missing=reason, dangling=True)
    return probe._replace(missing=f"{path} does not exist")


def examine_store(spec: EngineSpec[O_contra], url: StorageURL, *, data_dir: Path | None) -> None:
    """See `EnginePlugin.examine`."""
    if spec.inspect is None or spec.layout is Layout.NO_FILES:
        return
    path = _locate(spec, url, data_dir)
    sidecars = _locate_sidecars(spec, url, data_dir)
    if not (path.exists() and sidecars.exists):
        return
    lock = StoreLock(sidecars.lock)
    try:
        spec.inspect(Location(url=url, path=path))
    except OSError as error:
        raise StorageUnavailable(f"the store cannot be read: {error}", url=str(url)) from error
    finally:
        lock.release()


def read_store_owner(
    spec: EngineSpec[O_contra], url: StorageURL, options: O_contra, *, data_dir: Path | None
) -> bytes:
    """See `EnginePlugin.owner`."""
    with ExitStack() as stack:
        if spec.layout is Layout.NO_FILES:
            location, display_url = Location(url=url), url.text()
        else:
            path = _locate(spec, url, data_dir)
            location, display_url = Location(url=url, path=path), f"{spec.scheme}://{path}"
            sidecars = _locate_sidecars(spec, url, data_dir)
            if not path.exists():
                raise StorageUnavailable("there is no store", url=display_url)
            if not sidecars.exists:
                raise StorageUnavailable(
                    f"this is not a store of mosaik: neither {sidecars.lock.name} nor "
                    f"{sidecars.watermark.name} exists",
                    url=display_url,
                )
            stack.callback(StoreLock(sidecars.lock).release)
            stack.callback(track_files(store_file_matcher(path, spec.files)))
        try:
            engine = register_engine(_connect(spec, location, options, display_url))
            try:
                return read_owner(engine, display_url)
            finally:
                close_engine(engine)
        except MosaikError:
            raise
        except Exception as error:  # A driver may raise anything.
            raise _open_error(error, display_url) from error


def _refuse_foreign_database(
    location: Location, sidecars: SidecarFiles, files: Sequence[str], display_url: str
) -> None:
    """Refuse a database that mosaik did not create. Opening it would modify it or even delete it.

    Raises:
        StorageUnavailable: The location has data, but neither a lock file nor a watermark.
    """
    path = location.path
    if path is None or sidecars.exists:
        return
    candidates = (
        [each for pattern in files for each in path.glob(pattern)] if path.is_dir() else [path]
    )
    foreign = next((each for each in candidates if each.is_file() and each.stat().st_size), None)
    if foreign is not None:
        raise StorageUnavailable(
            f"{foreign.name} does not belong to a store of mosaik: neither "
            f"{sidecars.lock.name} nor {sidecars.watermark.name} is next to it; choose "
            "another location, or restore those files",
            url=display_url,
        )


def measure_store(spec: EngineSpec[O_contra], url: StorageURL, *, data_dir: Path | None) -> int:
    """See `EnginePlugin.size`."""
    if spec.layout is Layout.NO_FILES:
        return 0
    path = _locate(spec, url, data_dir)
    if spec.layout is Layout.DIRECTORY:
        files = [each for each in path.rglob("*") if each.is_file()]
    else:
        # The names of an engine's auxiliary files begin with the name of its main file, as ours do.
        files = [path, *path.parent.glob(f"{escape(path.name)}[-.]*")]
    return sum(each.stat().st_blocks * 512 for each in files if each.is_file())


def _connect(
    spec: EngineSpec[O_contra], location: Location, options: O_contra, display_url: str
) -> Engine:
    with require_driver(spec, display_url):
        return spec.connect(location, options)


@contextmanager
def require_driver(spec: EngineSpec[O_contra], display_url: str) -> Generator[None]:
    """Convert an ``ImportError`` in the block into a `StorageUnavailable` with an installation hint."""
    try:
        yield
    except ImportError as error:
        hint = f"; to add it: {spec.install}" if spec.install else ""
        raise StorageUnavailable(
            f"the {spec.scheme} backend needs the module {error.name!r}, which cannot be imported"
            f"{hint}",
            url=display_url,
        ) from error


def open_engine_store(
    connect: Callable[[], Engine],
    *,
    key: str,
    url: str,
    peer: bytes,
    sidecars: SidecarFiles | None = None,
    remote_watermark: Path | None = None,
    is_engine_file: Callable[[Path], bool] = lambda _: False,
) -> EngineStore:
    """Open an `EngineStore` without sharing it in this process.

    Args:
        connect: Opens the engine. It is called once the lock is held.
        key: See `Store.key`.
        url: The store's URL, for messages.
        peer: The node's id.
        sidecars: The paths of the lock and the watermark, or None for a store without files.
        remote_watermark: The local path of a remote store's watermark, or None to keep none.
        is_engine_file: Recognizes the engine's files by their resolved paths, so that forked
            children do not keep them open.
    """
    mark = sidecars.watermark if sidecars is not None else remote_watermark
    marks = () if mark is None else (mark.resolve(), Path(f"{mark.resolve()}.new"))
    with ExitStack() as undo:
        untrack = track_files(lambda path: path in marks or is_engine_file(path))
        undo.callback(untrack)
        lock = StoreLock(sidecars.lock) if sidecars is not None else None
        if lock is not None:
            undo.callback(lock.release)
        engine = register_engine(connect())
        undo.callback(close_engine, engine)
        engine.sync()
        watermark: Watermark | None
        if remote_watermark is not None and isinstance(engine, Fenced):
            record, watermark = claim_remote_store(engine, engine, peer, url, remote_watermark)
        else:
            path = sidecars.watermark if sidecars is not None else None
            record, watermark = claim(engine, peer, url, path)
        if watermark is not None:
            undo.callback(watermark.close)
        store = EngineStore(
            engine,
            key=key,
            url=url,
            record=record,
            watermark=watermark,
            released=lambda: _release(watermark, lock, untrack),
        )
        if (
            isinstance(engine, SavesCopy)
            and engine.has_saved_copy
            and is_complete(engine, watermark, url=url)
        ):
            engine.discard_saved_copy()
        undo.pop_all()
    return store


def _release(
    watermark: Watermark | None, lock: StoreLock | None, untrack: Callable[[], object]
) -> None:
    try:
        if watermark is not None:
            watermark.close()
    finally:
        untrack()
        if lock is not None:
            lock.release()


def _locate_sidecars(
    spec: EngineSpec[O_contra], url: StorageURL, data_dir: Path | None
) -> SidecarFiles:
    """Locate a store's lock and watermark.

    If only the store's file was moved and replaced with a symbolic link, they remain next to the
    link.

    Raises:
        StorageUnavailable: Files of the engine, such as a write-ahead log, also remain next to the
            link.
    """
    named, path = _named_path(spec, url, data_dir), _locate(spec, url, data_dir)
    at_target, at_link = SidecarFiles.of(path, spec.layout), SidecarFiles.of(named, spec.layout)
    if spec.layout is not Layout.FILE or not os.path.islink(named):
        return at_target
    if at_target.watermark.exists() or not at_link.watermark.exists():
        return at_target
    for leftover in named.parent.glob(f"{escape(named.name)}-*"):
        if leftover.is_file() and leftover.stat().st_size:
            raise StorageUnavailable(
                f"the store was moved without {leftover}, which may hold acknowledged entries; move that "
                f"file to {path}{leftover.name.removeprefix(named.name)}",
                url=str(url),
            )
    return at_link


def _named_path(spec: EngineSpec[O_contra], url: StorageURL, data_dir: Path | None) -> Path:
    """Return the store's path before symbolic links are resolved."""
    path = url.file_path()
    if path is None:
        if data_dir is None:
            raise ConfigError(
                f"{spec.scheme!r} names a store without saying where; name the node's data directory "
                f"(data_dir, or --data-dir), or a URL such as {spec.scheme}:///var/lib/app/raft{spec.suffix}"
            )
        path = data_dir / (spec.scheme + spec.suffix)
    return path


def _locate(spec: EngineSpec[O_contra], url: StorageURL, data_dir: Path | None) -> Path:
    path = _named_path(spec, url, data_dir)
    try:
        return path.resolve()
    except (OSError, RuntimeError) as error:
        raise StorageUnavailable(f"{path} cannot be resolved: {error}", url=str(url)) from error


def _open_error(error: Exception, url: str) -> StorageUnavailable | StorageFull:
    """Convert an error of the kernel or the driver that occurred while opening a store."""
    if isinstance(error, OSError) and error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return StorageFull("no space to open the store", url=url)
    return StorageUnavailable(f"the store cannot be opened: {error}", url=url)


def _make_directory(path: Path) -> None:
    try:
        make_directory(path)
        # The process that created the directory may have been killed before it synced the parent.
        # If the parent is unreadable, this user cannot have created anything in it.
        with suppress(PermissionError):
            sync_directory(path.parent)
    except OSError as error:
        raise StorageUnavailable(
            f"the directory {path} cannot be created: {error.strerror}; make it writable "
            "by this user, or choose another one"
        ) from error
