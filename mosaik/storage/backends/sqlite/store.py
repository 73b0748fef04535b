"""`SqliteLogStore`. Importing it loads neither the engine nor its driver."""

import os

from mosaik.storage.adapter.builtin import LogStore, file_url
from mosaik.storage.protocol import C_contra


class SqliteLogStore(LogStore[C_contra]):
    """A `Storage` in an SQLite file, the same as ``sqlite:///path``.

    Args:
        path: The database file. A relative path is resolved immediately, against the working directory.

    Raises:
        ConfigError: ``path`` is empty or is a URL.
    """

    _plugin = "mosaik.storage.backends.sqlite.engine:plugin"

    def __init__(self, path: str | os.PathLike[str]) -> None:
        super().__init__(file_url("sqlite", path))
