"""The built-in store classes, and a log to fill them with."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from mosaik.storage import (
    InMemoryLogStore,
    LmdbLogStore,
    RocksDbLogStore,
    SqliteLogStore,
    Storage,
    list_backends,
    open_storage,
)
from tests.storage.support import PEER, entries, identity

CLASSES: dict[str, Callable[[Path], Storage[Any]]] = {
    "memory": lambda _: InMemoryLogStore(),
    "sqlite": SqliteLogStore,
    "lmdb": LmdbLogStore,
    "rocksdb": RocksDbLogStore,
}


def make(scheme: str, path: Path) -> Storage[Any]:
    backend = next(each for each in list_backends() if each.scheme == scheme)
    if not backend.importable:
        pytest.skip(backend.problem)
    return CLASSES[scheme](path)


def append(where: str | Storage[Any], count: int) -> int:
    with closing(open_storage(where, peer=PEER)) as store:
        log = store.log(identity())
        log.append(entries(count, log.last_id))
        assert log.get_range(1, 99) == entries(log.last_id.index)
        return log.last_id.index
