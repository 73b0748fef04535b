"""A short test of a new, empty `Storage`, run before it holds anything.

A store that forgets to commit, or reads one entry too few, would otherwise look like a disk that loses
data, and only after commands were acknowledged. The conformance kit tests much more.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from mosaik.errors import StorageUnavailable
from mosaik.storage.backends.user.thread import StoreThread
from mosaik.storage.protocol import Batch

#: The test uses the indexes that follow this one. They need 63 bits, and no log has them.
_START: Final = (1 << 63) - 16
_DATA: Final = bytes(range(256))


def self_test(store: StoreThread, next_state: Callable[[], bytes], *, durable: bool) -> None:
    """Write, replace, read and delete a few entries. A crash during the test leaves a usable store.

    Args:
        store: The empty store.
        next_state: Returns a new state record of an empty store on each call.
        durable: Whether the store must also keep a batch when it is closed and opened again.

    Raises:
        StorageUnavailable: The store broke a rule, which the message states.
    """

    def require(condition: bool, rule: str) -> None:
        if not condition:
            raise StorageUnavailable(
                f"{store.name} failed the self-test of a new store: {rule}", url=store.url
            )

    a, b, c, d = range(_START + 1, _START + 5)
    state = next_state()
    store.write(Batch(delete=[(a, d)], entries=[(i, _DATA) for i in (a, b, c, d)], state=state))
    require(store.state() == state, "state() must return the state of the last batch")
    require(
        store.read(b, c) == {b: _DATA, c: _DATA},
        "read(first, last) must return the entries written from first to last, both included",
    )
    state = next_state()
    store.write(Batch(delete=[(a, a), (c, d)], entries=[(b, b"b"), (c, b"c")], state=state))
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
    store.write(Batch(delete=[(a, d)], state=next_state()))
