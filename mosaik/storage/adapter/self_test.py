"""The self-test that a `Storage` must pass before its first commit.

A store that forgets to commit, or reads one entry too few, would otherwise look like a disk that
loses data, and only after commands were acknowledged.

The order of keys is tested only at small indexes. A store whose keys are padded to ten digits works
for years, so it fails the conformance kit, but not the join.
"""

from collections.abc import Callable, Sequence
from typing import Final

from mosaik.errors import StorageUnavailable
from mosaik.storage.adapter.thread import StoreMethodError, StoreThread
from mosaik.storage.transient import is_transient

#: Writes one batch with these ranges to delete and these entries, and returns its state record.
type BatchWriter = Callable[[Sequence[tuple[int, int]], Sequence[tuple[int, bytes]]], bytes]

#: Neighbours that swap places as decimal text, as hexadecimal text, and as little-endian bytes. Index 1
#: stays free: an entry there reveals a store that has lost its state record.
_NEIGHBOURS: Final = ((9, 10), (15, 16), (255, 256))
#: Indexes of one digit are in order in every encoding.
_SMALL: Final = ((4, 7), *_NEIGHBOURS)
#: These indexes need 63 bits, and no log has them.
_LARGE: Final = range((1 << 63) - 15, (1 << 63) - 11)
_DATA: Final = bytes(range(256))

_READ_RULE: Final = (
    "read(first, last) must return the entries written from first to last, both included"
)
_WRITE_RULE: Final = (
    "write(batch) must first delete each range, both ends included, and then store each entry, "
    "replacing an entry with the same index"
)
_ORDER_HINT: Final = (
    'Keys must sort like their indexes: use an integer column, index.to_bytes(8, "big") or '
    'f"{index:019d}"'
)
_SIZE_HINT: Final = (
    f"The self-test uses the indexes {_LARGE[0]} to {_LARGE[-1]}; check that neither the driver nor "
    "the column turns them into floats or 32-bit integers"
)


def would_overwrite(store: StoreThread) -> bool:
    """Return True if the store has real data at an index that the self-test would overwrite.

    Entries that an interrupted self-test has left there do not count.
    """
    return any(
        index in range(first, last + 1) and data != _DATA
        for first, last in _SMALL
        for index, data in store.read(first, last).items()
    )


def run_self_test(store: StoreThread, write: BatchWriter, *, durable: bool) -> None:
    """Write, replace, read and delete a few entries. A crash during the test leaves a usable store."""
    test = _SelfTest(store, write)
    test.check_small_indexes()
    test.check_large_indexes()
    test.check_replacement(reopen=durable)


class _SelfTest:
    """The steps of the test that mosaik runs on a new store.

    Each step relies on what the earlier steps have shown, so a failure can give a specific hint.
    """

    def __init__(self, store: StoreThread, write: BatchWriter) -> None:
        self._store = store
        self._write_batch = write

    def check_small_indexes(self) -> None:
        ranges = list(_SMALL)
        entries = [(index, _DATA) for first, last in ranges for index in range(first, last + 1)]
        self._write(ranges, entries)
        self._expect(5, 6, {5: _DATA, 6: _DATA}, _READ_RULE)
        for first, last in _NEIGHBOURS:
            self._expect(first, last, {first: _DATA, last: _DATA}, _READ_RULE, _ORDER_HINT)
        self._write(ranges, [])
        self._expect(4, 7, {}, _WRITE_RULE)
        for first, last in _NEIGHBOURS:
            self._expect(first, last, {}, _WRITE_RULE, _ORDER_HINT)

    def check_large_indexes(self) -> None:
        a, b, c, d = _LARGE
        try:
            self._write([(a, d)], [(index, _DATA) for index in _LARGE])
            self._expect(b, c, {b: _DATA, c: _DATA}, _READ_RULE, _SIZE_HINT)
        except StoreMethodError as error:
            if isinstance(error.__cause__, OSError) or is_transient(error):
                raise
            raise StoreMethodError(f"{error}. {_SIZE_HINT}") from error.__cause__

    def check_replacement(self, *, reopen: bool) -> None:
        a, b, c, d = _LARGE
        expected = {b: b"b", c: b"c"}
        state = self._write([(a, a), (c, d)], list(expected.items()))
        self._expect(a, d, expected, _WRITE_RULE)
        if reopen:
            self._store.reopen()
            if self._store.state() != state or self._store.read(a, d) != expected:
                raise self._failure(
                    "a batch was gone after close() and open(). write(batch) must commit, and open() "
                    "must keep existing data; a store that keeps nothing sets durable = False"
                )
        self._write_batch([(a, d)], [])

    def _write(
        self, delete: Sequence[tuple[int, int]], entries: Sequence[tuple[int, bytes]]
    ) -> bytes:
        state = self._write_batch(delete, entries)
        if self._store.state() != state:
            raise self._failure(
                "write(batch) must replace the state record, and state() must return the state of "
                "the last batch"
            )
        return state

    def _expect(
        self, first: int, last: int, expected: dict[int, bytes], rule: str, hint: str = ""
    ) -> None:
        found = self._store.read(first, last)
        if found == expected:
            return
        problem = f"the indexes {list(found)[:4]} instead of {list(expected)}"
        if found.keys() == expected.keys():
            problem = "other bytes than were written last"
        text = f"{rule}, but read({first}, {last}) gave {problem}"
        raise self._failure(f"{text}. {hint}" if hint else text)

    def _failure(self, problem: str) -> StorageUnavailable:
        return StorageUnavailable(
            f"{self._store.name} failed the self-test of a new store: {problem}",
            url=self._store.url,
        )
