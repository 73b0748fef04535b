"""Rate-limited logging for events that an unauthenticated peer can cause."""

import logging
import time
from typing import Final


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
