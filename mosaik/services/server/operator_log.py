"""The lines that a member writes to its text log to say which operator has requested what.

A change, a snapshot or a backup is always logged before it begins, and again if it fails. Operators poll with
reads, and repeat a request while the group is offline. Those are logged once a minute for each name and kind.

The client protocol and the etcd port also have requests that need the role operator. `log_request` logs each.

Whatever an operator has chosen is logged by its ``repr``, so it cannot begin a line of its own.
"""

import asyncio
from typing import Final

from mosaik._util.logging import RecentFailures, get_logger
from mosaik.errors import MosaikError, Offline
from mosaik.primitives.access import Caller
from mosaik.primitives.ids import PeerId
from mosaik.protocol.operators.operations import Operation
from mosaik.replica.lifecycle import RunningGroup

#: Seconds in which a repeated read or refusal is logged once.
REPEAT_INTERVAL: Final = 60.0

log = get_logger("mosaik.groups")


class OperatorLog:
    """Remembers which repeated requests a node has logged lately."""

    def __init__(self) -> None:
        self._recent: Final = RecentFailures(_now, REPEAT_INTERVAL)

    def refused_link(
        self, running: RunningGroup, caller: Caller | None, peer: PeerId, reason: str
    ) -> None:
        """Log that an operator was refused before any request, although it proved its key or credential."""
        who = _describe(caller)
        if self._recent.is_news((running, who)):
            log.info("%s: %s (%s) is refused: %.500r", running.config, who, peer.short, reason)

    def request(
        self, running: RunningGroup, caller: Caller | None, peer: PeerId, operation: Operation
    ) -> LoggedRequest:
        """Return the object that writes the log lines of one request. Nothing is logged yet."""
        return LoggedRequest(self._recent, running, _describe(caller), peer, operation)


class LoggedRequest:
    """Writes the lines of one request."""

    def __init__(
        self,
        recent: RecentFailures,
        running: RunningGroup,
        who: str,
        peer: PeerId,
        operation: Operation,
    ) -> None:
        self._recent: Final = recent
        self._kind: Final = (running, who, type(operation))
        self._subject: Final = f"{running.config}: {who} ({peer.short})"
        self._operation: Final = operation
        self._has_begun = False

    def begin(self) -> None:
        """Log that the member carries out the request."""
        self._has_begun = True
        if not self._operation.is_read or self._recent.is_news(self._kind):
            log.info("%s requests %.500r", self._subject, self._operation)

    def fail(self, error: MosaikError) -> None:
        """Log that the member has refused the request, or that it has failed after `begin`."""
        repeats = self._operation.is_read or (isinstance(error, Offline) and not self._has_begun)
        if not repeats or self._recent.is_news((*self._kind, type(error))):
            outcome = "gets an error for" if self._has_begun else "is refused"
            log.info("%s %s %.500r: %.500r", self._subject, outcome, self._operation, str(error))


def log_request(running: RunningGroup, caller: Caller | None, request: str) -> None:
    """Log a request that needs operator rights, but has come from a client or through the etcd port."""
    log.info("%s: %s requests %.500s", running.config, _describe(caller), request)


def _describe(caller: Caller | None) -> str:
    if caller is None:
        return "an operator with the group key"
    return f"the operator {caller.name!r}"


def _now() -> float:
    return asyncio.get_running_loop().time()
