"""Logs failed dials with their cause, at a bounded rate."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from mosaik.errors import DialCause, DialError

__all__ = ["DialLog"]

#: Seconds until a failure that lasts is logged again. The pause doubles from the first to the longest.
_FIRST_PAUSE: Final = 10.0
_LONGEST_PAUSE: Final = 3600.0
#: Seconds between two warnings about addresses that peers announced: a peer can announce any number.
_ANNOUNCED_PAUSE: Final = 1.0
#: Failures that are remembered; the oldest make room.
_MAX_FAILURES: Final = 1024

log = logging.getLogger("mosaik.discovery")


class _Logged(NamedTuple):
    """When a failure was last logged, and the pause that follows, in seconds."""

    at: float
    pause: float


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
        self._logged: dict[tuple[str, DialCause], _Logged] = {}
        self._next_announced = clock()

    def failed(self, address: str, error: DialError, *, expected: bool = False) -> None:
        """Logs a failure; one that is ``expected`` only at DEBUG."""
        warn = not expected and self._is_due(address, error.cause)
        log.log(logging.WARNING if warn else logging.DEBUG, "%s", error)

    def reached(self, address: str) -> None:
        """Notes a success: the next failure is logged after the first pause at the latest."""
        for cause in DialCause:
            if (logged := self._logged.get((address, cause))) is not None:
                self._logged[address, cause] = logged._replace(pause=_FIRST_PAUSE)

    def _is_due(self, address: str, cause: DialCause) -> bool:
        now, logged = self._clock(), self._logged.get((address, cause))
        if logged is not None and now < logged.at + logged.pause:
            return False
        if address not in self._bootstrap:
            if now < self._next_announced:
                return False
            self._next_announced = now + _ANNOUNCED_PAUSE
        pause = _FIRST_PAUSE if logged is None else min(2 * logged.pause, _LONGEST_PAUSE)
        self._logged[address, cause] = _Logged(now, pause)
        if len(self._logged) > _MAX_FAILURES:
            del self._logged[next(iter(self._logged))]
        return True
