"""Limits on requests that wait for a leader: how long, how many, and how often they are retried."""

from __future__ import annotations

from typing import Final

from mosaik.groups.runtime.requests.request import Request

#: Limits on what may be submitted while earlier commands are held. Further requests fail at once.
MAX_HELD: Final = 128 * 1024
MAX_HELD_BYTES: Final = 128 * 1024 * 1024
#: Seconds between two attempts at the same leader, unless the timeout is very short.
_RETRY_INTERVAL: Final = 0.05


class Backoff:
    """The retry schedule of a refused request: at once for a new leader, after a pause for the same
    one.

    The same leader is retried because its leadership transfer may fail or its connection may
    return.

    Args:
        timeout: The request's total timeout in seconds.
    """

    __slots__ = ("_interval", "_last_attempt", "_leadership")

    def __init__(self, timeout: float) -> None:
        self._interval = min(_RETRY_INTERVAL, timeout / 4)
        self._leadership: object = None
        self._last_attempt = float("-inf")

    def record_attempt(self, leadership: object, now: float) -> None:
        """Record that a request is being sent to this leader."""
        self._leadership, self._last_attempt = leadership, now

    def due(self, leadership: object) -> float:
        """Return the earliest time of the next attempt, or infinity while no leader is known."""
        if leadership is None:
            return float("inf")
        return (
            self._last_attempt + self._interval if leadership == self._leadership else float("-inf")
        )


class Hold:
    """A period in which no leader accepts this node's commands.

    Args:
        timeout: Seconds after which the held commands fail.

    Attributes:
        reason: Why the last attempt failed. Empty while nothing is held.
        deadline: The event loop's time at which the held commands fail.
    """

    __slots__ = ("_bytes", "_commands", "_timeout", "deadline", "reason")

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self.reason = ""
        self.deadline = float("inf")
        self._commands = self._bytes = 0

    def start_timer(self, now: float) -> None:
        """Set the deadline, unless this period already has one."""
        self.deadline = min(self.deadline, now + self._timeout)

    def end(self) -> None:
        """End the period, because a leader accepted commands or none are left."""
        self.reason = ""
        self.deadline = float("inf")
        self._commands = self._bytes = 0

    def admit(self, request: Request) -> bool:
        """Count a new request against the limits. Return False if they were already reached.

        The request's own size is not considered. Otherwise a small request could overtake a large
        one that was rejected.
        """
        if not self.reason:
            return True
        if self._commands >= MAX_HELD or self._bytes >= MAX_HELD_BYTES:
            return False
        self._commands += len(request.payloads)
        self._bytes += request.size
        return True
