"""A client's unfinished calls, and the ways in which they end without a result."""

from collections.abc import Callable
from copy import copy
from itertools import count
from typing import Final, assert_never

from mosaik.client.dispatch.calls import (
    BATCH_CALLS,
    COMMAND,
    EVENTS,
    STRONG_QUERY,
    URGENT,
    WEAK_QUERY,
    CallBatch,
    CallKind,
    size_of,
)
from mosaik.client.dispatch.deadlines import Deadlines
from mosaik.client.dispatch.unanswered import Unanswered
from mosaik.errors import MosaikError, ProtocolViolation, QueryOffline
from mosaik.protocol.calls.sender_rules import SenderRules


class CallTable:
    """The batches whose callers have no outcome yet.

    Args:
        expire: Called with the batches whose deadline has passed.

    Attributes:
        ids: Yields the id of each new batch.
        unfinished: The batches, by their ids.
        calls: The number of their calls.
        call_bytes: The size of their payloads.
        open: The latest batch of each kind, while calls may join it.
        sent: The batches that the member has not answered.
        watch_starts: The ids of the requests that read the first revision of a watch, in ascending order.
            Later commands are not sent meanwhile, or the watch could start behind their events.
    """

    def __init__(self, expire: Callable[[list[CallBatch]], None]) -> None:
        self.ids: Final = count(0, BATCH_CALLS)
        self.unfinished: Final[dict[int, CallBatch]] = {}
        self.calls = self.call_bytes = 0
        self.open: Final[dict[CallKind, CallBatch]] = {}
        self.sent: Final = Unanswered()
        self.watch_starts: Final[dict[int, None]] = {}
        self.deadlines: Final = Deadlines(self.unfinished, expire)

    def add(self, batch: CallBatch) -> None:
        """Add a new batch of one call, and start its timeout."""
        self.calls += 1
        self.call_bytes += len(batch.payloads[0])
        self.unfinished[batch.id] = batch
        self.deadlines.add(batch)

    def restart(self, batch: CallBatch, started: float) -> None:
        """Count the timeout of a batch from the loop time ``started``."""
        batch.started = started
        self.deadlines.add(batch)

    def split(self, batch: CallBatch, count: int) -> CallBatch:
        """Keep the first ``count`` calls of a batch, and return a batch of the others in the same state."""
        rest = batch.split(count)
        if batch.id in self.sent.batches:
            self.sent.batches[rest.id] = rest
        if batch.id in self.unfinished:
            self.unfinished[rest.id] = rest
            self.deadlines.add(rest)
        return rest

    def take_answered(self, ids: list[int]) -> CallBatch:
        """Remove and return the sent batch whose calls are the first of these answered ``ids``.

        If only some calls of a batch were answered, the batch is split, and the others keep waiting.
        """
        sent, first = self.sent.batches, ids[0]
        if (batch := sent.get(first)) is None:
            earlier = range(first, first - first % BATCH_CALLS - 1, -1)
            batch = next(filter(None, map(sent.get, earlier)), None)
            if batch is None or batch.id + len(batch.sent) <= first:
                raise ProtocolViolation(f"a reply to the unknown call {first}")
            batch = self.split(batch, first - batch.id)
        if len(batch.sent) > 1:
            length = min(len(batch.sent), len(ids))
            if ids[:length] != list(range(first, first + length)):
                length = next(at for at, id_ in enumerate(ids) if id_ != first + at)
            if length < len(batch.sent):
                self.split(batch, length)
        self.sent.remove(batch)
        return batch

    def finish(self, batch: CallBatch) -> bool:
        """Remove a batch from the unfinished ones, and return False if it had been removed already.

        The caller then sets the results or errors of its futures.
        """
        if self.unfinished.pop(batch.id, None) is None:
            return False
        self.calls -= len(batch.payloads)
        self.call_bytes -= size_of(batch.payloads)
        self.open.clear()
        return True

    def fail(self, batch: CallBatch, error: MosaikError) -> None:
        """Fail the only call of a batch, or each of several with a copy of the error."""
        if self.finish(batch):
            for pending in batch.futures:
                if not pending.done():
                    pending.set_exception(error if len(batch.futures) == 1 else copy(error))

    def give_up(self, batch: CallBatch, reason: str, cause: MosaikError | None = None) -> None:
        """Fail the calls of a batch with errors that say whether they may have taken effect."""
        if self.finish(batch):
            is_in_doubt = self._may_be_applied(batch)
            for value, pending in zip(batch.values, batch.futures, strict=True):
                if not pending.done():
                    error = failure(batch.kind, value, reason, is_in_doubt=is_in_doubt)
                    error.__cause__ = cause
                    pending.set_exception(error)
            if batch.whole and batch.deferral:
                self._give_up_rest(batch, reason, cause)

    def _may_be_applied(self, batch: CallBatch) -> bool:
        return batch.is_in_doubt or batch.id in self.sent.batches

    def _give_up_rest(self, batch: CallBatch, reason: str, cause: MosaikError | None) -> None:
        """Fail the later parts of an ``execute_many``, because only a prefix of it may be applied."""
        for each in [*self.unfinished.values()]:
            if each.whole == batch.whole and each.id > batch.id:
                each.deferral = ""
                self.give_up(each, reason, cause)


def failure(kind: CallKind, value: object, reason: str, *, is_in_doubt: bool) -> MosaikError:
    """Return the error for a call that the client stops retrying."""
    if kind is STRONG_QUERY or kind is WEAK_QUERY or kind is EVENTS or kind is URGENT:
        return QueryOffline(f"query not served: {reason}. Retrying is safe", value)
    if kind is not COMMAND:
        assert_never(kind)
    return SenderRules.failure(reason, [value], is_in_doubt=is_in_doubt)
