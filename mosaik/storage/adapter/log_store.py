"""`LogStore`: the base class of the built-in stores, and of any plugin that wants their layout.

Theory of operation
-------------------
A *backend* is a class that derives from `LogStore`, sets ``backend_spec``, and implements the *hooks*,
whose names begin with ``backend_``. `LogStore` builds the five methods of `Storage` on them. The prefix
leaves names such as ``commit`` to an application's subclass.

The data has one of two layouts, and each is refused where the other is expected:

- **Packed**, with many entries per row. This is what a URL, an object and most subclasses get. mosaik
  locks the files, takes a `Lease` on the object, and calls `open`, `write` and `close`. It reads through
  the hooks, because `read` and `state` cannot express this layout: each group has its own indexes and
  record. See `mosaik.storage.adapter.packed`.
- **Plain**, with one entry per row. A direct caller, a wrapper, or a subclass that overrides `read` or
  `state` may store bytes of its own, which cannot be packed. See `mosaik.storage.adapter.plain`.
"""

import os
from abc import abstractmethod
from collections.abc import Sequence
from contextlib import ExitStack
from inspect import getattr_static
from pathlib import Path
from typing import Any, ClassVar, Final

import msgspec

from mosaik._system.descriptors import track_files
from mosaik._system.fs import make_directory
from mosaik.errors import (
    ConfigError,
    StorageClosed,
    StorageLocked,
    StorageMismatch,
    StorageUnavailable,
)
from mosaik.storage.adapter import plain
from mosaik.storage.contract import Capability, Description
from mosaik.storage.engine import Change, Layout, Location
from mosaik.storage.framework.fork_safety import store_file_matcher
from mosaik.storage.framework.format.metadata import STORE_KEY
from mosaik.storage.framework.open import SidecarFiles, StoreLock
from mosaik.storage.options import read_options
from mosaik.storage.plugin import require_driver
from mosaik.storage.protocol import Batch, C_contra, Storage, is_conditional
from mosaik.storage.url import StorageURL


class _NoOptions(msgspec.Struct, frozen=True):
    """The options of a backend that has none."""


class BackendSpec(msgspec.Struct, frozen=True, kw_only=True):
    """What mosaik must know about a `LogStore` class before it opens a store.

    Attributes:
        scheme: The URL scheme, which is the entry point's name. It also names the store within a data
            directory.
        options: The frozen msgspec struct into which the URL's options are parsed.
        layout: Whether the store is a directory, a file or neither.
        suffix: The suffix of the store's name within a data directory, such as ``.db``.
        files: Glob patterns for the backend's own files in the store's directory. They tell an empty
            store from a used one.
        capabilities: The guarantees that the backend declares with its default options.
        drivers: The names of the modules that `LogStore.backend_open` imports.
        install: The shell command that installs them.
    """

    scheme: str
    options: type[msgspec.Struct] = _NoOptions
    layout: Layout = Layout.DIRECTORY
    suffix: str = ""
    files: Sequence[str] = ("*",)
    capabilities: frozenset[Capability] = frozenset()
    drivers: Sequence[str] = ()
    install: str = ""


class Commit(msgspec.Struct):
    """One transaction in the packed layout.

    Attributes:
        batch: What mosaik passes to ``write``.
        changes: What ``write`` passes to ``backend_commit``.
        is_done: That call has succeeded.
        failure: What it raised. It is not made again, since a failed sync must not be retried.
    """

    batch: Batch[Any]
    changes: Sequence[Change]
    is_done: bool = False
    failure: BaseException | None = None


class Lease(msgspec.Struct):
    """mosaik's use of a store in the packed layout.

    An override stands between mosaik and the methods of `LogStore`. So mosaik leaves each request here,
    and finds the true outcome here, whatever the override does with arguments and exceptions.

    Attributes:
        location, options: The arguments for ``backend_open``.
        is_connected: ``backend_open`` has succeeded, and ``backend_close`` is still to be called.
        is_serving: Opening has ended, and closing has not begun.
        failure: What ``backend_open`` raised.
        commit: The commit for which mosaik is now calling ``write``.
    """

    location: Location
    options: Any
    is_connected: bool = False
    is_serving: bool = False
    failure: BaseException | None = None
    commit: Commit | None = None


