"""The built-in storage backends: memory, LMDB, RocksDB, SQL databases, and user-written `Storage`
classes.

Each backend implements `Engine` and is registered under the ``mosaik.storage`` entry point group,
like a third-party backend. Drivers are imported only when a store is opened.
"""
