"""One opener of a store at a time (rule 7).

Opening an engine's store: find its place, lock it, connect, settle, recognise it.

The order matters. The lock comes before the engine looks at its files. `Engine.sync` comes before
anything is read, because pages of a commit whose sync failed may be clean in the kernel's cache and
absent on disk: what an opening shows must be durable before it is shown (rule 6).
"""

from __future__ import annotations

import errno
import logging
import os
import shutil
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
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
    StorageError,
    StorageFull,
    StorageLocked,
    StorageUnavailable,
)
from mosaik.storage.contract import Store, SyncMode
from mosaik.storage.engine import Engine, Fenced, Layout, Location, Probe, SavesCopy, Schema
from mosaik.storage.store.crash_recovery import is_complete
from mosaik.storage.store.fork_safety import close_engine, register_engine, store_file_matcher
from mosaik.storage.store.format.metadata import FORMAT
from mosaik.storage.store.format.watermark import Watermark
from mosaik.storage.store.ownership import (
    RECREATED_WARNING,
    claim,
    is_invalidated_by_reboot,
    read_owner,
    require_not_invalidated,
)
from mosaik.storage.store.pool import share
from mosaik.storage.store.rollback import claim_remote_store
from mosaik.storage.store.store import EngineStore
from mosaik.storage.url import StorageURL

__all__ = [
    "EngineSpec",
    "SidecarFiles",
    "StoreLock",
    "probe_missing_path",
    "require_driver",
    "open_engine_store",
    "read_store_format",
    "read_store_owner",
    "measure_store",
    "examine_store",
    "open_store",
    "probe_store",
]


O_contra = TypeVar("O_contra", bound=msgspec.Struct, contravariant=True)  # options

_logger = logging.getLogger(__name__)
_numbers: Final = count(1)

#: The locks of the stores that were open when this process was forked. Engines keep tables of what a process
#: has open, such as SQLite of its locks, and the fork copied them: here these stores are in use for ever.
_left: Final[set[Path]] = set()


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
    @property
    def schema(self) -> Callable[[Location, O_contra], Schema] | None: ...
    def watermark_path(self, url: StorageURL, data_dir: Path | None) -> Path | None: ...
    def address(self, url: StorageURL) -> str: ...


class StoreLock(FileLock):
    """A held lock.

    Args:
        path: the lock's file; made when it is not there.

    Raises:
        StorageLocked: somebody holds it.
        StorageUnavailable: the file cannot be opened or locked, or the store was open when this process was
            forked.
    """

    def __init__(self, path: Path) -> None:
        self._pid = os.getpid()
        try:
            super().__init__(path)
        except LockHeld as error:
            raise StorageLocked(
                f"{error.holder} has this store open, and holds {path}; a store has one opener at a time. Close "
                f"the other; a `mosaik node` can be asked itself, too (`mosaik node inspect`, `node backup`)"
            ) from error
        except OSError as error:
            raise StorageUnavailable(
                f"the lock file {path} cannot be opened and locked: {error.strerror}; the store's directory "
                f"must be writable by this user, on a file system with locks"
            ) from error
        if path in _left:
            self.release()
            raise StorageUnavailable(
                f"this process was forked from one that had this store open ({path}), and its engine cannot "
                "go on here; start it anew, as multiprocessing does with the method 'spawn'"
            )

    def release(self) -> None:
        """See `FileLock.release`. A forked child does so at once with what its parent holds."""
        if self._descriptor >= 0 and self._pid != os.getpid():
            _left.add(self._path)
        super().release()


class SidecarFiles(NamedTuple):
    """The framework's own files of a store."""

    lock: Path
    watermark: Path

    @classmethod
    def of(cls, path: Path, layout: Layout) -> SidecarFiles:
        """Inside a store's directory, or beside its file."""
        if layout is Layout.DIRECTORY:
            return cls(path / "mosaik.lock", path / "mosaik.watermark")
        return cls(path.with_name(path.name + ".lock"), path.with_name(path.name + ".watermark"))

    @property
    def exists(self) -> bool:
        """Whether one of them is there, as with every store that was opened once."""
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
        place = Location(url=url)
        # Memory without a name is a store of its own; a server's database is known by its address.
        key = spec.address(url) if url.host or url.path else f"{spec.scheme}#{next(_numbers)}"
        sidecars = None
    else:
        path = _locate(spec, url, data_dir)
        place = Location(url=StorageURL.from_path(spec.scheme, path, url.query), path=path)
        key = f"{spec.scheme}:{path}"
        sidecars = _beside(spec, url, data_dir)
    shown = url.text() if place.path is None else f"{spec.scheme}://{place.path}"

    def connect() -> Engine:
        if place.path and sidecars and is_invalidated_by_reboot(sidecars.watermark, peer, shown):
            _logger.warning(RECREATED_WARNING, shown)
            _remove(place.path, sidecars, spec.files)
        return _connect(spec, place, options, shown)

    def open_() -> Store:
        if sidecars is not None:
            _make_directory(sidecars.lock.parent)
            _require_ours(place, sidecars, spec.files, shown)
        if remote_watermark is not None:
            _make_directory(remote_watermark.parent)
        try:
            return open_engine_store(
                connect,
                key=key,
                url=shown,
                peer=peer,
                sidecars=sidecars,
                remote_watermark=remote_watermark,
                is_engine_file=store_file_matcher(place.path, spec.files),
            )
        except MosaikError:
            raise
        except Exception as error:  # a driver may raise anything
            raise _refusal(error, shown) from error

    return share(key, options, open_, peer=peer)


