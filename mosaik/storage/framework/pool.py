"""`Store`, and the pool through which the groups of one process share a store that they all name."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, overload
from weakref import WeakValueDictionary

import msgspec

from mosaik._system.forks import ForkSafeLock, in_forked_child
from mosaik._system.holders import Held, this_process
from mosaik._util.urls import mask_option
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError, StorageClosed, StorageError, StorageLocked
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage.contract import Description, LogIdentity
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.options import keywords_of


class _PoolEntry:
    """An open store and the number of its handles."""

    __slots__ = ("options", "peer", "store", "users")

    def __init__(self, store: EngineStore, options: msgspec.Struct, peer: bytes) -> None:
        self.store: Final = store
        self.options: Final = options
        self.peer: Final = peer
        self.users = 0


_table: Final[dict[str, _PoolEntry]] = {}
#: One lock per store key, held while that store opens or closes, so that it is not opened twice. A
#: single lock would let one unresponsive server block all other stores for half a minute.
_store_locks: Final[WeakValueDictionary[str, ForkSafeLock]] = WeakValueDictionary()
_lock: Final = ForkSafeLock()


def _store_lock(key: str) -> ForkSafeLock:
    with _lock:
        return _store_locks.setdefault(key, ForkSafeLock())


# The parent's stores are not the child's. If the child opens one, it must run into the parent's file lock.
in_forked_child(_table.clear)


def share(
    key: str, options: msgspec.Struct, open_: Callable[[], EngineStore], *, peer: bytes
) -> Store:
    """Return a handle of the store with this key, and open the store if this process has not yet.

    If the open store has become unusable, for example after a failed write, it is opened again.
    """
    with _store_lock(key):
        opened = _table.get(key)
        if opened is not None and _is_unusable(opened.store):
            opened = None
        if opened is None:
            opened = _PoolEntry(open_(), options, peer)
            _table[key] = opened
        elif opened.peer != peer:
            raise StorageLocked(
                f"node {short(opened.peer)} in this process has this store open; give each node a store "
                f"of its own",
                url=opened.store.url,
            ) from Held(opened.store.url, this_process())
        elif opened.options != options:
            raise ConfigError(
                f"{opened.store.url} is open in this process with other "
                f"options: {_differences(opened.options, options)}. Groups that share a "
                "store must use the same options"
            )
        opened.users += 1
        return Store(opened.store, partial(_release, key, opened))


def _release(key: str, opened: _PoolEntry) -> None:
    """Drop one handle. The caller holds the store's lock."""
    opened.users -= 1
    if not opened.users:
        if _table.get(key) is opened:
            del _table[key]
        opened.store.close()


def is_open(key: str) -> bool:
    """Return True if the store with this key is open and usable in this process. Blocks."""
    with _store_lock(key):
        opened = _table.get(key)
        return opened is not None and not _is_unusable(opened.store)


def _is_unusable(store: EngineStore) -> bool:
    if store.closed:
        return True
    try:
        if store.is_remote:  # The session may have ended while the store was idle.
            store.check()
    except StorageError:
        return True
    return False


def _differences(old: msgspec.Struct, new: msgspec.Struct) -> str:
    before, after = keywords_of(old), keywords_of(new)
    return ", ".join(
        f"{name}={mask_option(name, str(before.get(name)))} there and "
        f"{name}={mask_option(name, str(after.get(name)))} here"
        for name in after | before
        if before.get(name) != after.get(name)
    )


class Store:
    """A handle of an open database that holds the logs of one node's groups.

    `open_storage` returns one. The users of a store in one process share it, and closing the last
    handle closes the database. Every method may block.
    """

    def __init__(self, shared: EngineStore, release: Callable[[], None] | None = None) -> None:
        #: The same object for all handles. It also has the operations for repair and maintenance.
        self.shared: Final = shared
        self._release = release or shared.close
        self._lock = _store_lock(shared.key)
        self._closed = False

    @property
    def key(self) -> str:
        """A string that is equal for all handles of the same store, such as the engine and real path."""
        return self.shared.key

    @property
    def poisoned(self) -> BaseException | None:
        """The error, such as a failed write, after which the store refuses all calls, or None."""
        return self.shared.poisoned

    @overload
    def log(self, identity: LogIdentity, decode: None = None) -> GroupLog[Any]: ...
    @overload
    def log[C](self, identity: LogIdentity, decode: Callable[[bytes], C]) -> GroupLog[C]: ...
    def log(
        self, identity: LogIdentity, decode: Callable[[bytes], Any] | None = None
    ) -> GroupLog[Any]:
        """Open a group's log, and create it if it does not exist. Does not scan the entries.

        Args:
            identity: The group and node that the log belongs to.
            decode: The function with which `Entry.command` decodes the entries that are read.

        Raises:
            StorageMismatch: The store belongs to another node, or it holds a log with the same group key and
                state machine but other group settings.
            CorruptEntry: An acknowledged entry at the end of the log is missing or corrupt.
        """
        return self._require_open().log(identity, decode)

    def logs(self) -> list[LogIdentity]:
        """Return the identities of all logs in the store.

        Raises:
            CorruptEntry: An acknowledged log is missing, or its metadata is corrupt.
        """
        return self._require_open().logs()

    def commit(self, batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]) -> None:
        """Write the batches of several logs in one atomic transaction with one sync.

        Every batch is validated before the transaction begins.

        Args:
            batches: Pairs of a log of this store and its batch. A log may occur only once.

        Raises:
            StorageError: As for `GroupLog.write`.
        """
        self._require_open().commit(batches)

    def verify(self, log: GroupLog[Any], report: Callable[[int], None] | None = None) -> None:
        """Read and verify every entry of a log.

        Args:
            log: A log of this store.
            report: Called periodically with the index reached.

        Raises:
            CorruptEntry: For the first corrupt entry.
        """
        self._require_open().verify(log, report)

    def describe(self) -> Description:
        """Return the store's effective configuration."""
        return self.shared.describe()

    def idle(self) -> None:
        """Do deferred work, such as saving how far each log was acknowledged.

        The store's writer thread calls this when it has nothing else to do.
        """
        self._require_open().idle()

    def close(self) -> None:
        """Close the store. Calling this again does nothing."""
        with self._lock:
            if not self._closed:
                self._closed = True
                self._release()

    def _require_open(self) -> EngineStore:
        if self._closed:
            raise StorageClosed("this handle of the store is closed", url=self.describe().url)
        return self.shared

    def __enter__(self) -> Store:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"Store({self.shared!r})"
