"""The pace of retries, and of work that unauthenticated peers can cause."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

#: After each piece of work that unverified peers control, pause for this multiple of its duration.
IDLE_FACTOR: Final = 9


class Backoff:
    """Pauses in seconds that double from ``first`` up to ``longest``."""

    def __init__(self, first: float, longest: float) -> None:
        self._first = self._pause = min(first, longest)
        self._longest = longest

    def next(self) -> float:
        """Return the pause after another failure."""
        pause, self._pause = self._pause, min(2 * self._pause, self._longest)
        return pause

    def reset(self) -> None:
        self._pause = self._first


def jittered(seconds: float) -> float:
    """Vary a pause by half in either direction, so that peers do not retry in lockstep."""
    return seconds * random.uniform(0.5, 1.5)  # noqa: S311 - not for security


async def run_scans(
    scan: Callable[[], float | None], wakeup: asyncio.Event, tasks: Collection[asyncio.Task[None]]
) -> None:
    """Call ``scan`` after each ``wakeup``, and after the seconds that it returns, until cancelled.

    The scans get a tenth of the loop's time at most. ``tasks`` is a live view of the tasks that they
    have started, which are cancelled at the end.
    """
    loop = asyncio.get_running_loop()
    try:
        while True:
            wakeup.clear()
            started_at = loop.time()
            wait = scan()
            # Leave the loop to other work, however often peers cause a wakeup.
            await asyncio.sleep(IDLE_FACTOR * (loop.time() - started_at))
            with suppress(TimeoutError):
                async with asyncio.timeout(wait):
                    await wakeup.wait()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
