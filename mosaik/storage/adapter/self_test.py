"""The self-test that a `Storage` must pass before its first commit.

A store that forgets to commit, or reads one entry too few, would otherwise look like a disk that
loses data, and only after commands were acknowledged.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from mosaik.errors import StorageUnavailable
from mosaik.storage.adapter.thread import StoreMethodError, StoreThread
from mosaik.storage.transient import is_transient

#: Writes one batch with these ranges to delete and these entries, and returns its state record.
BatchWriter: TypeAlias = Callable[[Sequence[tuple[int, int]], Sequence[tuple[int, bytes]]], bytes]

#: The self-test uses the indexes that follow this one. They need 63 bits, and no log has them.
_TEST_START: Final = (1 << 63) - 16


def run_self_test(store: StoreThread, write: BatchWriter, *, durable: bool) -> None:
    """Write, replace, read and delete a few entries. A crash during the test leaves a usable store."""

    def require(condition: bool, rule: str) -> None:
        if not condition:
            raise StorageUnavailable(
                f"{store.name} failed the self-test of a new store: {rule}", url=store.url
            )

    data = bytes(range(256))
    a, b, c, d = range(_TEST_START + 1, _TEST_START + 5)
    entries = [(index, data) for index in (a, b, c, d)]
    hint = (
        f"The self-test uses the indexes {a} to {d}; check that neither the driver nor the "
        "column turns them into floats or 32-bit integers"
    )
    try:
        state = write([(a, d)], entries)
        found = store.read(b, c)
    except StoreMethodError as error:
        if isinstance(error.__cause__, OSError) or is_transient(error):
            raise
        raise StoreMethodError(f"{error}. {hint}") from error.__cause__
    require(store.state() == state, "state() must return the state of the last batch")
    require(
        found == {b: data, c: data},
        "read(first, last) must return the entries written from first to last, both included, "
        f"but read({b}, {c}) gave the indexes {list(found)[:4]}. {hint}",
    )
    state = write([(a, a), (c, d)], [(b, b"b"), (c, b"c")])
    expected = {b: b"b", c: b"c"}
    require(store.state() == state, "write(batch) must replace the state record")
    require(
        store.read(a, d) == expected,
        "write(batch) must first delete each range, both ends included, and then store each entry, "
        "replacing an entry with the same index",
    )
    if durable:
        store.reopen()
        require(
            store.state() == state and store.read(a, d) == expected,
            "a batch was gone after close() and open(). write(batch) must commit, and open() must keep "
            "existing data; a store that keeps nothing sets durable = False",
        )
    write([(a, d)], [])
