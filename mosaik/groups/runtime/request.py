"""A command request: the commands of one API call, and the future for their outcome."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from mosaik.errors import (
    BatchRejected,
    CodecError,
    MosaikError,
    Offline,
    OutcomeUnknown,
    Rejected,
    VersionNotInForce,
)
from mosaik.groups.results import AppliedRange, Pending
from mosaik.primitives.position import Applied, Index, IndexRange

__all__ = ["VALIDATED_PER_TURN", "CommandRequest"]

#: Commands to validate in one turn of the event loop. This takes less than half a millisecond.
VALIDATED_PER_TURN: Final = 1024


class CommandRequest:
    """One call of ``execute``, ``execute_many``, ``feed`` or ``feed_many``.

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
        "appended",
        "can_defer",
        "commands",
        "feed",
        "first",
        "is_paused",
        "many",
        "payloads",
        "pending",
        "rejected",
        "results",
        "sent",
        "validated",
    )

    def __init__(
        self,
        commands: Sequence[Any],
        payloads: Sequence[bytes],
        pending: Pending[Any],
        *,
        many: bool,
        feed: bool,
        validate: Callable[[Sequence[Any], Sequence[bytes]], None] | None = None,
    ) -> None:
        self.commands = commands
        self.payloads = payloads
        self._validate = validate
        #: The number of validated commands.
        self.validated = len(commands) if validate is None else VALIDATED_PER_TURN
        #: The number of commands sent to a leader, and how many of those will never be applied.
        self.sent = 0
        self.rejected = 0
        #: True while the request, and so all behind it, waits to learn the machine version in force.
        self.is_paused = False
        #: Returns True while the request may wait for another one to share its batch.
        self.can_defer: Callable[[], bool] | None = None
        self.pending = pending
        self.many = many
        self.feed = feed
        self.first = 0
        #: The number of commands that a leader has appended.
        self.appended = 0
        self.results: list[Any] = []

    @property
    def is_validated(self) -> bool:
        """True once all commands are validated and may be sent."""
        return self.validated >= len(self.commands)

    def validate_more(self) -> bool:
        """Validate the next slice. If a command is invalid, fail the request and return False."""
        assert self._validate is not None
        begin, end = self.validated, self.validated + VALIDATED_PER_TURN
        try:
            self._validate(self.commands[begin:end], self.payloads[begin:end])
        except CodecError as error:
            if not self.pending.done():
                self.pending.set_exception(error)
            return False
        self.validated = end
        return True

    def on_accepted(self, index: int) -> None:
        """Record that the leader appended the next command at ``index``."""
        self.appended += 1
        if not self.feed or self.pending.done():
            return
        self.first = self.first or index
        if self.appended == len(self.commands):
            self.pending.set_result(IndexRange(self.first, index) if self.many else Index(index))

    def on_applied(self, index: int, result: Any) -> None:
        """Record that this node's state machine applied the next command."""
        if self.feed or self.pending.done():
            return
        if not self.many:
            if isinstance(result, Rejected | VersionNotInForce):
                self.pending.set_exception(result)
            else:
                self.pending.set_result(Applied(index, result))
            return
        self.first = self.first or index
        self.results.append(result)
        if len(self.results) == len(self.commands):
            self._finish_batch(index)

    def _finish_batch(self, last: int) -> None:
        rejections = [each for each in self.results if isinstance(each, Rejected)]
        if not rejections:
            self.pending.set_result(AppliedRange(self.first, last, self.results))
            return
        error = BatchRejected(
            f"{len(rejections)} of {len(self.results)} commands were rejected, and the others took "
            f"effect; see `results`. The first rejection: {rejections[0]!r}",
            results=self.results,
        )
        error.__cause__ = rejections[0]
        self.pending.set_exception(error)

    def reject(self, reason: str) -> None:
        """Fail the request because its remaining commands will never be applied."""
        if self.pending.done():
            return
        if self.sent != self.rejected:
            # Some commands may be in the log, so `Offline` would be false for the request as a whole.
            self.mark_unknown(f"only a part of the batch was rejected ({reason})")
            return
        self.pending.set_exception(
            Offline(f"not applied: {reason}. Retrying is safe", self.commands)
        )

    def mark_unknown(self, reason: str) -> None:
        """Fail the request with `OutcomeUnknown`."""
        if not self.pending.done():
            message = f"outcome unknown: {reason}. The command may have been applied; check before retrying"
            self.pending.set_exception(OutcomeUnknown(message, self.commands))

    def fail(self, error: Callable[[], MosaikError]) -> None:
        """Fail the request with ``error()``, because the group or its cluster has ended."""
        if not self.pending.done():
            self.pending.set_exception(error())