def probe_store(
    spec: EngineSpec[O_contra], url: StorageURL, *, data_dir: Path | None, peer: bytes
) -> Probe | None:
    """See `EnginePlugin.probe`."""
    if spec.layout is Layout.NO_FILES:
        return None
    named, path = _named_path(spec, url, data_dir), _locate(spec, url, data_dir)
    shown = StorageURL.from_path(spec.scheme, named, url.query).text()
    try:
        sidecars = _beside(spec, url, data_dir)
        probe = Probe(shown, watermark=sidecars.watermark)
        if not path.exists():
            return probe_missing_path(probe, named)
        with suppress(StorageError):  # opening reports a corrupt or foreign watermark
            if is_invalidated_by_reboot(sidecars.watermark, peer, shown):
                return probe._replace(unsynced=True)
        if path.is_dir():
            empty = all(each in sidecars for pattern in spec.files for each in path.glob(pattern))
        else:
            empty = not path.stat().st_size
    except OSError as error:
        raise _refusal(error, shown) from error
    return probe._replace(missing=f"{named} is empty") if empty else probe


def probe_missing_path(probe: Probe, path: Path) -> Probe:
    """Complete the probe of a store whose path does not exist."""
    for link in (path, *path.parents):
        if link.is_symlink() and not link.exists():
            why = f"{link} is a symbolic link to {link.readlink()}, which does not exist"
            return probe._replace(missing=why, dangling=True)
    return probe._replace(missing=f"{path} does not exist")


def examine_store(spec: EngineSpec[O_contra], url: StorageURL, *, data_dir: Path | None) -> None:
    """See `EnginePlugin.examine`."""
    if spec.inspect is None or spec.layout is Layout.NO_FILES:
        return
    path = _locate(spec, url, data_dir)
    sidecars = _beside(spec, url, data_dir)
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
    with _held(spec, url, data_dir) as (place, shown):
        engine = register_engine(_connect(spec, place, options, shown))
        try:
            return read_owner(engine, shown)
        finally:
            close_engine(engine)


def read_store_format(
    spec: EngineSpec[O_contra], url: StorageURL, options: O_contra, *, data_dir: Path | None
) -> Schema:
    """See `EnginePlugin.format`."""
    with _held(spec, url, data_dir) as (place, _):
        if spec.schema is not None:
            return spec.schema(place, options)
        # An older one would have to be written anew; there is none yet.
        return Schema(str(FORMAT), str(FORMAT))


@contextmanager
def _held(
    spec: EngineSpec[O_contra], url: StorageURL, data_dir: Path | None
) -> Generator[tuple[Location, str]]:
    """A closed store's place, and its URL for messages, while nobody else may open it.

    Raises:
        StorageUnavailable: there is no store.
        StorageLocked: it is open.
    """
    with ExitStack() as held:
        if spec.layout is Layout.NO_FILES:
            place, shown = Location(url=url), url.text()
        else:
            path = _locate(spec, url, data_dir)
            place, shown = Location(url=url, path=path), f"{spec.scheme}://{path}"
            sidecars = _beside(spec, url, data_dir)
            if not path.exists():
                raise StorageUnavailable("there is no store", url=shown)
            if not sidecars.exists:
                raise StorageUnavailable(
                    f"this is not a store of mosaik: neither {sidecars.lock.name} nor "
                    f"{sidecars.watermark.name} lies there",
                    url=shown,
                )
            held.callback(StoreLock(sidecars.lock).release)
            held.callback(track_files(store_file_matcher(path, spec.files)))
            require_not_invalidated(sidecars.watermark, shown)
        try:
            yield place, shown
        except MosaikError:
            raise
        except Exception as error:  # as above
            raise _refusal(error, shown) from error


def _require_ours(
    place: Location, sidecars: SidecarFiles, files: Sequence[str], shown: str
) -> None:
    """Leaves somebody else's database alone: to open it would change it, and to make it anew would remove it.

    Raises:
        StorageUnavailable: it is somebody else's.
    """
    path = place.path
    if path is None or sidecars.exists:
        return
    candidates = (
        [each for pattern in files for each in path.glob(pattern)] if path.is_dir() else [path]
    )
    theirs = next((each for each in candidates if each.is_file() and each.stat().st_size), None)
    if theirs is not None:
        raise StorageUnavailable(
            f"{theirs.name} is not of a store of mosaik, since neither {sidecars.lock.name} nor "
            f"{sidecars.watermark.name} lies beside it; name another place, or put back what belongs to this "
            "one",
            url=shown,
        )


