"""Stores that this process has open: two groups that name the same one share it (rule 8)."""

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

__all__ = ["SharedStore", "is_open", "share"]

C = TypeVar("C")


class _Opened:
    """An environment and how many use it."""

    __slots__ = ("store", "options", "peer", "users")

    def __init__(self, store: Store, options: msgspec.Struct, peer: bytes) -> None:
        self.store: Final = store
        self.options: Final = options
        self.peer: Final = peer
        self.users = 0


_table: Final[dict[str, _Opened]] = {}
#: By key; held while that store opens or closes, so that two who ask for it do not open it twice. Each store
#: has its own, since a server may not answer for half a minute.
_doors: Final[WeakValueDictionary[str, ForkSafeLock]] = WeakValueDictionary()
_lock: Final = Lock()


def _door(key: str) -> ForkSafeLock:
    with _lock:
        return _doors.setdefault(key, ForkSafeLock())


def _disown() -> None:
    # What the parent has open is not the child's; asking for it, the child must meet the parent's lock.
    _table.clear()
    _lock.release()


os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_disown)


def share(
    key: str, options: msgspec.Struct, open_: Callable[[], Store], *, peer: bytes
) -> SharedStore:
    """A handle of the store with this key, which is opened if this process has not got it open.

    A poisoned opening is not shared any further, and neither is one that was closed by way of one of its
    logs (`GroupLog.environment`): who asks next gets a new one.

    Raises:
        ConfigError: it is open here with other options.
        StorageLocked: it is open here for another node.
    """
    with _door(key):
        opened = _table.get(key)
        if opened is not None and _is_over(opened.store):
            opened = None
        if opened is None:
            opened = _Opened(open_(), options, peer)
            _table[key] = opened
        elif opened.peer != peer:
            raise StorageLocked(
                f"node {short(opened.peer)} in this process has this store open; give each node a store "
                f"of its own",
                url=opened.store.describe().url,
            )
        elif opened.options != options:
            raise ConfigError(
                f"{opened.store.describe().url} is open in this process with other options: "
                f"{_differences(opened.options, options)}. Groups that share a store give the same ones"
            )
        return SharedStore(key, opened)


def is_open(key: str) -> bool:
    """Return True if this process has a usable opening of the store with this key. Blocks."""
    with _door(key):
        opened = _table.get(key)
        return opened is not None and not _is_over(opened.store)


def _is_over(store: Store) -> bool:
    if store.poisoned is not None or bool(getattr(store, "closed", False)):
        return True
    check: Callable[[], None] | None = getattr(store, "check", None)
    try:
        if check is not None:  # its session may have ended while nobody asked for anything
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
    """One user's handle of an environment; the last one that closes closes the store.

    Attributes:
        shared: the environment itself, the same object for all handles.
    """

    def __init__(self, key: str, opened: _Opened) -> None:
        self._key = key
        self._opened: _Opened | None = opened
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
        return self._usable().log(identity, decode)

    def logs(self) -> list[LogIdentity]:
        return self._usable().logs()

    def commit(self, batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]) -> None:
        self._usable().commit(batches)

    def verify(self, log: GroupLog[Any], report: Callable[[int], None] | None = None) -> None:
        self._usable().verify(log, report)

    def first_corrupt(self, identity: LogIdentity, index: int) -> int:
        shared = self._usable()
        return shared.first_corrupt(identity, index) if isinstance(shared, Repairable) else index

    def repair(self, identity: LogIdentity, entries: Sequence[Entry[Any]]) -> bool:
        shared = self._usable()
        return isinstance(shared, Repairable) and shared.repair(identity, entries)

    def read_for_repair(self, identity: LogIdentity, first: int, limit: int) -> list[Entry[Any]]:
        shared = self._usable()
        return (
            shared.read_for_repair(identity, first, limit) if isinstance(shared, Repairable) else []
        )

    def mark_faulty(self, identity: LogIdentity, first: int) -> bool:
        shared = self._usable()
        return isinstance(shared, Repairable) and shared.mark_faulty(identity, first)

    def describe(self) -> Description:
        return self.shared.describe()

    def idle(self) -> None:
        self._usable().idle()

    def close(self) -> None:
        with _door(self._key):
            opened, self._opened = self._opened, None
            if opened is None:
                return
            opened.users -= 1
            if opened.users:
                return
            if _table.get(self._key) is opened:
                del _table[self._key]
            opened.store.close()

    def _usable(self) -> Store:
        if self._opened is None:
            raise StorageClosed("the store was closed by this user", url=self.describe().url)
        return self.shared

    def __enter__(self) -> SharedStore:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"SharedStore({self.shared!r})"