class LogStore(Storage[C_contra]):
    """A `Storage` that keeps many entries per row, which is faster with large batches.

    A derived class sets `backend_spec` and implements the ``backend_`` methods. It stores two kinds of
    opaque value for each log: *segments* of consecutive entries, by the index of their first entry, and
    one *meta*. mosaik calls these methods one at a time, but not always from the same thread. An
    application never calls or overrides them.

    Args:
        path: The store's file or directory. A relative path is resolved immediately, against the
            working directory. With `Layout.NO_FILES` it is the server's URL, or None for memory.
        **options: The options of the store's URL. One that is None keeps its default.

    Attributes:
        backend_spec: The backend's scheme, options and files.
        url: The URL that names the same store.

    Raises:
        ConfigError: ``path`` or an option is invalid.
    """

    durable: bool = True
    backend_spec: ClassVar[BackendSpec]
    #: mosaik's lease, or what a store in the plain layout releases when it closes. None if it is closed.
    _backend_use: Lease | ExitStack | None = None

    def __init__(self, path: str | os.PathLike[str] | None = None, **options: object) -> None:
        _require_hooks_intact(type(self))
        self.url: Final = _url_of(self.backend_spec, path, options)
        read_options(self.url, self.backend_spec.options)

    @property
    def path(self) -> Path | None:
        """The store's file or directory; None if it has no files."""
        if not hasattr(self, "url"):  # `require_storage` reads the path before any other use.
            raise ConfigError(f"{type(self).__qualname__}.__init__() must call super().__init__()")
        return None if self.backend_spec.layout is Layout.NO_FILES else self.url.file_path()

    @property
    def options(self) -> Any:
        """The options in `url`, as the backend's struct."""
        return read_options(self.url, self.backend_spec.options)

    def open(self) -> None:
        """Lock and open the store, and create it if it does not exist.

        Raises:
            StorageMismatch: The store was written through its URL, and is now opened directly, by a
                wrapper, or by a subclass that overrides `read` or `state`.
            ConfigError: A packed store without files declares ``conditional``.
            StorageLocked, StorageUnavailable: As for `open_storage`.
        """
        use = self._backend_use
        if isinstance(use, Lease) and self.path is None and is_conditional(self):
            raise ConfigError(
                f"{type(self).__qualname__} declares conditional, but the packed layout has no state "
                "record, so two writers would overwrite each other. Derive from Storage, or remove "
                "the attribute and take a lock in backend_open()"
            )
        if use is None:
            self._backend_use = self.__open_plain()
        elif isinstance(use, Lease) and not use.is_serving:
            self.__open_packed(use)
        else:
            raise StorageLocked("this store is open already; close it first", url=self.url.text())

    def state(self) -> bytes | None:
        """Return the state record of the last batch, or None if no batch was ever written.

        Raises:
            StorageClosed: The store is not open.
        """
        self.__require_plain()
        return self.backend_meta(plain.STATE_KEY)

    def read(self, first: int, last: int) -> list[tuple[int, bytes]]:
        """Return the ``(index, data)`` pairs from ``first`` to ``last``, both included, in order.

        Raises:
            StorageClosed: The store is not open.
        """
        self.__require_plain()
        return plain.read_entries(self.backend_segments, first, last)

    def write(self, batch: Batch[C_contra]) -> None:
        """Apply a batch in one transaction, which a durable store syncs.

        Every commit of a group goes through this method. To observe them, override it and pass the
        same batch on. A subclass opens the data of its base class unless it overrides `read` or `state`.

        Raises:
            StorageFull: There is no space, and nothing was written.
            StorageClosed: The store is not open.
        """
        lease = self._backend_use
        if not isinstance(lease, Lease):
            self.__require_plain()
            self.backend_commit(plain.changes_of(self.backend_segments, batch))
            return
        commit = lease.commit
        if commit is None or batch is not commit.batch:
            raise batch_not_passed(self)
        if commit.failure is not None:
            raise commit.failure
        if commit.is_done:
            return  # An override has passed the batch on twice.
        try:
            self.backend_commit(commit.changes)
        except BaseException as error:
            commit.failure = error
            raise
        commit.is_done = True

    def close(self) -> None:
        """Close the database and release the lock, unless the store is closed or a group is using it."""
        use = self._backend_use
        if isinstance(use, ExitStack):
            self._backend_use = None
            use.close()
        # A forked child that closed a serving store would delete its parent's write-ahead log.
        elif use is not None and use.is_connected and not use.is_serving:
            use.is_connected = False
            self.backend_close()

    def rewrite(self) -> None:
        """Erase deleted entries from the files, for a purge of a wrapper or of a subclass that reads.

        A backend without ``backend_rewrite`` has None in place of this method.

        Raises:
            StorageFull: There is no room for the work.
            StorageClosed: The store is not open.
        """
        self.__require_plain()
        backend: Any = self
        backend.backend_rewrite()

    @abstractmethod
    def backend_open(self, location: Location, options: Any) -> None:
        """Import the driver and open the database at ``location``, which mosaik has locked.

        An object may be opened again, so set all its attributes here. Give them two leading
        underscores: they then collide with no subclass, and a copy or a pickle leaves them out.

        Args:
            location: Where to open. Use this and not `path`, which may lead through a symbolic link.
            options: An instance of `BackendSpec.options`.

        Raises:
            StorageUnavailable: The database cannot be opened. `backend_close` is not called.
            CorruptEntry: The database reports corruption. The index is 0.
        """

    @abstractmethod
    def backend_sync(self) -> None:
        """Make everything that can be read durable. This is called before the first read.

        After a failed ``fsync``, the kernel may consider pages clean that never reached the disk. So
        write again what was replayed from a write-ahead log.
        """

    @abstractmethod
    def backend_commit(self, changes: Sequence[Change]) -> None:
        """Apply all changes atomically, and return when they are synced. `write` calls this.

        Raises:
            StorageFull: Nothing was written. After any other exception the outcome is unknown.
        """

    @abstractmethod
    def backend_logs(self) -> list[bytes]:
        """Return the keys of all logs that have a meta."""

    @abstractmethod
    def backend_meta(self, log: bytes) -> bytes | None:
        """Return a log's meta, or None if it has none."""

    @abstractmethod
    def backend_segments(
        self, log: bytes, first: int, last: int, limit: int
    ) -> list[tuple[int, bytes]]:
        """Return ``(first index, data)`` pairs in ascending order: at least one, if the log has any.

        Args:
            log: The log's key.
            first: Start with the last segment that begins at or before this index, or else the first.
            last: Stop before a segment that begins after this index.
            limit: Stop after this many bytes have been collected.
        """

    @abstractmethod
    def backend_last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        """Return the ``(first index, data)`` of a log's last segment, or None if it has none."""

    @abstractmethod
    def backend_describe(self) -> Description:
        """Return the effective configuration, as read back from the database."""

    @abstractmethod
    def backend_close(self) -> None:
        """Close the database. This is not called if the process is killed."""

    def __open_packed(self, lease: Lease) -> None:
        if lease.failure is not None:
            raise lease.failure
        if lease.is_connected:
            return
        try:
            self.backend_open(lease.location, lease.options)
        except BaseException as error:
            lease.failure = error
            raise
        lease.is_connected = True

    def __open_plain(self) -> ExitStack:
        spec, path = self.backend_spec, self.path
        with ExitStack() as resources:
            if path is not None:
                lock = SidecarFiles.of(path, spec.layout).lock
                make_directory(lock.parent)
                resources.callback(StoreLock(lock).release)
                resources.callback(track_files(store_file_matcher(path, spec.files)))
            with require_driver(spec.scheme, spec.install, self.url.text()):
                self.backend_open(Location(url=self.url, path=path), self.options)
            resources.callback(self.backend_close)
            self.backend_sync()
            if self.backend_meta(STORE_KEY) is not None:
                raise StorageMismatch(
                    f"this store was written through its URL or a plain {spec.scheme} store class. "
                    "A wrapper, or a subclass that overrides read() or state(), uses another layout; "
                    "give it a new path and move the log with `mosaik log copy`",
                    url=self.url.text(),
                )
            return resources.pop_all()

    def __require_plain(self) -> None:
        if self._backend_use is None:
            raise StorageClosed("the store is not open; call open() first", url=self.url.text())
        if isinstance(self._backend_use, Lease):
            raise StorageUnavailable(
                f"mosaik is using this {type(self).__qualname__} in the packed layout, where read(), "
                "state() and rewrite() are not available. To use them, override read() too, and give "
                "the store a new path",
                url=self.url.text(),
            )

    def __init_subclass__(cls, **keywords: Any) -> None:
        super().__init_subclass__(**keywords)
        if is_backend(cls) and not hasattr(cls, "backend_rewrite"):
            backend: Any = cls
            backend.rewrite = None  # A purge takes the method as a promise.

    def __getstate__(self) -> dict[str, Any]:
        """Leave the connection out of a copy or a pickle, which is therefore closed."""
        private = ("_backend_use", f"_{backend_of(type(self)).__name__.lstrip('_')}__")
        return {name: value for name, value in vars(self).items() if not name.startswith(private)}

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.url}>"


