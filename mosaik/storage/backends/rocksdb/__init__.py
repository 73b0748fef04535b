"""The RocksDB backend: the engine, the checks that run before RocksDB opens, and their log parser."""
