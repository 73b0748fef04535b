"""A `DeprecationWarning` that points at the application's line, however deep in mosaik it arises.

Python shows such a warning by default only if its line is in ``__main__``, and filters select it by that
line's module. A fixed ``stacklevel`` cannot find the line, because the entry points differ in depth, and
those of `mosaik.blocking` run on another thread than their caller.
"""

import sys
import threading
import warnings
from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar

A = TypeVar("A")
T = TypeVar("T")


class _Line(NamedTuple):
    file: str
    number: int
    module_globals: dict[str, Any]


class _Caller(threading.local):
    #: The line of another thread, for which this thread is running a function.
    line: _Line | None = None


_caller = _Caller()


def warn_deprecated(message: str) -> None:
    """Emit a `DeprecationWarning` at the line that has called into mosaik. A filter may make this raise."""
    file, number, module_globals = _caller.line or _calling_line()
    warnings.warn_explicit(
        message,
        DeprecationWarning,
        file,
        number,
        module=module_globals.get("__name__", "<string>"),
        registry=module_globals.setdefault("__warningregistry__", {}),
    )


def with_calling_line(function: Callable[[A], T]) -> Callable[[A], T]:
    """Wrap a function that another thread will run, so that its warnings point at this thread's caller."""
    line = _calling_line()

    def wrapper(argument: A) -> T:
        _caller.line = line
        try:
            return function(argument)
        finally:
            _caller.line = None

    return wrapper


def _calling_line() -> _Line:
    frame = sys._getframe()  # pyright: ignore[reportPrivateUsage]
    while frame.f_back and frame.f_globals.get("__name__", "").partition(".")[0] == "mosaik":
        frame = frame.f_back
    return _Line(frame.f_code.co_filename, frame.f_lineno, frame.f_globals)