def measure_store(spec: EngineSpec[O_contra], url: StorageURL, *, data_dir: Path | None) -> int:
    """See `EnginePlugin.size`."""
    if spec.layout is Layout.NO_FILES:
        return 0
    path = _locate(spec, url, data_dir)
    if spec.layout is Layout.DIRECTORY:
        files = [each for each in path.rglob("*") if each.is_file()]
    else:
        # What engines put beside their file begins with its name, as ours do.
        files = [path, *path.parent.glob(f"{escape(path.name)}[-.]*")]
    return sum(each.stat().st_blocks * 512 for each in files if each.is_file())


def _remove(path: Path, sidecars: SidecarFiles, files: Sequence[str]) -> None:
    """Removes a store, so that it is made anew: of what the engine had not synced any mixture may be there,
    with which it might not open, or end the process. Other things may lie in its directory, such as a key."""
    if path.is_dir():
        for each in [found for pattern in files for found in path.glob(pattern)]:
            if each.is_dir() and not each.is_symlink():
                shutil.rmtree(each)
            elif each not in sidecars:
                each.unlink()
    else:
        # What lies beside it is of no use to the engine without it, and may be somebody else's.
        path.unlink(missing_ok=True)
    sync_directory(sidecars.watermark.parent)
    # Last, for it says that all this is to be done.
    sidecars.watermark.unlink()


def _connect(spec: EngineSpec[O_contra], place: Location, options: O_contra, shown: str) -> Engine:
    with require_driver(spec, shown):
        return spec.connect(place, options)


@contextmanager
def require_driver(spec: EngineSpec[O_contra], shown: str) -> Generator[None]:
    """Whatever is done here needs the backend's driver.

    Raises:
        StorageUnavailable: it cannot be imported.
    """
    try:
        yield
    except ImportError as error:
        hint = f"; to add it: {spec.install}" if spec.install else ""
        raise StorageUnavailable(
            f"the {spec.scheme} backend needs the module {error.name!r}, which cannot be imported"
            f"{hint}",
            url=shown,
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
    """An environment of an engine, without sharing it in the process.

    Args:
        connect: opens the engine; called once the lock is held.
        key, url: what the environment shows of itself.
        peer: the node's id.
        beside: where lock and watermark lie; None for a store without files.
        notes: where the watermark of a store that is elsewhere lies; None when there is to be none.
        is_engine_file: recognises the engine's files by their resolved path, so that forked children do not
            keep them open.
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
            record, watermark = claim(engine, peer, url, engine.describe().sync, path)
        if watermark is not None:
            undo.callback(watermark.close)
        store = EngineStore(
            engine,
            key=key,
            url=url,
            record=record,
            watermark=watermark,
            released=lambda clean: _release(clean, watermark, lock, untrack),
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
    clean: bool, watermark: Watermark | None, lock: StoreLock | None, untrack: Callable[[], object]
) -> None:
    try:
        if watermark is not None:
            with closing(watermark):
                if clean and watermark.header.sync is SyncMode.OS:
                    watermark.write_header(watermark.header._replace(clean=True))
    finally:
        untrack()
        if lock is not None:
            lock.release()


def _beside(spec: EngineSpec[O_contra], url: StorageURL, data_dir: Path | None) -> SidecarFiles:
    """Where a store's lock and watermark are. They stay with the link if only the store's file was moved.

    Raises:
        StorageUnavailable: files of the engine, such as a write-ahead log, stayed with the link too.
    """
    named, path = _named_path(spec, url, data_dir), _locate(spec, url, data_dir)
    at_target, at_link = SidecarFiles.of(path, spec.layout), SidecarFiles.of(named, spec.layout)
    if spec.layout is not Layout.FILE or not os.path.islink(named):
        return at_target
    if at_target.watermark.exists() or not at_link.watermark.exists():
        return at_target
    for left in named.parent.glob(f"{escape(named.name)}-*"):
        if left.is_file() and left.stat().st_size:
            raise StorageUnavailable(
                f"the store was moved without {left}, which may hold acknowledged entries; move that "
                f"file to {path}{left.name.removeprefix(named.name)}",
                url=str(url),
            )
    return at_link


def _named_path(spec: EngineSpec[O_contra], url: StorageURL, data_dir: Path | None) -> Path:
    """The store's path before symbolic links are resolved."""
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


def _refusal(error: Exception, url: str) -> StorageUnavailable | StorageFull:
    """A failed write or sync of an opening, which is the kernel's error or the driver's own."""
    if isinstance(error, OSError) and error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return StorageFull("no space to open the store", url=url)
    return StorageUnavailable(f"the store cannot be opened: {error}", url=url)


def _make_directory(path: Path) -> None:
    try:
        make_directory(path)
        # It may be there only since a process made it that was killed before it could sync its name. Who
        # may not look into the directory above has made nothing in it.
        with suppress(PermissionError):
            sync_directory(path.parent)
    except OSError as error:
        raise StorageUnavailable(
            f"the directory {path} cannot be made: {error.strerror}; make it writable by this user, or "
            f"name another"
        ) from error
