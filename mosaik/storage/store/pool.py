"""The pool of stores that are open in this process. Groups that name the same store share it."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from threading import Lock
from typing import Any, Final, TypeVar, overload
from weakref import WeakValueDictionary

import msgspec

from mosaik.errors import ConfigError, StorageClosed, StorageError, StorageLocked
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import WriteBatch
from mosaik.primitives.ids import short
from mosaik.storage.contract import (
    Description,
    GroupLog,
    LogIdentity,
    Repairable,
    Store,
)
from mosaik.storage.store.fork_safety import ForkSafeLock

C = TypeVar("C")


class _PoolEntry:
    """An open store and the number of its handles."""

    __slots__ = ("options", "peer", "store", "users")

    def __init__(self, store: Store, options: msgspec.Struct, peer: bytes) -> None:
        self.store: Final = store
        self.options: Final = options
        self.peer: Final = peer
        self.users = 0


_table: Final[dict[str, _PoolEntry]] = {}
#: One lock per store key, held while that store opens or closes, so that it is not opened twice. A
#: single lock would let one unresponsive server block all other stores for half a minute.
_store_locks: Final[WeakValueDictionary[str, ForkSafeLock]] = WeakValueDictionary()
_lock: Final = Lock()


def _store_lock(key: str) -> ForkSafeLock:
    with _lock:
        return _store_locks.setdefault(key, ForkSafeLock())


def _clear_in_child() -> None:
    # The parent's stores are not the child's. If the child opens one, it must run into the parent's
    # file lock.
    _table.clear()
    _lock.release()


os.register_at_fork(
    before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_clear_in_child
)


def share(
    key: str, options: msgspec.Struct, open_: Callable[[], Store], *, peer: bytes
) -> SharedStore:
    """Return a handle of the store with this key, and open the store if this process has not yet.

    A store that is poisoned, or was closed through `GroupLog.store`, is no longer shared. It is
    opened again.

    Args:
        key: Identifies the store within this process.
        options: The store's options. All handles must use the same ones.
        open_: Opens the store.
        peer: The node's id.

    Raises:
        ConfigError: This process has the store open with other options.
        StorageLocked: This process has the store open for another node.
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
                url=opened.store.describe().url,
            )
        elif opened.options != options:
            raise ConfigError(
                f"{opened.store.describe().url} is open in this process with other "
                f"options: {_differences(opened.options, options)}. Groups that share a "
                "store must use the same options"
            )
        return SharedStore(key, opened)


def is_open(key: str) -> bool:
    """Return True if the store with this key is open and usable in this process. Blocks."""
    with _store_lock(key):
        opened = _table.get(key)
        return opened is not None and not _is_unusable(opened.store)


def _is_unusable(store: Store) -> bool:
    if store.poisoned is not None or bool(getattr(store, "closed", False)):
        return True
    check: Callable[[], None] | None = getattr(store, "check", None)
    try:
        if check is not None:  # A remote session may have ended while the store was idle.
            check()
    except StorageError:
        return True
    return False


def _differences(old: msgspec.Struct, new: msgspec.Struct) -> str:
    before, after = msgspec.structs.asdict(old), msgspec.structs.asdict(new)
    return ", ".join(
        f"{name}={before.get(name)} there and {name}={value} here"
        for name, value in after.items()
        if before.get(name) != value
    )


class SharedStore:
    """One user's handle of a shared store. Closing the last handle closes the store.

    `Store` and `Repairable` document its methods.

    Attributes:
        shared: The underlying store, which is the same object for all handles.
    """

    def __init__(self, key: str, opened: _PoolEntry) -> None:
        self._key = key
        self._opened: _PoolEntry | None = opened
        self.shared: Final = opened.store
        opened.users += 1

    @property
    def key(self) -> str:
        return self._key

    @property
    def poisoned(self) -> BaseException | None:
        return self.shared.poisoned

    @overload
    def log(self, identity: LogIdentity, decode: None = None) -> GroupLog[Any]: ...
    @overload
    def log(self, identity: LogIdentity, decode: Callable[[bytes], C]) -> GroupLog[C]: ...
    def log(
        self, identity: LogIdentity, decode: Callable[[bytes], Any] | None = None
    ) -> GroupLog[Any]:
        return self._require_open().log(identity, decode)

    def logs(self) -> list[LogIdentity]:
        return self._require_open().logs()

    def commit(self, batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]) -> None:
        self._require_open().commit(batches)

    def verify(self, log: GroupLog[Any], report: Callable[[int], None] | None = None) -> None:
        self._require_open().verify(log, report)

    def first_corrupt(self, identity: LogIdentity, index: int) -> int:
        shared = self._require_open()
        return shared.first_corrupt(identity, index) if isinstance(shared, Repairable) else index

    def repair(self, identity: LogIdentity, entries: Sequence[Entry[Any]]) -> bool:
        shared = self._require_open()
        return isinstance(shared, Repairable) and shared.repair(identity, entries)

    def read_for_repair(self, identity: LogIdentity, first: int, limit: int) -> list[Entry[Any]]:
        shared = self._require_open()
        return (
            shared.read_for_repair(identity, first, limit) if isinstance(shared, Repairable) else []
        )

    def discard_covered(self, identity: LogIdentity) -> bool:
        shared = self._require_open()
        return isinstance(shared, Repairable) and shared.discard_covered(identity)

    def mark_faulty(self, identity: LogIdentity, first: int) -> bool:
        shared = self._require_open()
        return isinstance(shared, Repairable) and shared.mark_faulty(identity, first)

    def describe(self) -> Description:
        return self.shared.describe()

    def idle(self) -> None:
        self._require_open().idle()

    def close(self) -> None:
        with _store_lock(self._key):
            opened, self._opened = self._opened, None
            if opened is None:
                return
            opened.users -= 1
            if opened.users:
                return
            if _table.get(self._key) is opened:
                del _table[self._key]
            opened.store.close()

    def _require_open(self) -> Store:
        if self._opened is None:
            raise StorageClosed("this handle of the store is closed", url=self.describe().url)
        return self.shared

    def __enter__(self) -> SharedStore:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"SharedStore({self.shared!r})"
