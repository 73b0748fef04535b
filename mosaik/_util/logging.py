"""Rate-limited logging for events that a peer or a caller can cause at will."""

import logging
import time
from collections.abc import Callable
from math import inf
from typing import Final


class RecentFailures:
    """The kinds of failure that were logged lately. A traceback costs as much as dozens of commands."""

    def __init__(self, clock: Callable[[], float], interval: float = 1.0) -> None:
        self._clock = clock
        self._interval = interval
        self._reported: set[object] = set()
        self._interval_end = -inf

    def is_news(self, kind: object) -> bool:
        """Return True for the first failure of its kind in the current interval."""
        if (now := self._clock()) >= self._interval_end:
            self._interval_end = now + self._interval
            self._reported.clear()
        is_news = kind not in self._reported
        self._reported.add(kind)
        return is_news


class RateLimitedLog:
    """A logger that emits each template at most once in ``interval`` seconds, so a peer cannot flood it."""

    def __init__(self, log: logging.Logger, interval: float = 1.0) -> None:
        self._log: Final = log
        self._interval = interval
        self._next: dict[str, float] = {}
        self._dropped: dict[str, int] = {}

    def warning(self, template: str, *values: object, exc_info: bool = False) -> None:
        """Log a warning unless its template was logged recently. It counts the warnings suppressed since."""
        now = time.monotonic()
        if now < self._next.get(template, 0.0):
            self._dropped[template] = self._dropped.get(template, 0) + 1
            return
        self._next[template] = now + self._interval
        dropped = self._dropped.pop(template, 0)
        noun = "message was" if dropped == 1 else "messages were"
        more = f" ({dropped} similar {noun} suppressed)" if dropped else ""
        self._log.warning(template + more, *values, exc_info=exc_info)
