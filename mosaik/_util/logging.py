"""mosaik's loggers, which escape untrusted text, and rate limits for events that a peer can cause at will.

Every logger comes from `get_logger`. Its filter escapes the finished message, so a caller passes whatever a
peer has sent as it is, and no field can start a line of the log or send commands to a terminal.
"""

import logging
import time
from collections.abc import Callable
from math import inf
from traceback import TracebackException
from typing import Final

_CHAIN_SEPARATORS: Final = (
    "\nThe above exception was the direct cause of the following exception:\n\n",
    "\nDuring handling of the above exception, another exception occurred:\n\n",
)


def get_logger(name: str) -> logging.Logger:
    """Return the logger with this name, with a filter that escapes control characters in messages.

    A logger's filter does not apply to its children, so each logger needs its own.
    """
    logger = logging.getLogger(name)
    logger.addFilter(_escape)  # A second call adds nothing.
    return logger


def printable(text: str) -> str:
    """Escape line breaks and all other control characters in untrusted text."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )


class Lines:
    """Wraps the last argument of a log message, so that its line breaks are kept instead of escaped.

    The lines are indented in the log.
    """

    def __init__(self, value: object) -> None:
        self.value: Final = value

    def __str__(self) -> str:
        return str(self.value)


def _escape(record: logging.LogRecord) -> bool:
    try:
        message = record.getMessage()
    except Exception:  # noqa: BLE001 - the handler reports it, and the caller must go on
        return True
    if not message.isprintable():
        last = record.args[-1] if isinstance(record.args, tuple) and record.args else None
        block = str(last) if isinstance(last, Lines) and message.endswith(str(last)) else ""
        record.msg, record.args = printable(message.removesuffix(block)) + _indented(block), ()
    if record.exc_info and (error := record.exc_info[1]) is not None:
        record.exc_text = _format_traceback(error)  # A formatter uses this if it is set.
    return True


def _indented(text: str) -> str:
    """Escape each line, and indent all but the first, so that none looks like the start of a record."""
    first, *rest = map(printable, text.split("\n"))
    return "\n".join([first, *(line if line[:1] in {"", " "} else f"  {line}" for line in rest)])


def _format_traceback(error: BaseException) -> str:
    """Format a traceback as usual, but indent the further lines of each exception's text and its notes."""
    parts: list[str] = []
    is_in_text = False
    for part in TracebackException.from_exception(error).format():
        if part in _CHAIN_SEPARATORS:
            parts.append(part)
            is_in_text = False
        else:
            parts.append(("  " if is_in_text else "") + _indented(part))
            is_in_text = is_in_text or not part.startswith((" ", "Traceback (most recent call"))
    return "".join(parts).removesuffix("\n")


class RecentFailures:
    """Remembers which kinds of failure were logged in the current interval, so each is logged only once.

    Logging a traceback costs as much as running dozens of commands.
    """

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
        """Log a warning unless one with the same template was logged recently.

        The next warning that is logged says how many were suppressed.
        """
        now = time.monotonic()
        if now < self._next.get(template, 0.0):
            self._dropped[template] = self._dropped.get(template, 0) + 1
            return
        self._next[template] = now + self._interval
        dropped = self._dropped.pop(template, 0)
        noun = "message was" if dropped == 1 else "messages were"
        more = f" ({dropped} similar {noun} suppressed)" if dropped else ""
        self._log.warning(template + more, *values, exc_info=exc_info)
