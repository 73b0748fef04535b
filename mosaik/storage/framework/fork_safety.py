"""Protection of a process's open engines from its forked children.

Theory of operation
-------------------
A driver's handle does not know that a fork has copied it. When the child's interpreter exits, it
frees the handle, which closes the database. SQLite then checkpoints and deletes its write-ahead log
while the parent is still appending to it, so everything that the parent acknowledges afterwards is
lost. RocksDB waits forever for threads that the fork did not copy.

A child therefore never frees an engine that was open at the fork. It leaks one reference to each,
which also keeps the engine's connections, pools and cursors alive. The kernel reclaims them when
the process ends.
"""

import ctypes
from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from mosaik._system.forks import in_forked_child, notice_fork
from mosaik.storage.engine import Engine

#: The suffixes that engines append to a store's file name for the files that they keep open.
_SIDECARS: Final = ("", "-wal", "-shm", "-journal", ".wal", ".db")

#: The open engines by `id`, because an engine need not be hashable or weakly referenceable.
_open_engines: Final[dict[int, Engine]] = {}


def register_engine(engine: Engine) -> Engine:
    """Register an open engine so that a forked child never frees it, and return it."""
    notice_fork()
    _open_engines[id(engine)] = engine
    return engine


def close_engine(engine: Engine) -> None:
    """Close an engine and unregister it."""
    try:
        engine.close()
    finally:
        _open_engines.pop(id(engine), None)


def store_file_matcher(
    store: Path | None, patterns: Sequence[str] = ("*",)
) -> Callable[[Path], bool]:
    """Return a function that tells whether a resolved path is one of a store's files.

    Forked children must not keep those files open; see `mosaik._system.descriptors`. ``patterns`` name the
    engine's files in a directory, which may also hold the application's.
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


def _after_fork_in_child() -> None:
    for engine in _open_engines.values():
        # Holding the engine in a container is not enough: the interpreter clears those when it
        # exits.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(engine))


in_forked_child(_after_fork_in_child)
