"""The built-in stores as classes that implement `Storage`.

Each class stands for a URL. mosaik opens an instance through that URL, so the class and the URL
produce the same files, and all groups in the store share one sync. Only a URL takes options.

An application may also wrap an instance, override a method in a subclass, or call the `Storage`
methods itself. The data is then laid out differently (`mosaik.storage.adapter.builtin`), and
a store written in one way cannot be opened in the other.
"""

import os
from contextlib import ExitStack
from pathlib import Path

from mosaik.errors import ConfigError
from mosaik.storage.adapter.builtin import LogStore
from mosaik.storage.backends.memory import MemoryEngine
from mosaik.storage.engine import Engine
from mosaik.storage.url import StorageURL


class InMemoryLogStore(LogStore):
    """A volatile store, the same as ``"memory"``. It is the default if no storage is configured."""

    durable: bool = False
    _plugin = ("mosaik.storage.backends.memory", "plugin")

    def __init__(self) -> None:
        super().__init__(StorageURL(scheme="memory"))

    def _connect(self, resources: ExitStack) -> Engine:
        engine = MemoryEngine()
        resources.callback(engine.close)
        return engine


class SqliteLogStore(LogStore):
    """A store in an SQLite file, the same as ``sqlite:///path``.

    Args:
        path: The database file. A relative path is resolved immediately, against the working
            directory.

    Raises:
        ConfigError: ``path`` is empty, or is a URL.
    """

    _plugin = ("mosaik.storage.backends.sql.sqlite", "sqlite")

    def __init__(self, path: str | os.PathLike[str]) -> None:
        super().__init__(_url("sqlite", path))


class LmdbLogStore(LogStore):
    """A store in an LMDB directory, the same as ``lmdb:///path``. Needs the ``lmdb`` extra.

    Args:
        path: The directory. A relative path is resolved immediately, against the working directory.

    Raises:
        ConfigError: ``path`` is empty, or is a URL.
    """

    _plugin = ("mosaik.storage.backends.lmdb.engine", "plugin")

    def __init__(self, path: str | os.PathLike[str]) -> None:
        super().__init__(_url("lmdb", path))


class RocksDbLogStore(LogStore):
    """A store in a RocksDB directory, the same as ``rocksdb:///path``. Needs the ``rocksdb`` extra.

    Args:
        path: The directory. A relative path is resolved immediately, against the working directory.

    Raises:
        ConfigError: ``path`` is empty, or is a URL.
    """

    _plugin = ("mosaik.storage.backends.rocksdb.engine", "plugin")

    def __init__(self, path: str | os.PathLike[str]) -> None:
        super().__init__(_url("rocksdb", path))


def _url(scheme: str, path: str | os.PathLike[str]) -> StorageURL:
    if not _is_path(path):
        raise ConfigError(
            f"a {scheme} store class takes a file system path; pass a URL to with_log_storage directly"
        )
    return StorageURL.from_path(scheme, Path(path).absolute())


def _is_path(path: object) -> bool:
    return isinstance(path, os.PathLike) or (
        isinstance(path, str) and path != "" and "://" not in path
    )
