"""The tasks that wait for a change of a client's calls or of its connection."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final


class Waiters:
    """``waiting`` has the conditions that tasks wait for, and the events that wake them."""

    def __init__(self) -> None:
        self.waiting: Final[list[tuple[Callable[[], bool], asyncio.Event]]] = []

    async def until(self, condition: Callable[[], bool], timeout: float | None) -> None:
        """Return when ``condition`` holds after a `notify`, or after ``timeout`` seconds."""
        waiter = (condition, asyncio.Event())
        self.waiting.append(waiter)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    while not condition():
                        waiter[1].clear()
                        await waiter[1].wait()
        finally:
            self.waiting.remove(waiter)

    def notify(self) -> None:
        for condition, event in self.waiting:
            if condition():
                event.set()
