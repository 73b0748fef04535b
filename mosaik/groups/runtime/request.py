"""One call that gives commands, and its outcome."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from mosaik.errors import CodecError, MosaikError, Offline, OutcomeUnknown
from mosaik.groups.results import AppliedRange, Pending
from mosaik.primitives.position import Applied, Index, IndexRange

__all__ = ["VALIDATED_PER_TURN", "WriteRequest"]

#: Commands that are proven in one turn of the event loop: less than half a millisecond's work.
VALIDATED_PER_TURN: Final = 1024


class WriteRequest:
    """One call of ``execute``, ``execute_many``, ``feed`` or ``feed_many``, and who waits for it.

    Its commands are decided one by one, in order; the call ends with the last of them, or with the
    first that fails.

    What is sent has to be proven: that every node can decode it. To prove ten thousand commands takes as long
    as an event loop may stand still, so only the first `VALIDATED_PER_TURN` are when the call is made, and the
    rest in turns of their own (`validate_more`). None is sent before all are, since one bad command must leave
    none of them done.

    Args:
        commands: as the caller gave them, to be handed back when they fail.
        payloads: the same, encoded; the first of them are proven.
        pending: what the caller waits for.
        many: answer with a range.
        feed: answer when the leader has appended, not when the machine has applied.
        prove: proves the rest.
    """

    __slots__ = (
        "_validate",
        "appended",
        "commands",
        "feed",
        "first",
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
        #: How many may be sent.
        self.validated = len(commands) if validate is None else VALIDATED_PER_TURN
        #: How many of them went to a leader, and how many of those are certainly not done.
        self.sent = 0
        self.rejected = 0
        self.pending = pending
        self.many = many
        self.feed = feed
        self.first = 0
        #: How many of its commands were appended by a leader.
        self.appended = 0
        self.results: list[Any] = []

    @property
    def is_validated(self) -> bool:
        """All its commands may be sent."""
        return self.validated >= len(self.commands)

    def validate_more(self) -> bool:
        """Proves as many of the rest as one turn of the event loop has time for.

        Returns:
            False when one of them is no command of the machine, which ends the call with none of it sent.
        """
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
        """The leader appended the next command at ``index``."""
        self.appended += 1
        if not self.feed or self.pending.done():
            return
        self.first = self.first or index
        if self.appended == len(self.commands):
            self.pending.set_result(IndexRange(self.first, index) if self.many else Index(index))

    def on_applied(self, index: int, result: Any) -> None:
        """This node's machine applied the next command."""
        if self.feed or self.pending.done():
            return
        if not self.many:
            self.pending.set_result(Applied(index, result))
            return
        self.first = self.first or index
        self.results.append(result)
        if len(self.results) == len(self.commands):
            self.pending.set_result(AppliedRange(self.first, index, self.results))

    def reject(self, reason: str) -> None:
        """The next command is certainly not done, nor is any after it."""
        if self.pending.done():
            return
        if self.sent != self.rejected:
            # Of a batch in slices, some may be in the log: neither "done" nor "not done" is true of it.
            self.mark_unknown(f"a part of the batch may have been done, the rest was not: {reason}")
            return
        self.pending.set_exception(
            Offline(f"not done: {reason}; the commands may be sent again", self.commands)
        )

    def mark_unknown(self, reason: str) -> None:
        """Nobody here can tell whether the next command is done."""
        if not self.pending.done():
            message = f"outcome unknown: {reason}. The command may have been applied; check before retrying"
            self.pending.set_exception(OutcomeUnknown(message, self.commands))

    def fail(self, error: Callable[[], MosaikError]) -> None:
        """The group ended before the next command was decided."""
        if not self.pending.done():
            self.pending.set_exception(error())
