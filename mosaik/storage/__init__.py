"""Where logs are kept: the contract, the framework around engines, and how backends are found.

An application passes a built-in store such as `LmdbLogStore`, or its own `Storage`, to
``with_log_storage``. `Engine` with `EnginePlugin` is the lower level, on which the built-in backends stand.
``docs/how-to/write-a-store.md`` shows both, and ``docs/explanation/storage.md`` has the rules.

`open_storage` opens a store, `Store.log` opens a group's log in it, and `Writer` makes the
blocking calls off the event loop.
"""

from __future__ import annotations

from mosaik.storage.contract import (
    Capability,
    Description,
    GroupLog,
    LogIdentity,
    Repairable,
    Store,
    SyncMode,
)
from mosaik.storage.engine import SEGMENT_SIZE, Change, Engine, Layout, Location
from mosaik.storage.log_stores import (
    InMemoryLogStore,
    LmdbLogStore,
    RocksDbLogStore,
    SqliteLogStore,
)
from mosaik.storage.plugin import EnginePlugin, Plugin, WrapperPlugin
from mosaik.storage.protocol import Batch, Storage
from mosaik.storage.registry import (
    Backend,
    examine_storage,
    list_backends,
    open_existing,
    open_storage,
)
from mosaik.storage.url import Seconds, Size, StorageURL
from mosaik.storage.writer import Writer

__all__ = [
    "SEGMENT_SIZE",
    "Backend",
    "Batch",
    "Capability",
    "Change",
    "Description",
    "Engine",
    "EnginePlugin",
    "GroupLog",
    "InMemoryLogStore",
    "Layout",
    "LmdbLogStore",
    "Location",
    "LogIdentity",
    "Plugin",
    "Repairable",
    "RocksDbLogStore",
    "Seconds",
    "Size",
    "SqliteLogStore",
    "Storage",
    "StorageURL",
    "Store",
    "SyncMode",
    "WrapperPlugin",
    "Writer",
    "examine_storage",
    "list_backends",
    "open_existing",
    "open_storage",
]
