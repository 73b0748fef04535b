"""A bucket for races between members, which a seed decides."""

import asyncio
import random
from collections.abc import AsyncIterable, Callable

import pytest

from mosaik.storage.backup.bucket.coverage import Coverage
from mosaik.storage.backup.bucket.names import parse_name
from mosaik.storage.snapshots.memory import MemorySnapshotStore


async def pause(length: float) -> None:
    """Let the other tasks run for a number of turns that is proportional to ``length``."""
    for _ in range(int(length * 20)):
        await asyncio.sleep(0)


class Racing(MemorySnapshotStore):
    """A store whose changes land late, and which checks after each that the recovery point is not lower."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.random, self.point = random.Random(seed), 0

    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        data = [block async for block in blocks]
        await pause(self.random.expovariate(1))
        self._objects[name] = data
        self._check()

    async def delete(self, name: str) -> None:
        await pause(self.random.random())
        await super().delete(name)
        self._check()

    def _check(self) -> None:
        end = Coverage(filter(None, map(parse_name, self._objects))).end
        assert end is not None
        assert end.last >= self.point, "the recovery point moved back"
        self.point = end.last


def decode_inline(monkeypatch: pytest.MonkeyPatch) -> None:
    """Decode on the event loop, so that a seed decides the whole race."""

    async def run_inline(function: Callable[..., object], *arguments: object) -> object:
        return function(*arguments)

    monkeypatch.setattr("mosaik.storage.backup.bucket.bucket.run_in_thread", run_inline)
