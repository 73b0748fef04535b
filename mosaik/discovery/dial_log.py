"""Rate-limited logging of failed dials."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from mosaik.errors import DialCause, DialError

#: Seconds between warnings about a persistent failure. The interval doubles up to the maximum.
_INITIAL_INTERVAL: Final = 10.0
_MAX_INTERVAL: Final = 3600.0
#: Minimum seconds between warnings about announced addresses, since a peer can announce any number.
_ANNOUNCED_INTERVAL: Final = 1.0
#: Maximum failures tracked. The oldest are evicted.
_MAX_FAILURES: Final = 1024

log = logging.getLogger("mosaik.discovery")


class _LastWarning(NamedTuple):
    """The time of the last warning and the interval until the next, in seconds."""

    at: float
    interval: float


class DialLog:
    """A log that warns about the first failure of each address and cause, then at growing intervals.

    The failures in between are logged at DEBUG. The `bootstrap` addresses are exempt from the limit
    on announced addresses.
    """

    def __init__(self, bootstrap: Collection[str], clock: Callable[[], float]) -> None:
        self._bootstrap = frozenset(bootstrap)
        self._clock = clock
        self._warnings: dict[tuple[str, DialCause], _LastWarning] = {}
        self._next_announced = clock()

    def record_failure(self, address: str, error: DialError, *, expected: bool = False) -> None:
        """Log a failed dial. An `expected` failure is logged only at DEBUG."""
        warn = not expected and self._is_due(address, error.cause)
        log.log(logging.WARNING if warn else logging.DEBUG, "%s", error)

    def record_success(self, address: str) -> None:
        """Reset the warning interval of an address after a successful dial."""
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
