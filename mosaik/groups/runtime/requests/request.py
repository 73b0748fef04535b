"""Requests: commands that are submitted together, and the reporting of their outcomes.

The pipeline keeps its books per request, not per command. There are three kinds:

* A `CommandRequest` has one outcome for all its commands.
* `ExecuteCalls` are consecutive calls of ``execute``, each with its own future.
* `IndependentCommands` come from a client. Each has its own outcome, and none has a future.

The last two fit one batch, and the pipeline never splits such a request. So a prefix of their
commands is applied, and all the others fail for one reason.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Callable, Sequence
from itertools import accumulate, repeat
from typing import Any, Final, NamedTuple

from mosaik.errors import (
    CodecError,
    MosaikError,
    Offline,
    OutcomeUnknown,
    Rejected,
    VersionNotInForce,
)
from mosaik.groups.results import Pending, resolve_batch
from mosaik.primitives.position import Applied, Index, IndexRange

#: The most commands in a batch. A leader can append this many in one turn without stalling its loop.
MAX_BATCH_COMMANDS: Final = 512
#: The most bytes in a batch, unless a single command is larger.
MAX_BATCH_BYTES: Final = 512 * 1024
#: Commands to validate in one turn of the event loop. This takes less than half a millisecond.
VALIDATED_PER_TURN: Final = 1024
#: The results that a call raises.
_REFUSALS: Final = (Rejected, VersionNotInForce)


def count_fitting(payloads: Sequence[bytes], start: int, commands: int, size: int) -> int:
    """Return how many payloads from ``start`` on fit a batch of ``commands`` and ``size`` bytes."""
    ends = list(accumulate(map(len, payloads[start : start + MAX_BATCH_COMMANDS - commands])))
    return max(bisect_right(ends, MAX_BATCH_BYTES - size), 0 if commands else 1)


class Request(ABC):
    """Commands as the pipeline sees them. It reports their outcomes in order, a span at a time.

    Args:
        commands: The commands as the caller passed them. Errors carry them back.
        payloads: The encoded commands.
        futures: The futures that are all done when the request is.
    """

    __slots__ = (
        "can_defer",
        "commands",
        "futures",
        "is_paused",
        "is_validated",
        "payloads",
        "rejected",
        "sent",
        "size",
    )

    def __init__(
        self, commands: list[Any], payloads: list[bytes], futures: list[Pending[Any]]
    ) -> None:
        self.commands = commands
        self.payloads = payloads
        self.futures = futures
        #: The total size of the payloads, in bytes.
        self.size = sum(map(len, payloads))
        #: The number of commands sent to a leader, and how many of those will never be applied.
        self.sent = 0
        self.rejected = 0
        #: True once all commands are validated and may be sent.
        self.is_validated = True
        #: True while the request, and so all behind it, waits to learn the machine version in force.
        self.is_paused = False
        #: Returns True while the request may wait for another one to share its batch.
        self.can_defer: Callable[[], bool] | None = None

    @property
    def is_urgent(self) -> bool:
        """True if the request must not wait for further commands to fill its batch."""
        return False

    def validate_more(self) -> bool:
        """Continue the validation. If a command is invalid, fail the request and return False."""
        return True

    def on_accepted(self, first: int, count: int) -> None:
        """Record that the leader appended the next ``count`` commands from index ``first`` on."""

    @abstractmethod
    def on_applied(self, first: int, results: Sequence[Any]) -> None:
        """Record that this node's state machine applied the next commands from index ``first`` on."""

    @abstractmethod
    def _fail(self, error: Callable[[Sequence[Any]], MosaikError]) -> None:
        """Fail the commands that have no outcome yet with ``error(commands)``."""

    def reject(self, reason: str) -> None:
        """Fail the request because its remaining commands will never be applied."""
        self._fail(lambda commands: Offline(f"not applied: {reason}. Retrying is safe", commands))

    def mark_unknown(self, reason: str) -> None:
        """Fail the request with `OutcomeUnknown`."""
        message = (
            f"outcome unknown: {reason}. The command may have been applied; check before retrying"
        )
        self._fail(lambda commands: OutcomeUnknown(message, commands))

    def fail(self, error: Callable[[], MosaikError]) -> None:
        """Fail the request with ``error()``, because the group or its cluster has ended."""
        self._fail(lambda _: error())


