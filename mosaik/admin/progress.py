"""How long-running operations report progress and warnings."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

__all__ = ["ProgressTracker", "log_warning", "no_progress"]


class ProgressTracker(Protocol):
    """A factory of progress displays, one for each phase of an operation."""

    def __call__(
        self, label: str, total: int | None, unit: str = ..., /
    ) -> AbstractContextManager[Callable[[int], None]]:
        """Return a context manager that spans one phase.

        It yields a function that takes the number of units completed since the previous call.

        Args:
            label: The name of the phase, such as ``"copying"``.
            total: The number of units in the phase, or None if that is not known in advance.
            unit: What is counted. Defaults to log entries.
        """
        ...


def no_progress(
    label: str, total: int | None, unit: str = "entries", /
) -> AbstractContextManager[Callable[[int], None]]:
    """Ignore all progress. This is the default `ProgressTracker`."""
    return nullcontext(lambda _: None)


def log_warning(message: str) -> None:
    """Log a warning. This is the default for the ``warn`` argument of the operations."""
    logging.getLogger("mosaik.admin").warning("%s", message)
