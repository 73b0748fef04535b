"""Tests that a read from another thread waits for a commit, and then sees the whole batch."""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from threading import Thread
from typing import Any

import pytest

from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import Change
from mosaik.storage.framework.open import open_engine_store
from mosaik.storage.framework.store import EngineStore
from tests.storage.memory_engine import MemoryEngine
from tests.storage.support import PEER, end_of, entries, identity


class CallbackEngine(MemoryEngine):
    """An engine that runs a callback after it has applied a commit, before the commit returns."""

    def __init__(self) -> None:
        super().__init__()
        self.during_commit: Callable[[], None] | None = None

    def commit(self, changes: Sequence[Change]) -> None:
        super().commit(changes)
        if self.during_commit is not None:
            self.during_commit()


def assert_reader_sees_whole_batch(modify: Callable[[EngineStore], None]) -> None:
    engine = CallbackEngine()
    store = open_engine_store(lambda: engine, key="here", url="here", peer=PEER)
    modify(store)
    log = store.log(identity())
    old = entries(5)
    log.append(old)
    new = [*old[:2], *entries(4, end_of(old[:2]), term=2)]
    found: list[Sequence[Entry[Any]] | Exception] = []

    def read() -> None:
        try:
            found.append(log.get_range(1, 9))
        except Exception as error:  # The main thread checks the error.
            found.append(error)

    reader = Thread(target=read)

    def during_commit() -> None:
        reader.start()
        reader.join(0.1)  # Times out, unless the reader fails to wait for the commit.

    engine.during_commit = during_commit
    log.write(WriteBatch(truncate_from=3, entries=new[2:]))
    reader.join()
    assert found == [new]
    store.close()


def test_concurrent_reader_sees_whole_batch() -> None:
    assert_reader_sees_whole_batch(lambda _: None)


def test_planted_bug_without_lock_is_caught() -> None:
    # Planted bug: callers do not wait for each other.
    def unlocked(store: Any) -> None:
        store.access.lock = nullcontext()

    with pytest.raises(AssertionError):
        assert_reader_sees_whole_batch(unlocked)
