"""Open engines in forked processes: a child leaves its parent's alone, even when it ends.

A driver's handle does not know that it was copied by a fork. When an interpreter ends it frees its objects,
and a handle that is freed closes its store. SQLite's writes the log back and removes it, although the parent
holds the lock and goes on appending to what is then no file any more: what the parent acknowledges from then
on is gone. RocksDB's waits for threads that no fork copies, for ever.

So a child never frees an engine that was open when it was forked. Each gets a reference that nobody owns,
which also keeps all that it refers to: connections, their pool, cursors. The kernel takes it all back with
the process.

Nor may it wait for a lock that another thread of its parent held when it was forked: nobody in the child will
ever release that.
"""

from __future__ import annotations

import ctypes
import os
import weakref
from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from threading import RLock
from typing import Final

from mosaik.storage.engine import Engine

__all__ = ["ForkSafeLock", "close_engine", "register_engine", "store_file_matcher"]

#: What engines append to the name of a store's file for the files that they keep open.
_SIDECARS: Final = ("", "-wal", "-shm", "-journal", ".wal", ".db")

#: By identity, since an engine need be neither hashable nor weakly referable.
_open: Final[dict[int, Engine]] = {}


class ForkSafeLock:
    """A lock that a forked child finds free."""

    def __init__(self) -> None:
        self._lock = RLock()
        _guards.add(self)

    def renew(self) -> None:
        """Forgets who holds it."""
        self._lock = RLock()

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()


_guards: Final[weakref.WeakSet[ForkSafeLock]] = weakref.WeakSet()


def register_engine(engine: Engine) -> Engine:
    """Notes that an engine is open; returns it."""
    _open[id(engine)] = engine
    return engine


def close_engine(engine: Engine) -> None:
    """Closes an engine."""
    try:
        engine.close()
    finally:
        _open.pop(id(engine), None)


def store_file_matcher(
    store: Path | None, patterns: Sequence[str] = ("*",)
) -> Callable[[Path], bool]:
    """Returns a test for the resolved paths of a store's files; see `mosaik._util.descriptors`.

    Args:
        store: the store's file or directory; None if it has no files.
        patterns: the names of the engine's files in a directory. The application's may lie next to them.
    """
    if store is None:
        return lambda _: False
    root = store.resolve()
    names = {f"{root}{each}" for each in _SIDECARS}

    def matches(path: Path) -> bool:
        if str(path) in names:
            return True
        inside = path.relative_to(root).parts if path.is_relative_to(root) else ()
        return bool(inside) and any(fnmatchcase(inside[0], each) for each in patterns)

    return matches


def _leave_to_parent() -> None:
    for guard in list(_guards):
        guard.renew()
    for engine in _open.values():
        # No container would do: the end of an interpreter empties them all.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(engine))


os.register_at_fork(after_in_child=_leave_to_parent)
