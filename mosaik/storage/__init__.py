"""Log storage: the contract, the built-in backends, and the interfaces for adding a backend.

To choose a store, pass a built-in one such as `LmdbLogStore`, or a URL, to ``with_log_storage``.

To write a store, implement one of two interfaces:

- `Storage` is the simplest: one class with five methods that holds one group's log.
- `Engine`, registered with `EnginePlugin`, holds the logs of many groups and syncs them together.
  The built-in backends use it.

`open_storage` opens a store, `Store.log` opens a group's log in it, and `Writer` runs the blocking
calls off the event loop.

``docs/how-to/write-a-store.md`` has examples, and ``docs/explanation/storage.md`` explains the
guarantees.
"""

from mosaik.storage.autogenerate import skip_mosaik_tables
from mosaik.storage.contract import Capability, Description, LogIdentity
from mosaik.storage.engine import SEGMENT_SIZE, Change, Engine, Layout, Location
from mosaik.storage.log_stores import (
    InMemoryLogStore,
    LmdbLogStore,
    RocksDbLogStore,
    SqliteLogStore,
)
from mosaik.storage.plugin import EnginePlugin
from mosaik.storage.protocol import Batch, Storage
from mosaik.storage.registry import (
    Backend,
    examine_storage,
    list_backends,
    open_existing,
    open_storage,
)
from mosaik.storage.store.log import GroupLog
from mosaik.storage.store.pool import Store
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
    "RocksDbLogStore",
    "Seconds",
    "Size",
    "SqliteLogStore",
    "Storage",
    "StorageURL",
    "Store",
    "Writer",
    "examine_storage",
    "list_backends",
    "open_existing",
    "open_storage",
    "skip_mosaik_tables",
]
