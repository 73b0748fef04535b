"""Noticing that a call to a snapshot store hangs."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable
from contextlib import aclosing
from typing import Final

from mosaik._util.gil import LockSharer, sharer_of
from mosaik._util.logging import get_logger
from mosaik.storage.snapshots.contract import SnapshotStore

log = get_logger("mosaik.storage")


#: Seconds without progress after which a call counts as stalled.
STALL_TIMEOUT: Final = 20.0


class StallWatch:
    """Times the calls to a snapshot store, and logs a warning if one makes no progress for a long time.

    The time in which the store waits for its caller does not count.
    """

    def __init__(self, store: SnapshotStore) -> None:
        self._store: Final = store
        self._timers: Final[dict[object, asyncio.TimerHandle]] = {}
        self._sharers: Final[dict[object, LockSharer]] = {}
        self._stalled: Final[set[object]] = set()

    @property
    def is_stalled(self) -> bool:
        return bool(self._stalled)

    async def wait[T](self, call: Awaitable[T]) -> T:
        """Await a call to the store, and report it as stalled if it takes over `STALL_TIMEOUT` seconds."""
        self._start(call)
        try:
            return await call
        finally:
            self._stop(call)

    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        """Call `SnapshotStore.put`, and restart the stall timer whenever the store takes a block."""

        async def feed() -> AsyncGenerator[bytes]:
            self._stop(call)
            async for block in blocks:
                self._start(call)
                yield block
                self._stop(call)
            self._start(call)

        async with aclosing(feed()) as fed:
            call = self._store.put(name, fed)
            await self.wait(call)

    async def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
        """Call `SnapshotStore.get`, and restart the stall timer whenever the store yields a block."""
        async with aclosing(self._store.get(name, offset)) as blocks:
            while (block := await self.wait(anext(blocks, None))) is not None:
                yield block

    def _start(self, call: object) -> None:
        loop = asyncio.get_running_loop()
        if call not in self._sharers:  # The store may use threads, as aiofiles does.
            self._sharers[call] = sharer_of(loop)
            self._sharers[call].begin()
        self._timers[call] = loop.call_later(STALL_TIMEOUT, self._on_stall, call)

    def _stop(self, call: object) -> None:
        self._stalled.discard(call)
        if (timer := self._timers.pop(call, None)) is not None:
            timer.cancel()
            self._sharers.pop(call).end()

    def _on_stall(self, call: object) -> None:
        if not self._stalled:
            message = "%s: the snapshot store has not answered for %g s"
            log.warning(message, self._store.url, STALL_TIMEOUT)
        self._stalled.add(call)
