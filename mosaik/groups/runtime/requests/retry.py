"""When a request that no leader has accepted is sent again."""

from __future__ import annotations

from typing import Final

#: Seconds between two attempts at the same leader, unless the timeout is very short.
_RETRY_INTERVAL: Final = 0.05


class RetrySchedule:
    """The attempts of a refused request: at once for a new leader, after a pause for the same one.

    The same leader is retried because its leadership transfer may fail or its connection may return.
    """

    def __init__(self, timeout: float) -> None:
        self._interval = min(_RETRY_INTERVAL, timeout / 4)
        self._leadership: object = None
        self._last_attempt = float("-inf")

    def record_attempt(self, leadership: object, now: float) -> None:
        self._leadership, self._last_attempt = leadership, now

    def due(self, leadership: object) -> float:
        """Return the earliest time of the next attempt, or infinity while no leader is known."""
        if leadership is None:
            return float("inf")
        return (
            self._last_attempt + self._interval if leadership == self._leadership else float("-inf")
        )
