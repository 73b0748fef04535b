"""A group whose stores a test can make fail."""

import asyncio
from collections.abc import Callable
from typing import Any

from mosaik.errors import StorageError
from mosaik.primitives.hard_state import WriteBatch
from tests.support.fakes import FakeStore


class Fault:
    """A fault that fails the next ``times`` batches that hold entries."""

    def __init__(
        self, store: FakeStore, error: Callable[[str], StorageError], times: int = 1
    ) -> None:
        self.error = error
        self.left = times
        self.hit = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        store.fail = self.fail

    def fail(self, batch: WriteBatch[Any]) -> Exception | None:
        if not self.left or not batch.entries:
            return None
        self.left -= 1
        self._loop.call_soon_threadsafe(self.hit.set)
        return self.error("planted by the test")