def is_backend(cls: type) -> bool:
    """Return True for a class that is a backend itself, and not an application's subclass of one."""
    return LogStore in cls.__mro__ and isinstance(vars(cls).get("backend_spec"), BackendSpec)


def backend_of(cls: type[LogStore]) -> type[LogStore]:
    """Return the backend that a class is or derives from."""
    for each in cls.__mro__:
        if is_backend(each):
            return each
    raise ConfigError(
        f"{cls.__qualname__} derives from LogStore, so it must set backend_spec = BackendSpec(...)"
    )


def batch_not_passed(store: LogStore) -> StorageUnavailable:
    """Return the error for an override of ``write`` that drops or replaces its batch."""
    return StorageUnavailable(
        f"{type(store).__qualname__}.write() must pass the batch that it receives to super().write(). "
        "To change batches or to read the store, override read() too",
        url=store.url.text(),
    )


def _require_hooks_intact(cls: type[LogStore]) -> None:
    """Refuse a subclass that hides a hook. Its writes could be acknowledged without being stored."""
    backend = backend_of(cls)
    for hook in [name for name in dir(backend) if name.startswith("backend_")]:
        if getattr_static(cls, hook) is not getattr_static(backend, hook):
            raise ConfigError(
                f"{cls.__qualname__}.{hook} hides that of {backend.__qualname__}; rename it, or "
                "override open(), write() or close() instead"
            )


def _url_of(
    spec: BackendSpec, path: str | os.PathLike[str] | None, options: dict[str, object]
) -> StorageURL:
    query = {name: str(value) for name, value in options.items() if value is not None}
    if spec.layout is Layout.NO_FILES:
        url = StorageURL.parse(str(path or spec.scheme))
        return msgspec.structs.replace(url, query={**url.query, **query})
    if isinstance(path, os.PathLike) or (isinstance(path, str) and path and "://" not in path):
        return StorageURL.from_path(spec.scheme, Path(path).absolute(), query)
    raise ConfigError(
        f"a {spec.scheme} store class takes a file system path; pass a URL to with_log_storage directly"
    )
