"""`RocksDbLogStore`. Importing it loads neither the engine nor its driver."""

import os

from mosaik.storage.adapter.builtin import LogStore, file_url
from mosaik.storage.protocol import C_contra


class RocksDbLogStore(LogStore[C_contra]):
    """A `Storage` in a RocksDB directory, the same as ``rocksdb:///path``. Needs the ``rocksdb`` extra.

    Args:
        path: The directory. A relative path is resolved immediately, against the working directory.
        write_buffer: How much collects in memory before a flush to a table file, in bytes or as in
            ``"16MiB"``. The default is 4 MiB.

    Raises:
        ConfigError: ``path`` is empty or is a URL, or an option is invalid.
    """

    _plugin = "mosaik.storage.backends.rocksdb.engine:plugin"

    def __init__(
        self, path: str | os.PathLike[str], *, write_buffer: int | str | None = None
    ) -> None:
        super().__init__(file_url("rocksdb", path, write_buffer=write_buffer))
