"""The golden stores in the plain layout: of a five-method plugin, and of subclasses that override ``read``.

``plain-layout-0.13.tar.xz`` holds what `record` wrote under 0.13.0. It is never recorded again.
"""

from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from examples.journal import Journal
from mosaik.primitives.encryption import using_keys
from mosaik.storage import LmdbLogStore, RocksDbLogStore, SqliteLogStore, open_storage
from tests.storage.golden.make import KEYS, PEER, fill


def _overriding_read(base: Any) -> type:
    def read(self: object, first: int, last: int) -> object:
        return base.read(self, first, last)

    return type(f"Reading{base.__name__}", (base,), {"read": read})


CLASSES: Final[Mapping[str, type]] = {
    "journal": Journal,
    "sqlite": _overriding_read(SqliteLogStore),
    "lmdb": _overriding_read(LmdbLogStore),
    "rocksdb": _overriding_read(RocksDbLogStore),
}


def record(directory: Path) -> None:
    """Create the stores, with the contents and directory names of the packed ones."""
    for place, keys, largest in (("release-0.13", (), 70_000), ("encrypted", KEYS, 700)):
        for name, cls in CLASSES.items():
            where = cls(str(directory / place / name))
            with using_keys(keys), closing(open_storage(where, peer=PEER)) as store:
                fill(store, largest)
