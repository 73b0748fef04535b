"""Logs failed dials with their cause, at a bounded rate."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from mosaik.errors import DialCause, DialError

__all__ = ["DialLog"]

#: Seconds until a failure that lasts is logged again. The pause doubles from the first to the longest.
_INITIAL_INTERVAL: Final = 10.0
_MAX_INTERVAL: Final = 3600.0
#: Seconds between two warnings about addresses that peers announced: a peer can announce any number.
_ANNOUNCED_INTERVAL: Final = 1.0
#: Failures that are remembered; the oldest make room.
_MAX_FAILURES: Final = 1024

log = logging.getLogger("mosaik.discovery")


class _LastWarning(NamedTuple):
    """When a failure was last logged, and the pause that follows, in seconds."""

    at: float
    interval: float


class DialLog:
    """Warns of the first failure of each address and cause, and then ever less often.

    The failures in between are logged at DEBUG.

    Args:
        bootstrap: the configured addresses, whose warnings do not compete with those of others.
        clock: monotonic time in seconds.
    """

    def __init__(self, bootstrap: Collection[str], clock: Callable[[], float]) -> None:
        self._bootstrap = frozenset(bootstrap)
        self._clock = clock
        self._warnings: dict[tuple[str, DialCause], _LastWarning] = {}
        self._next_announced = clock()

    def record_failure(self, address: str, error: DialError, *, expected: bool = False) -> None:
        """Logs a failure; one that is ``expected`` only at DEBUG."""
        warn = not expected and self._is_due(address, error.cause)
        log.log(logging.WARNING if warn else logging.DEBUG, "%s", error)

    def record_success(self, address: str) -> None:
        """Notes a success: the next failure is logged after the first pause at the latest."""
        for cause in DialCause:
            if (last := self._warnings.get((address, cause))) is not None:
                self._warnings[address, cause] = last._replace(interval=_INITIAL_INTERVAL)

    def _is_due(self, address: str, cause: DialCause) -> bool:
        now, last = self._clock(), self._warnings.get((address, cause))
        if last is not None and now < last.at + last.interval:
            return False
        if address not in self._bootstrap:
            if now < self._next_announced:
                return False
            self._next_announced = now + _ANNOUNCED_INTERVAL
        interval = _INITIAL_INTERVAL if last is None else min(2 * last.interval, _MAX_INTERVAL)
        self._warnings[address, cause] = _LastWarning(now, interval)
        if len(self._warnings) > _MAX_FAILURES:
            del self._warnings[next(iter(self._warnings))]
        return True
