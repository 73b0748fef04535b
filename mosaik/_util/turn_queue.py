"""A limit on concurrent work, for callers that use callbacks and may never finish."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class TurnQueue:
    """A queue of callers, of which at most ``limit`` have a turn at one time."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._waiting: dict[Callable[[], None], float] = {}
        self._running: dict[Callable[[], None], asyncio.TimerHandle] = {}

    def add(self, wake: Callable[[], None], timeout: float) -> None:
        """Call ``wake`` in its turn. The turn lasts until `remove`, or at most ``timeout`` seconds."""
        self._waiting[wake] = timeout
        self._admit()

    def remove(self, wake: Callable[[], None]) -> None:
        """End a caller's turn, or its wait."""
        self._waiting.pop(wake, None)
        if (timer := self._running.pop(wake, None)) is not None:
            timer.cancel()
            self._admit()

    def has_turn(self, wake: Callable[[], None]) -> bool:
        """Return True if a caller's turn has begun and not ended."""
        return wake in self._running

    def _admit(self) -> None:
        while self._waiting and len(self._running) < self._limit:
            wake = next(iter(self._waiting))
            timeout = self._waiting.pop(wake)
            self._running[wake] = asyncio.get_running_loop().call_later(timeout, self.remove, wake)
            wake()
