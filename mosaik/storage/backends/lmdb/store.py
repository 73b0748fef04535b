"""`LmdbLogStore`. Importing it loads neither the engine nor its driver."""

import os

from mosaik.storage.adapter.builtin import LogStore, file_url
from mosaik.storage.protocol import C_contra


class LmdbLogStore(LogStore[C_contra]):
    """A `Storage` in an LMDB directory, the same as ``lmdb:///path``. Needs the ``lmdb`` extra.

    Args:
        path: The directory. A relative path is resolved immediately, against the working directory.
        map_size: The initial size of the memory map, in bytes or as in ``"8GiB"``. It grows
            automatically. The default is 256 MiB, and 1 MiB on Windows.
        max_map_size: The size beyond which writes fail with `StorageFull`. The default is 1 TiB.

    Raises:
        ConfigError: ``path`` is empty or is a URL, or an option is invalid.
    """

    _plugin = "mosaik.storage.backends.lmdb.engine:plugin"

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        map_size: int | str | None = None,
        max_map_size: int | str | None = None,
    ) -> None:
        super().__init__(file_url("lmdb", path, map_size=map_size, max_map_size=max_map_size))
