"""Stores that every release since 0.13 can write and check."""

from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any, Final

from msgspec.structs import replace

from mosaik.primitives.encryption import EncryptionKey, using_keys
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


@contextmanager
def opened(kind: str, scheme: str, path: Path) -> Generator[Store]:
    """Open a store through its ``class``, the same way but ``encrypted``, or through a ``wrapper``."""
    store = CLASSES[scheme](path)
    keys = (EncryptionKey(bytes(range(32))),) if kind == "encrypted" else ()
    with (
        using_keys(keys),
        open_storage(Reversing(store) if kind == "wrapper" else store, peer=PEER) as it,
    ):
        yield it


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


def _large_logs(mebibytes: int) -> Iterator[tuple[LogIdentity, Iterator[list[Entry[Any]]]]]:
    """Yield twenty logs with their appends. Half of the bytes are in the first, with an entry of 3 MiB."""

    def appends(seed: int, size: int) -> Iterator[list[Entry[Any]]]:
        rng, index, checksum = Random(seed), 0, 0
        while size > 0:
            run: list[Entry[Any]] = []
            for _ in range(rng.choice([1, 1, 30, 500])):
                length = 3 << 20 if (seed, index) == (1, 40) else rng.choice([0, 60, 200, 4000])
                index, size = index + 1, size - length
                run.append(seal(EntryKind.COMMAND, index, 1, 1, rng.randbytes(length), checksum))
                checksum = run[-1].checksum
            yield run

    for number in range(1, 21):
        key, size = bytes([number]) * 32, (mebibytes << 19) // (1 if number == 1 else 19)
        yield LogIdentity(group=key, peer=PEER, key=key), appends(number, size)


def fill_large(store: Store, mebibytes: int) -> None:
    for identity, appends in _large_logs(mebibytes):
        log = store.log(identity)
        for run in appends:
            log.append(run)
    store.idle()


def check_large(store: Store, mebibytes: int) -> None:
    for identity, appends in _large_logs(mebibytes):
        log, last = store.log(identity), 0
        for run in appends:
            assert log.get_range(last + 1, last := run[-1].index) == run
        assert log.last_id.index == last
