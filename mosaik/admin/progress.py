"""How long-running operations report progress and warnings."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

#: A function that is called with the amount of work done since its last call, usually in entries.
ProgressCallback = Callable[[int], None]


class ProgressTracker(Protocol):
    """A factory of progress displays, one for each phase of an operation."""

    def __call__(
        self, label: str, total: int | None, unit: str = ..., /
    ) -> AbstractContextManager[ProgressCallback]:
        """Span one phase of ``total`` units, or None if unknown. The unit defaults to entries."""
        ...


def no_progress(
    label: str, total: int | None, unit: str = "entries", /
) -> AbstractContextManager[ProgressCallback]:
    """Ignore all progress. This is the default `ProgressTracker`."""
    return nullcontext(ignore_progress)


def ignore_progress(_: int) -> None:
    """Discard progress reports."""


def index_reporter(start: int, report: ProgressCallback) -> Callable[[int], None]:
    """Adapt ``report`` to a function that reports the index it has reached, counting from after ``start``."""

    def reached(index: int) -> None:
        nonlocal start
        report(index - start)
        start = index

    return reached


def warn(message: str) -> None:
    """Log a warning for the operator. The command line prints those of this logger."""
    logging.getLogger("mosaik.admin").warning("%s", message)
