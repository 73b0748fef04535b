"""Find out whether the calling thread is running a command, query or migration of any `Machine`."""

from typing import Any, Final
from weakref import WeakValueDictionary

_runners: Final = WeakValueDictionary[int, Any]()
#: The `Runner` by `Transaction` or `PlainCall`, for the commands, queries and migrations that are running on
#: any thread. It serves code that cannot afford to ask every instance.
open_calls: Final[dict[Any, Any]] = {}


def track(runner: object) -> None:
    """Register a machine's `Runner`, so that `is_running` and `active_runner` check that machine too."""
    _runners[id(runner)] = runner


def is_running() -> bool:
    """Return True if the calling thread is running a command, query or migration of any machine."""
    return active_runner() is not None


def active_runner() -> Any:
    """Return the `Runner` of the machine whose command, query or migration this thread runs, or None."""
    # Unlike an iterator, this list is safe from other threads that create machines.
    runners = (reference() for reference in _runners.valuerefs())
    return next((each for each in runners if each and each.current.transaction is not None), None)
