"""The three durable engines, opened directly, without the store framework."""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from mosaik.storage.engine import Engine

__all__ = ["ENGINES", "LOG", "OTHER_LOG", "OpenEngine", "opened"]

LOG: Final = b"a" * 32
OTHER_LOG: Final = b"b" * 32

OpenEngine = Callable[[Path], Engine]


def _sqlite(path: Path) -> Engine:
    from mosaik.storage.backends.sqlite.engine import SqliteEngine

    return SqliteEngine(path / "store.db", "test")


def _lmdb(path: Path) -> Engine:
    from mosaik.storage.backends.lmdb.engine import LmdbEngine, LmdbOptions

    return LmdbEngine(path, LmdbOptions(), "test")


def _rocksdb(path: Path) -> Engine:
    from mosaik.storage.backends.rocksdb.engine import RocksdbEngine, RocksdbOptions

    return RocksdbEngine(path, RocksdbOptions(), "test")


ENGINES: Final[dict[str, OpenEngine]] = {"sqlite": _sqlite, "lmdb": _lmdb, "rocksdb": _rocksdb}


@contextmanager
def opened(name: str, path: Path) -> Generator[Engine]:
    """Open an engine and sync it, as the framework does."""
    engine = ENGINES[name](path)
    try:
        engine.sync()
        yield engine
    finally:
        engine.close()