class CommandRequest(Request):
    """One call of ``execute_many``, ``feed`` or ``feed_many``.

    Its commands get their outcomes one by one, in order. The request completes with the last
    command, or with the first one that fails.

    Every command must be validated, which checks that all nodes can decode it. Validating ten
    thousand commands at once would stall the event loop. So the caller validates only the first
    `VALIDATED_PER_TURN`, and `validate_more` handles the rest in later turns. Nothing is sent until
    all are validated, because one invalid command must reject the whole request.

    Args:
        commands: The commands as the caller passed them. Errors carry them back.
        payloads: The encoded commands.
        pending: The future that the caller awaits.
        many: Resolve to a range instead of a single index.
        feed: Resolve when the leader has appended the commands, not when they are applied.
        validate: Validates the remaining commands. None if all are validated.
    """

    __slots__ = (
        "_validate",
        "_validated",
        "appended",
        "feed",
        "first",
        "many",
        "pending",
        "results",
    )

    def __init__(
        self,
        commands: list[Any],
        payloads: list[bytes],
        pending: Pending[Any],
        *,
        many: bool,
        feed: bool,
        validate: Callable[[Sequence[Any], Sequence[bytes]], None] | None = None,
    ) -> None:
        assert many or feed
        super().__init__(commands, payloads, [pending])
        self.pending = pending
        self._validate = validate
        self.is_validated = validate is None
        #: The number of validated commands, until all are.
        self._validated = VALIDATED_PER_TURN
        self.many = many
        self.feed = feed
        self.first = 0
        #: The number of commands that a leader has appended.
        self.appended = 0
        self.results: list[Any] = []

    @property
    def is_urgent(self) -> bool:
        # The caller of `feed` may submit the next command only when this one has been appended.
        return self.feed or self.sent > 0

    def validate_more(self) -> bool:
        assert self._validate is not None
        begin, end = self._validated, self._validated + VALIDATED_PER_TURN
        try:
            self._validate(self.commands[begin:end], self.payloads[begin:end])
        except CodecError as error:
            if not self.pending.done():
                self.pending.set_exception(error)
            return False
        self._validated, self.is_validated = end, end >= len(self.commands)
        return True

    def on_accepted(self, first: int, count: int) -> None:
        if not self.feed or self.pending.done():
            return
        self.appended += count
        self.first = self.first or first
        if self.appended == len(self.commands):
            last = first + count - 1
            self.pending.set_result(IndexRange(self.first, last) if self.many else Index(last))

    def on_applied(self, first: int, results: Sequence[Any]) -> None:
        if self.feed or self.pending.done():
            return
        self.first = self.first or first
        self.results += results
        if len(self.results) == len(self.commands):
            resolve_batch(self.pending, self.first, first + len(results) - 1, self.results)

    def reject(self, reason: str) -> None:
        if self.sent == self.rejected:
            super().reject(reason)
        else:
            # Some commands may be in the log, so `Offline` would be false for the request as a whole.
            self.mark_unknown(f"only a part of the batch was rejected ({reason})")

    def _fail(self, error: Callable[[Sequence[Any]], MosaikError]) -> None:
        if not self.pending.done():
            self.pending.set_exception(error(self.commands))


class ExecuteCalls(Request):
    """Consecutive calls of ``execute`` with valid commands that fit one batch.

    Args:
        command: The command of the first call, as the caller passed it.
        payload: Its encoding.
        pending: The future that the caller awaits.

    Attributes:
        is_open: True if later calls may join, without a check of their machine version.
    """

    __slots__ = ("_next", "is_open")

    def __init__(self, command: Any, payload: bytes, pending: Pending[Any]) -> None:
        super().__init__([command], [payload], [pending])
        self.is_open = False
        #: The position of the first call without an outcome.
        self._next = 0

    def add(self, command: Any, payload: bytes, pending: Pending[Any]) -> bool:
        """Add a call to a request that has not been sent. Return False if it is closed or full."""
        size = self.size + len(payload)
        if not self.is_open or size > MAX_BATCH_BYTES or len(self.payloads) == MAX_BATCH_COMMANDS:
            return False
        self.size = size
        self.commands.append(command)
        self.payloads.append(payload)
        self.futures.append(pending)
        return True

    def on_applied(self, first: int, results: Sequence[Any]) -> None:
        start, stop = self._next, self._next + len(results)
        self._next = stop
        # The constructor of `Applied` is Python code, and would take twice as long.
        new: Callable[..., Applied[Any]] = int.__new__
        indices = map(new, repeat(Applied), range(first, first + len(results)))
        for pending, applied, result in zip(
            self.futures[start:stop], indices, results, strict=True
        ):
            if pending.done():
                continue
            if isinstance(result, _REFUSALS):
                pending.set_exception(result)
            else:
                applied.result = result
                pending.set_result(applied)

    def _fail(self, error: Callable[[Sequence[Any]], MosaikError]) -> None:
        start, self._next = self._next, len(self.futures)
        for command, pending in zip(self.commands[start:], self.futures[start:], strict=True):
            if not pending.done():
                pending.set_exception(error([command]))


class Outcomes(NamedTuple):
    """The outcomes of consecutive commands of one call of `Driver.propose_each`.

    Attributes:
        start: The position of the first of them among the submitted payloads.
        stop: The position after the last.
        first: The log index at which the first was applied. The others follow it. 0 with an error.
        results: The result of each, as the applier returned it. It may be a `Rejected`, a
            `VersionNotInForce` or an outcome of the session table. Empty with an error.
        error: None if they were applied. Otherwise the outcome of each of them: `Offline`,
            `VersionNotInForce`, `OutcomeUnknown`, `ClusterLost` or `GroupTerminated`.
    """

    start: int
    stop: int
    first: int
    results: Sequence[Any]
    error: MosaikError | None = None


class IndependentCommands(Request):
    """Valid commands that fit one batch, each with its own outcome.

    Args:
        payloads: The encoded commands.
        pending: Resolved when all have an outcome.
        report: Receives the outcomes.
        start: The position of the first payload, from which `Outcomes` count.
    """

    __slots__ = ("_next", "_report", "_stop")

    def __init__(
        self,
        payloads: Sequence[bytes],
        pending: Pending[None],
        report: Callable[[Outcomes], None],
        start: int = 0,
    ) -> None:
        super().__init__([], list(payloads), [pending])
        self._report = report
        #: The positions of the commands without an outcome.
        self._next, self._stop = start, start + len(payloads)

    def on_applied(self, first: int, results: Sequence[Any]) -> None:
        self._settle(Outcomes(self._next, self._next + len(results), first, results))

    def _fail(self, error: Callable[[Sequence[Any]], MosaikError]) -> None:
        if self._next < self._stop:
            self._settle(Outcomes(self._next, self._stop, 0, (), error(())))

    def _settle(self, outcomes: Outcomes) -> None:
        self._next = outcomes.stop
        self._report(outcomes)
        if self._next == self._stop:
            self.futures[0].set_result(None)
