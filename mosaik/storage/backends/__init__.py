"""The built-in storage backends: memory, LMDB, RocksDB and SQL databases.

Each backend implements `Engine` and is registered under the ``mosaik.storage`` entry point group,
like a third-party backend. The entry point of an embedded one names its `Storage` class.
Drivers are imported only when a store is opened.
"""
