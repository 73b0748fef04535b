"""`StartPacer`, which spreads the starts of tasks over iterations of the event loop."""

import asyncio
from typing import Final

#: Seconds of one iteration after which no further function is called in it.
_SLICE: Final = 0.005
#: A slice of more seconds is followed by a pause, because a commit needs several iterations.
_LONG_SLICE: Final = 0.1
_PAUSE: Final = 0.02
#: The most waiting tasks that wake up for one slice.
_MAX_AWAKE: Final = 64


class StartPacer:
    """Spreads the starts of tasks over iterations of the event loop.

    Heartbeats and commands then continue even if many task functions compute before their first
    ``await``.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._awake = asyncio.Semaphore(_MAX_AWAKE)
        self._is_between_slices = asyncio.Event()
        self._is_between_slices.set()
        self._began = 0.0

    async def wait_for_turn(self) -> None:
        """Wait until a task may call its function without blocking the event loop for too long.

        Once the starts have taken 5 ms in one iteration of the loop, further tasks wait for a later
        iteration.
        """
        async with self._awake:
            while not self._is_between_slices.is_set():
                if self._loop.time() < self._began + _SLICE:
                    return
                await self._is_between_slices.wait()
            self._is_between_slices.clear()
            self._began = self._loop.time()
            self._loop.call_soon(self._end_slice)

    def _end_slice(self) -> None:
        if self._loop.time() > self._began + _LONG_SLICE:
            self._loop.call_later(_PAUSE, self._is_between_slices.set)
        else:
            self._is_between_slices.set()
