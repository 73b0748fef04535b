"""A store with three logs, which this release and the previous one can both write and check."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.storage import (
    Batch,
    GroupLog,
    LmdbLogStore,
    LogIdentity,
    RocksDbLogStore,
    SqliteLogStore,
    Storage,
    Store,
    open_storage,
)

PEER: Final = b"p" * 32
CLASSES: Final[dict[str, Any]] = {
    "sqlite": SqliteLogStore,
    "lmdb": LmdbLogStore,
    "rocksdb": RocksDbLogStore,
}
GROUPS: Final = [
    LogIdentity(group=bytes([n]) * 32, peer=PEER, key=bytes([n]) * 32) for n in (1, 2, 3)
]
PRUNED: Final = 10
LAST: Final = 100


class Reversing(Storage):
    """A wrapper that stores bytes of its own."""

    durable = True

    def __init__(self, inner: Any) -> None:
        self.inner, self.path = inner, inner.path

    def open(self) -> None:
        self.inner.open()

    def state(self) -> bytes | None:
        found: bytes | None = self.inner.state()
        return found and found[::-1]

    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        return [(index, data[::-1]) for index, data in self.inner.read(first, last)]

    def write(self, batch: Batch) -> None:
        entries = [(index, data[::-1]) for index, data in batch.entries]
        self.inner.write(Batch(delete=batch.delete, entries=entries, state=batch.state[::-1]))

    def close(self) -> None:
        self.inner.close()


def opened(kind: str, scheme: str, path: Path) -> Store:
    """Open a store through its ``class``, or through a ``wrapper``."""
    store = CLASSES[scheme](path)
    return open_storage(Reversing(store) if kind == "wrapper" else store, peer=PEER)


def _entries(after: LogId, count: int) -> list[Entry[Any]]:
    found: list[Entry[Any]] = []
    previous = after.checksum
    for index in range(after.index + 1, after.index + count + 1):
        found.append(seal(EntryKind.COMMAND, index, 1, 1, b"%0300d" % index, previous))
        previous = found[-1].checksum
    return found


def append(log: GroupLog[Any], count: int) -> None:
    log.append(_entries(log.last_id, count))


def fill(store: Store) -> None:
    for identity in GROUPS:
        log = store.log(identity)
        log.write(WriteBatch(hard_state=replace(log.hard_state, term=7)))
        for count in (1, 48, 1, 1, 49):
            append(log, count)
        log.prune_prefix(PRUNED)
    store.idle()


def check(store: Store) -> None:
    assert sorted(each.group for each in store.logs()) == [each.group for each in GROUPS]
    for identity in GROUPS:
        log = store.log(identity)
        assert (log.hard_state.term, log.last_pruned.index, log.last_id.index) == (7, PRUNED, LAST)
        assert log.get_range(PRUNED + 1, LAST) == _entries(LogId(), LAST)[PRUNED:]
