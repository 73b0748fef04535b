"""The SQLite backend: the engine, and the checks of its write-ahead log."""
