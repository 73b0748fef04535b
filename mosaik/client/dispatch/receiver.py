"""Passes a member's replies to the callers, and queues the calls again that it has not served."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final, assert_never

from mosaik.client.dispatch.calls import (
    BATCH_CALLS,
    CLOSE_SESSION,
    COMMAND,
    EVENTS,
    STRONG_QUERY,
    URGENT,
    WEAK_QUERY,
    CallBatch,
    ClientSession,
)
from mosaik.client.dispatch.member import CurrentMember
from mosaik.client.dispatch.order import CommandOrder
from mosaik.client.dispatch.other_code import OtherCode
from mosaik.client.dispatch.queues import Queues
from mosaik.client.dispatch.table import CallTable
from mosaik.client.dispatch.waiters import Waiters
from mosaik.client.schemas import Differences
from mosaik.errors import CodecError, MosaikError, Offline, ProtocolViolation
from mosaik.primitives.position import Applied, Index
from mosaik.protocol.calls.key_conflict import name_generated_fields
from mosaik.protocol.calls.results import QueryResultAt, result_unavailable, result_unreadable
from mosaik.protocol.calls.sender_rules import SenderRules
from mosaik.protocol.calls.unawaited import report_unawaited
from mosaik.protocol.clients.outcome_codec import OutcomeCodec, UnreadableRejection, results_codec
from mosaik.protocol.clients.wire import (
    MAX_BATCH,
    Outcome,
    Replies,
    Reply,
    event_page_codec,
    parts_codec,
)

#: Creates an `Applied` at half the cost of its constructor.
_new_int: Final[Callable[..., Applied[Any]]] = int.__new__


class Receiver:
    """Decides for each answered call whether it has an outcome or is sent again."""

    def __init__(
        self,
        table: CallTable,
        queues: Queues,
        member: CurrentMember,
        order: CommandOrder,
        other_code: OtherCode,
        waiters: Waiters,
        outcomes: OutcomeCodec,
    ) -> None:
        self._table, self._sent, self._queues, self._member = table, table.sent, queues, member
        self._order, self._other_code = order, other_code
        self._waiters, self._outcomes = waiters, outcomes
        self._loop = asyncio.get_running_loop()

    def on_replies(self, replies: Replies) -> None:
        """Handle a frame from the member. An error closes the link."""
        seen = 0
        if replies.spec is not None:
            self._other_code.adopt(replies.spec)
        try:
            for reply in replies.items:
                if reply.index > seen:
                    seen = reply.index
                if reply.outcome is Outcome.RESULTS:
                    seen = max(seen, self._on_results(reply))
                elif reply.outcome is Outcome.PARTS:
                    self._on_parts(reply, replies.cluster)
                else:
                    self.on_reply(self._table.take_answered([reply.id]), reply)
        finally:
            if seen and replies.cluster:
                if replies.cluster != self._member.cluster.value:
                    self._member.seen = seen
                    self._member.cluster.set(replies.cluster)
                elif seen > self._member.seen:
                    self._member.seen = seen
        if self._queues.commands or self._queues.reads or self._queues.urgent:
            self._queues.flush_soon()
        if self._waiters.waiting:
            self._waiters.notify()

    def _on_parts(self, reply: Reply, cluster: bytes) -> None:
        ids, pages = [reply.id, *reply.others], parts_codec.decode(reply.data)
        if len(pages) != len(ids):
            raise ProtocolViolation(f"events that do not match the calls from {reply.id} on")
        for batch, page in zip(map(self._sent.batches.get, ids), pages, strict=True):
            if batch is None or batch.follower is None:
                raise ProtocolViolation("events for a call that is not an open watch")
            if not batch.futures[0].done():
                batch.has_parts = True
                batch.follower.add(page, cluster)

    def _on_results(self, reply: Reply) -> int:
        """Finish the calls that one reply answers, and return the highest index of their results."""
        ids, items = [reply.id, *reply.others], results_codec.decode(reply.data)
        if len(items) != len(ids):
            raise ProtocolViolation(f"results that do not match the calls from {reply.id} on")
        start, last = 0, reply.index
        while start < len(ids):
            batch = self._table.take_answered(ids[start : start + BATCH_CALLS])
            stop, step = start + len(batch.values), int(batch.kind is COMMAND)
            self._resolve(batch, self._decode(batch, items[start:stop]), reply.index + step * start)
            start, last = stop, reply.index + step * (stop - 1)
        return last

    def _decode(self, batch: CallBatch, items: Sequence[Any]) -> Sequence[Any]:
        if batch.kind is EVENTS:
            return list(map(event_page_codec.decode, items))
        differences = (
            self._member.connection.differences if self._member.connection else Differences()
        )
        return self._outcomes.decode_results(items, batch.values, differences.may_have_new_literals)

    def _resolve(self, batch: CallBatch, results: Sequence[Any], index: int) -> None:
        """Give each call of a batch its result or rejection. ``index`` is the log index of the first call."""
        if batch.session is not None:
            batch.session.confirmed_at = self._loop.time()
        if batch.flight is not None:
            # The repeat of an idempotency key has an old index.
            last = max(index + len(batch.values) - 1, self._member.seen)
            self._sent.commands.measure(batch.flight, len(batch.values), last)
        if batch.kind is COMMAND and not (self._sent.commands.count or self._queues.commands):
            self._sent.commands.clear()
        if not self._table.finish(batch):
            return
        self._member.reason = ""
        kind = batch.kind
        if kind is COMMAND or kind is URGENT:
            is_command = True
            if kind is COMMAND:
                report_unawaited("execute", batch.futures, batch.values)
                if (rules := self._order.rules).round_size:
                    if self._queues.commands and rules.round_size < MAX_BATCH:
                        rules.on_outcomes(len(results))
                    else:
                        rules.end_rounds()
        elif kind is STRONG_QUERY or kind is WEAK_QUERY or kind is EVENTS:
            is_command = False
        else:
            assert_never(kind)
        for at, pending in enumerate(batch.futures):
            if pending.done():
                continue
            result = results[at]
            if isinstance(result, MosaikError):
                name_generated_fields(result, batch.values[at])
                pending.set_exception(_after_applying(result, index + at) if is_command else result)
            elif is_command:
                applied = _new_int(Applied, index + at)
                applied.result = result
                pending.set_result(applied)
            elif batch.with_index:
                pending.set_result(QueryResultAt(result, Index(index)))
            else:
                pending.set_result(result)

    def on_reply(self, batch: CallBatch, reply: Reply) -> None:
        """Handle the reply to a batch of one call."""
        outcome = reply.outcome
        if outcome is Outcome.RESULT or outcome is Outcome.ERROR:
            try:
                if outcome is Outcome.RESULT:
                    results = self._decode(batch, (reply.data,))
                    _set_cause(results[0], reply)
                    self._resolve(batch, results, reply.index)
                else:
                    self._on_error(batch, reply, self._outcomes.decode_error(reply.data))
            except CodecError as error:
                self._on_error(batch, reply, error)
        elif outcome is Outcome.NO_RESULT:
            self._table.fail(batch, result_unavailable(reply.index, reply.data, batch.values))
        elif outcome is Outcome.DEFERRED and batch.kind is not COMMAND:
            self._other_code.defer(batch, reply.data.decode(errors="replace"))
        else:
            if outcome is Outcome.DEFERRED:
                self._order.rules.on_deferred()
            if reply.data and outcome is not Outcome.NO_SESSION:
                self._member.reason = reply.data.decode(errors="replace")
                self._member.unserved_at = self._loop.time()
                self._queues.pause()
            if outcome is Outcome.NO_SESSION and batch.session is self._order.session:
                self._order.session = ClientSession(
                    int.from_bytes(reply.data[:8]), self._loop.time()
                )
            if batch.id in self._table.unfinished:
                self.retry(batch, is_unknown=outcome is Outcome.UNKNOWN)

    def _on_error(self, batch: CallBatch, reply: Reply, error: MosaikError) -> None:
        self._member.reason = ""
        _set_cause(error, reply)
        if batch.session is not None and batch.values[0] is CLOSE_SESSION:
            batch.session.confirmed_at = self._loop.time()  # Let the commands get their own errors.
        if isinstance(error, Offline):
            error.commands = batch.values
        elif batch.kind is COMMAND and reply.index:
            error = _after_applying(error, reply.index)
        elif batch.is_in_doubt:
            # This member refused the command, but another may have accepted an earlier attempt.
            self._table.give_up(batch, str(error))
            return
        self._table.fail(batch, error)

    def retry(self, batch: CallBatch, *, is_unknown: bool) -> None:
        """Queue an unserved batch again. ``is_unknown`` says that the member may have applied it."""
        # A session expires by itself, and a watch asks again from the position that it has reached.
        if batch.values[0] is CLOSE_SESSION or batch.has_parts:
            self._table.give_up(batch, self._member.reason)
            return
        if batch.kind is COMMAND:
            if is_unknown:
                SenderRules.on_unknown_outcome(batch)
            self._order.is_rewinding = True
        elif batch.kind is not URGENT and all(each.done() for each in batch.futures):
            self._table.finish(batch)
            return
        self._queues.add(batch)


def _set_cause(error: object, reply: Reply) -> None:
    if reply.site is not None and isinstance(error, MosaikError):
        error.__cause__ = reply.site.as_cause()


def _after_applying(error: MosaikError, index: int) -> MosaikError:
    """Return the error to raise for a command that was applied, but whose outcome is ``error``.

    A `CodecError` is replaced, because it would tell the caller that the command was not applied.
    """
    if not isinstance(error, CodecError):
        return error
    return result_unreadable(index, error, is_rejected=isinstance(error, UnreadableRejection))
