"""When a caller gives up on a background thread that does not run, and what it then raises.

The asynchronous objects enforce their timeouts on the event loop. A `Limit` repeats one for the caller's
thread. It takes effect only if the loop is blocked or its thread has ended.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from mosaik.errors import DialError, LockUnavailable, Offline, OutcomeUnknown, QueryOffline

#: Creates the error of a call from the reason, and from whether the loop had started the call.
Failure = Callable[[str, bool], Exception]


def wait_failure(reason: str, has_started: bool) -> Exception:
    """Return the error of a wait, of a local read, or of anything else that is no request."""
    effect = "The call may still take effect" if has_started else "Nothing was done"
    return TimeoutError(f"{reason}. {effect}")


def write_failure(reason: str, has_started: bool, commands: Sequence[Any] = ()) -> Exception:
    """Return the error of a command."""
    if has_started:
        advice = "The command may have been applied; check before retrying"
        return OutcomeUnknown(f"outcome unknown: {reason}. {advice}", commands)
    return Offline(f"not applied: {reason}. Retrying is safe", commands)


def query_failure(reason: str, _has_started: bool, query: object = None) -> Exception:
    """Return the error of a query or a watch."""
    return QueryOffline(f"query not served: {reason}. Retrying is safe", query)


def lock_failure(reason: str, _has_started: bool) -> Exception:
    """Return the error of an attempt to get a lock. A late grant is released."""
    return LockUnavailable(f"the lock was not acquired: {reason}")


def dial_failure(reason: str, _has_started: bool) -> Exception:
    """Return the error of a client's attempt to connect."""
    return DialError(f"not connected: {reason}")


class Limit(NamedTuple):
    """When and how a call gives up on a loop that does not run."""

    #: Seconds from the start of the call, or None if it may take any time.
    timeout: float | None = None
    failure: Failure = wait_failure
    #: Without a timeout, the seconds for which the loop may be blocked.
    max_silence: float = 30.0

    def has_passed(self, elapsed: float, silence: float) -> bool:
        return silence >= self.max_silence if self.timeout is None else elapsed >= self.timeout
