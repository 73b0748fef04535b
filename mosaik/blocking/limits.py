"""When a blocking call stops waiting for a stuck background event loop, and which error it then raises.

The asynchronous objects enforce their timeouts on the event loop. A `Limit` enforces the same timeout on the
caller's thread. It takes effect only if the loop is blocked or its thread has ended.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from mosaik.errors import DialError, LockUnavailable, Offline, OutcomeUnknown, QueryOffline

#: Creates the error of a call from the reason, and from whether the loop had started the call.
Failure = Callable[[str, bool], Exception]


def wait_failure(reason: str, has_started: bool) -> Exception:
    """Return the error for a call, other than a command or query, that gave up on the stuck event loop."""
    effect = "The call may still take effect" if has_started else "Nothing was done"
    return TimeoutError(f"{reason}. {effect}")


def write_failure(reason: str, has_started: bool, commands: Sequence[Any] = ()) -> Exception:
    """Return the error for a command whose caller gave up on the stuck event loop.

    It is `OutcomeUnknown` if the loop had started the call, and `Offline` otherwise.
    """
    if has_started:
        advice = "The command may have been applied; check before retrying"
        return OutcomeUnknown(f"outcome unknown: {reason}. {advice}", commands)
    return Offline(f"not applied: {reason}. Retrying is safe", commands)


def query_failure(reason: str, _has_started: bool, query: object = None) -> Exception:
    """Return the error for a query or a watch whose caller gave up on the stuck event loop."""
    return QueryOffline(f"query not served: {reason}. Retrying is safe", query)


def lock_failure(reason: str, _has_started: bool) -> Exception:
    """Return the error for an attempt to acquire a lock that gave up on the stuck event loop.

    If the lock is still granted later, it is released.
    """
    return LockUnavailable(f"the lock was not acquired: {reason}")


def dial_failure(reason: str, _has_started: bool) -> Exception:
    """Return the error for a client's attempt to connect that gave up on the stuck event loop."""
    return DialError(f"not connected: {reason}")


class Limit(NamedTuple):
    """How long a blocking call waits for a stuck background event loop, and which error it then raises."""

    #: Seconds from the start of the call, or None if it may take any time.
    timeout: float | None = None
    failure: Failure = wait_failure
    #: Without a timeout, the seconds for which the loop may be blocked.
    max_silence: float = 30.0

    def has_passed(self, elapsed: float, silence: float) -> bool:
        return silence >= self.max_silence if self.timeout is None else elapsed >= self.timeout
