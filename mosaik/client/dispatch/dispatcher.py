"""`Dispatcher`, which assembles the parts that send a client's calls, and follows its connection."""

import asyncio
from contextlib import suppress
from copy import copy
from math import inf
from typing import Final

from mosaik.client.connection import Connection
from mosaik.client.dispatch.calls import (
    CLOSE_SESSION,
    COMMAND,
    EVENTS,
    STRONG_QUERY,
    WEAK_QUERY,
    CallBatch,
)
from mosaik.client.dispatch.cancels import Cancels
from mosaik.client.dispatch.intake import Intake
from mosaik.client.dispatch.member import CurrentMember
from mosaik.client.dispatch.order import CommandOrder
from mosaik.client.dispatch.other_code import OtherCode
from mosaik.client.dispatch.queues import Queues
from mosaik.client.dispatch.receiver import Receiver
from mosaik.client.dispatch.sender import Sender
from mosaik.client.dispatch.table import CallTable
from mosaik.client.dispatch.waiters import Waiters
from mosaik.errors import DialError, MosaikError
from mosaik.protocol.calls.witness import WitnessReader
from mosaik.protocol.clients.outcome_codec import OutcomeCodec

#: Seconds that closing waits for unfinished commands, and then for the session to close.
_CLOSE_TIMEOUT: Final = 2.0
_CLOSE_SESSION_TIMEOUT: Final = 0.5


class Dispatcher:
    """The calls of one client. `Client` submits them to ``intake``, and the router supplies a member."""

    def __init__(self, outcomes: OutcomeCodec, witness: WitnessReader | None = None) -> None:
        self._table = table = CallTable(self._expire)
        self._waiters = waiters = Waiters()
        self._order = order = CommandOrder(table)
        self.member = member = CurrentMember(witness)
        self.queues = queues = Queues(member)
        self.cancels = cancels = Cancels(table, queues)
        self.other_code = other_code = OtherCode(table, queues, member, outcomes)
        self.receiver = Receiver(table, queues, member, order, other_code, waiters, outcomes)
        self.intake = Intake(table, queues, self.receiver, cancels, waiters)
        queues.send = Sender(table, queues, member, order, other_code, cancels, waiters).send
        self._connecting = 0
        self._refusal: MosaikError | None = None

    def is_waiting(self) -> bool:
        """Return True if the application has unfinished calls, or is waiting in `wait_connected`."""
        return bool(self._table.calls or self._connecting)

    def attach(self, connection: Connection) -> None:
        """Start sending to a member."""
        member = self.member
        member.connection, member.dial_error, member.reason, member.conflict = (
            connection,
            None,
            "",
            "",
        )
        self.other_code.adopt(connection.spec)
        self.other_code.unpark()
        self.other_code.repeat_deferred()  # The client may leave again before their pause ends.
        is_current = connection.welcome.session_epoch and not connection.welcome.status.problem
        self._order.epoch_at = asyncio.get_running_loop().time() if is_current else -inf
        self.queues.flush_soon()
        self._waiters.notify()

    def detach(self, reason: str, *, is_unknown: bool) -> None:
        """Stop using the member, and queue its unanswered calls again.

        ``is_unknown`` says that the member may have applied the commands among them.
        """
        member, table = self.member, self._table
        member.connection, member.is_draining, member.reason = None, False, reason
        self.cancels.unsent = []
        for batch in [each for each in table.sent.clear() if each.id in table.unfinished]:
            batch.sent = ()
            self.receiver.retry(batch, is_unknown=is_unknown)
        self._waiters.notify()

    def on_refused(self, refusal: MosaikError) -> None:
        """Fail all calls, because every known member has refused the client."""
        self._refusal = refusal
        for batch in list(self._table.unfinished.values()):
            if batch.is_in_doubt:
                self._table.give_up(batch, str(refusal))
            else:
                self._table.fail(batch, copy(refusal))
        self.queues.commands.clear()
        self.queues.reads.clear()
        self._waiters.notify()

    def _expire(self, batches: list[CallBatch]) -> None:
        member, table = self.member, self._table
        delay = member.describe_delay(table.sent.commands.count)
        bulk_at = 0.0 if member.connection is None else member.connection.lanes.bulk_at
        for batch in batches:
            if batch.kind is EVENTS and member.unserved_at < batch.started < bulk_at:
                table.restart(
                    batch, bulk_at
                )  # The page is on its way. A new request would wait behind it.
            else:
                reason = f"timed out after {batch.timeout:g} s ({batch.deferral or delay})"
                if batch.kind in (STRONG_QUERY, WEAK_QUERY) and batch.id in table.sent.batches:
                    reason += ". If the query is long, pass a larger timeout"
                table.give_up(batch, reason, member.dial_error)
        self.queues.prune(table.unfinished)
        self.cancels.cancel_abandoned()
        self.queues.flush_soon()
        self._waiters.notify()

    async def wait_connected(self, timeout: float) -> None:
        """Wait until a member is connected. See `Client.connect` for the errors."""
        self._refusal = None
        self._connecting += 1
        self._waiters.notify()
        try:
            await self._waiters.until(
                lambda: bool(self.member.connection or self._refusal), timeout
            )
        finally:
            self._connecting -= 1
        if self.member.connection is None:
            raise copy(
                self.member.dial_error or DialError(f"no member answered within {timeout:g} s")
            )

    async def drain(self, timeout: float) -> None:
        """Send nothing more to the member, and wait until it has answered all commands.

        If the client leaves because a call needs another member's code, also wait for the queries, because
        the next member may not serve them.
        """
        self.member.is_draining = self.member.connection is not None
        queries = (
            (STRONG_QUERY, WEAK_QUERY) if self.other_code.parked or self.other_code.deferred else ()
        )
        kinds = {COMMAND, *queries}
        sent = self._table.sent.batches.values()
        await self._waiters.until(lambda: kinds.isdisjoint(each.kind for each in sent), timeout)

    async def wait_for_call(self, interrupt: asyncio.Event) -> None:
        """Wait until `is_waiting` is true or ``interrupt`` is set, which is checked after each frame."""
        await self._waiters.until(lambda: self.is_waiting() or interrupt.is_set(), None)

    async def close(self) -> None:
        """Give unfinished commands a moment, fail the remaining calls, and close the session."""
        try:
            await self._waiters.until(
                lambda: all(each.kind is not COMMAND for each in self._table.unfinished.values()),
                _CLOSE_TIMEOUT,
            )
        finally:
            for batch in list(self._table.unfinished.values()):
                self._table.give_up(batch, "the client was closed")
            self._table.deadlines.stop()
        if self._order.session is not None and self.member.connection is not None:
            payload = self._order.session.close()
            pending = self.intake.submit(COMMAND, CLOSE_SESSION, payload, 1, _CLOSE_SESSION_TIMEOUT)
            with suppress(MosaikError):  # The session then expires.
                await pending
            self._table.deadlines.stop()
