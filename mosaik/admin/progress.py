"""How long-running operations report progress and warnings."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

from mosaik._util.logging import get_logger

#: A function that is called with the amount of work done since its last call, usually in entries.
type ProgressCallback = Callable[[int], None]
#: Spans one phase of an operation. It takes a label, and the number of entries or None if unknown.
type ProgressTracker = Callable[[str, int | None], AbstractContextManager[ProgressCallback]]


def no_progress(label: str, total: int | None, /) -> AbstractContextManager[ProgressCallback]:
    """Ignore all progress. This is the default `ProgressTracker`."""
    return nullcontext(ignore_progress)


def ignore_progress(_: int) -> None:
    """Discard progress reports."""


def index_reporter(start: int, report: ProgressCallback) -> Callable[[int], None]:
    """Return a callback that takes the log index reached so far, and passes each increase to ``report``.

    The first increase is measured from the index ``start``.
    """

    def reached(index: int) -> None:
        nonlocal start
        report(index - start)
        start = index

    return reached


def warn(message: str) -> None:
    """Log a warning for the operator to the logger ``mosaik.admin``, which the command line prints."""
    get_logger("mosaik.admin").warning("%s", message)
