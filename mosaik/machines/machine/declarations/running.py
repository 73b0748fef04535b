"""Whether a command, query or hook is running, for code that has only the class of a machine.

The answer comes from asking every instance, so that a command need not announce itself.
"""

from typing import Any, Final
from weakref import WeakValueDictionary

_runners: Final = WeakValueDictionary[int, Any]()


def track(runner: object) -> None:
    """Include the transactions of a `Runner` in `is_running`."""
    _runners[id(runner)] = runner


def is_running() -> bool:
    """Return True if the calling thread is in a transaction of any machine."""
    return active_runner() is not None


def active_runner() -> Any:
    """Return the `Runner` of the calling thread's transaction, or None."""
    # Unlike an iterator, this list is safe from other threads that create machines.
    runners = (reference() for reference in _runners.valuerefs())
    return next((each for each in runners if each and each.current.transaction is not None), None)
