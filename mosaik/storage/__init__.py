"""Log storage: the `Storage[Command]` protocol, the built-in stores, and plugins.

A log store is a class with five methods: ``open``, ``state``, ``read``, ``write`` and ``close``. They
block in a `Storage`, and are coroutines in an `AsyncStorage`. Pass an instance to
``with_log_storage``, or register the class so that a URL in the configuration selects it:

```toml
[project.entry-points."mosaik.storage"]
journal = "my_package:Journal"
```

`InMemoryLogStore`, `SqliteLogStore`, `LmdbLogStore` and `RocksDbLogStore` derive from `Storage`, and are
registered in this way. They take a shortcut: mosaik calls their `Engine`, which stores many entries
per row. A plugin can do the same with `EnginePlugin`.

`open_storage` opens a store, `Store.log` opens a group's log in it, and `Writer` runs the blocking
calls off the event loop.

``docs/how-to/write-a-store.md`` has examples, and ``docs/explanation/storage.md`` explains the
guarantees.
"""

from mosaik.storage.autogenerate import skip_mosaik_tables
from mosaik.storage.backends.lmdb.store import LmdbLogStore
from mosaik.storage.backends.memory.store import InMemoryLogStore
from mosaik.storage.backends.rocksdb.store import RocksDbLogStore
from mosaik.storage.backends.sqlite.store import SqliteLogStore
from mosaik.storage.contract import Capability, Description, LogIdentity
from mosaik.storage.engine import SEGMENT_SIZE, Change, Engine, Layout, Location
from mosaik.storage.framework.log import GroupLog
from mosaik.storage.framework.pool import Store
from mosaik.storage.plugin import EnginePlugin
from mosaik.storage.protocol import AsyncStorage, Batch, Storage
from mosaik.storage.registry import (
    Backend,
    examine_storage,
    list_backends,
    open_existing,
    open_storage,
)
from mosaik.storage.url import Seconds, Size, StorageURL
from mosaik.storage.writer import Writer

__all__ = [  # The reference page has this order.
    "Storage",
    "AsyncStorage",
    "Batch",
    "SEGMENT_SIZE",
    "Backend",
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
    "StorageURL",
    "Store",
    "Writer",
    "examine_storage",
    "list_backends",
    "open_existing",
    "open_storage",
    "skip_mosaik_tables",
]
