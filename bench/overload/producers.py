"""The producers of a flood, and the record of the commands that were acknowledged to them."""

import asyncio
from array import array
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from itertools import count
from time import monotonic
from typing import Any, Final

from mosaik.errors import MosaikError

__all__ = ["NUMBERS_PER_SOURCE", "Flood", "Source"]

NUMBERS_PER_SOURCE: Final = 10**9
_SMALL: Final = bytes(100)
_UPLOAD: Final = bytes(1 << 20)
#: The open loop offers this multiple of the capacity. It tries each job this often, for this many seconds.
_OFFERED, _ATTEMPTS, _ATTEMPT_SECONDS = 3, 3, 1.0


class Source:
    """A group or a client that numbers its commands.

    Attributes:
        acknowledged: The numbers of the commands whose calls have succeeded.
        last_fed: The highest log index that ``feed`` has returned.
    """

    def __init__(self, handle: Any, command: Callable[[int, bytes], Any], number: int) -> None:
        self._handle, self._command = handle, command
        self._numbers = count(number * NUMBERS_PER_SOURCE)
        self.acknowledged = array("q")
        self.last_fed = 0

    async def execute(self, data: bytes = _SMALL, timeout: float | None = None) -> None:
        number = next(self._numbers)
        await self._handle.execute(self._command(number, data), timeout=timeout)
        self.acknowledged.append(number)

    def feed(self, on_acknowledged: Callable[[], None]) -> asyncio.Future[int]:
        def on_done(number: int, call: asyncio.Future[int]) -> None:
            if call.exception() is None:
                self.acknowledged.append(number)
                self.last_fed = max(self.last_fed, call.result())
                on_acknowledged()

        number = next(self._numbers)
        call: asyncio.Future[int] = self._handle.feed(self._command(number, _SMALL))
        call.add_done_callback(partial(on_done, number))
        return call


class Flood:
    """Offers commands for ``seconds``, and counts those that are acknowledged after the ``warm_up``."""

    def __init__(self, seconds: float, warm_up: float) -> None:
        self._start, self._end = monotonic() + warm_up, monotonic() + seconds
        self._answered = 0
        self.tasks: Final = set[asyncio.Task[None]]()

    async def run(self, name: str, sources: Sequence[Source], capacity: float) -> float:
        """Return the commands that were acknowledged per second. Some `tasks` may then still be waiting."""
        first = sources[0]
        producers: dict[str, list[Callable[[], Coroutine[Any, Any, None]]]] = {
            "capacity": [partial(self._caller, first)] * 256,
            "upload-capacity": [partial(self._caller, first, _UPLOAD)] * 8,
            "paced-feed": [partial(self._paced_feed, first)],
            "unawaited": [partial(self._unawaited, first)],
            "callers": [partial(self._caller, first)] * 2000,
            "uploads": [partial(self._caller, first, _UPLOAD)] * 100,
            "open-loop": [partial(self._open_loop, first, _OFFERED * capacity)],
            "clients": [partial(self._caller, each) for each in sources for _ in range(40)],
        }
        for producer in producers[name.removeprefix("client-")]:
            self._spawn(producer())
        await asyncio.sleep(self._end - monotonic())
        return self._answered / (self._end - self._start)

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        self.tasks.add(task := asyncio.create_task(coroutine))
        task.add_done_callback(self.tasks.discard)

    def _count(self) -> None:
        self._answered += self._start <= monotonic() < self._end

    async def _succeeds(self, call: Coroutine[Any, Any, None]) -> bool:
        try:
            await call
        except MosaikError:
            return False
        self._count()
        return True

    async def _caller(self, source: Source, data: bytes = _SMALL) -> None:
        while monotonic() < self._end:
            if not await self._succeeds(source.execute(data)):
                await asyncio.sleep(0.1)

    async def _paced_feed(self, source: Source) -> None:
        while monotonic() < self._end:
            calls = [source.feed(self._count) for _ in range(100)]
            await asyncio.gather(*calls, return_exceptions=True)

    async def _unawaited(self, source: Source) -> None:
        while monotonic() < self._end:
            try:
                for _ in range(500):
                    source.feed(self._count)
                await asyncio.sleep(0)
            except MosaikError:
                await asyncio.sleep(0.02)

    async def _open_loop(self, source: Source, rate: float) -> None:
        began, started = monotonic(), 0
        while monotonic() < self._end:
            while started < (monotonic() - began) * rate:
                self._spawn(self._job(source))
                started += 1
            await asyncio.sleep(0.005)

    async def _job(self, source: Source) -> None:
        for _ in range(_ATTEMPTS):
            if monotonic() >= self._end:
                return
            if await self._succeeds(source.execute(timeout=_ATTEMPT_SECONDS)):
                return
