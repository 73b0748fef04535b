"""Builds a client's frames from its queued calls.

Only about 0.2 s of commands are in flight, and the others stay queued. A command whose turn
comes too late for an answer fails as it would at its timeout; see `in_flight`. A client with
nothing in flight always sends a command, which measures the latency again. Reads pass the queued commands.
"""

import asyncio
import sys
from bisect import bisect_left
from collections import deque
from itertools import accumulate, repeat

from mosaik.client.connection import Connection
from mosaik.client.dispatch.calls import CLOSE_SESSION, COMMAND, EVENTS, URGENT, CallBatch
from mosaik.client.dispatch.cancels import Cancels
from mosaik.client.dispatch.member import CurrentMember
from mosaik.client.dispatch.order import CommandOrder, needs_probe
from mosaik.client.dispatch.other_code import OtherCode
from mosaik.client.dispatch.polls import must_wait_for_room, poll_request
from mosaik.client.dispatch.queues import Queues
from mosaik.client.dispatch.table import CallTable
from mosaik.client.dispatch.waiters import Waiters
from mosaik.primitives.session_header import SESSION_OVERHEAD
from mosaik.protocol.calls.sender_rules import SenderRules
from mosaik.protocol.calls.tracing import Offer, numbers_of, offers_codec
from mosaik.protocol.clients.wire import (
    BATCH_BYTES,
    MAX_BATCH,
    MAX_URGENT,
    Request,
    Requests,
    requests_codec,
)


class Sender:
    """Sends the queued calls in the order in which they were made, within the member's limits."""

    def __init__(
        self,
        table: CallTable,
        queues: Queues,
        member: CurrentMember,
        order: CommandOrder,
        other_code: OtherCode,
        cancels: Cancels,
        waiters: Waiters,
    ) -> None:
        self._table, self._sent, self._queues, self._member = table, table.sent, queues, member
        self._order, self._other_code = order, other_code
        self._cancels, self._waiters = cancels, waiters
        self._loop = asyncio.get_running_loop()
        #: The trace contexts for the frame that is being built.
        self._offers: list[Offer] = []

    def send(self) -> None:
        """Send one frame of urgent commands and one of other calls, if there are any that may go."""
        self._table.open.clear()
        connection = self._member.connection
        if connection is None or connection.link.closed:
            return
        if self._queues.urgent and not connection.status.problem:
            self._send_urgent(connection)
        items: list[Request] = []
        if cancels := self._cancels.unsent:
            items, self._cancels.unsent = cancels[:MAX_BATCH], cancels[MAX_BATCH:]
        limits = connection.welcome
        max_calls = min(
            limits.max_requests + len(self._sent.lock_waits),
            self._sent.calls + MAX_BATCH - len(items),
        )
        max_bytes = min(limits.max_bytes, self._sent.call_bytes + BATCH_BYTES)
        for queue in self._queues.turns:
            if not queue or self._member.is_draining:
                continue
            if queue is self._queues.commands:
                items += self._take_commands(connection, max_calls, max_bytes)
            else:
                items += self._take(queue, connection, max_calls, max_bytes)
        if items:
            self._queues.turns.reverse()
            frame = self._member.make_frame(items, connection)
            frame.relied, self._other_code.relied = self._other_code.relied, b""
            if self._offers:
                frame.offers, self._offers = offers_codec.encode(self._offers), []
            connection.lanes.send(requests_codec.encode(frame))
            if self._queues.commands or self._queues.reads or self._cancels.unsent:
                self._queues.flush_soon()

    def _send_urgent(self, connection: Connection) -> None:
        max_calls = min(connection.welcome.max_requests + MAX_URGENT, self._sent.calls + MAX_BATCH)
        if items := self._take(self._queues.urgent, connection, max_calls, sys.maxsize):
            connection.lanes.send_urgent(requests_codec.encode(Requests(b"", 0, items)))
            self._queues.flush_soon()

    def _take_commands(
        self, connection: Connection, max_calls: int, max_bytes: int
    ) -> list[Request]:
        """Take the commands that may be sent now; see `_take`."""
        in_flight = self._sent.commands
        room = in_flight.room(connection.welcome.max_requests - len(self._sent.polls))
        if not room or (self._other_code.parked and self._other_code.has_parked_command()):
            return []
        if not (room := self._order.prepare(connection, room)):
            return []
        max_calls = min(max_calls, self._sent.calls + room)
        if requests := self._take(self._queues.commands, connection, max_calls, max_bytes):
            in_flight.add([self._sent.batches[each.id] for each in requests])
        return requests

    def _take(
        self, queue: deque[int], connection: Connection, max_calls: int, max_bytes: int
    ) -> list[Request]:
        """Take calls from a queue, mark them as sent, and return their requests.

        It stops when the unanswered calls reach ``max_calls`` or ``max_bytes``.
        """
        requests: list[Request] = []
        now = self._loop.time()
        may_drop = queue is self._queues.commands and self._may_drop_late(now)
        while queue and self._sent.calls < max_calls and self._sent.call_bytes < max_bytes:
            if (batch := self._table.unfinished.get(queue.popleft())) is None:
                continue
            if self._table.watch_starts and self._waits_for_watch(batch, connection):
                queue.appendleft(batch.id)
                break
            if may_drop and self._sent.commands.is_late(batch, now):
                self._table.give_up(batch, self._describe_lateness(batch))
                self._waiters.notify()
                continue
            session = self._order.session if queue is self._queues.commands else None
            if session is not None and needs_probe(session, batch):
                queue.appendleft(batch.id)
                return [*requests, self._order.probe(session)]
            if (
                session is not None
                and session.follows_gap(batch)
                and (requests or self._sent.commands.count)
            ):
                queue.appendleft(batch.id)
                break
            if len(batch.payloads) > 1:
                allowed = batch.payloads[: max_calls - self._sent.calls]
                fitting = _count_starting(allowed, max_bytes - self._sent.call_bytes)
                if fitting < len(batch.payloads):
                    queue.appendleft(self._table.split(batch, fitting).id)
            if (request := self._request(batch, connection)) is not None:
                requests.append(self._sent.add(batch, request))
            elif session is not None and self._other_code.has_parked_command():
                break
        return requests

    def _waits_for_watch(self, batch: CallBatch, connection: Connection) -> bool:
        """Return True if a batch must stay queued until a new watch has its first revision."""
        if batch.kind is EVENTS:
            return must_wait_for_room(self._table, connection.welcome.max_requests)
        return batch.kind is COMMAND and batch.id > next(iter(self._table.watch_starts))

    def _may_drop_late(self, now: float) -> bool:
        """Return True if a command is in flight, or will be although the late ones fail."""
        if self._sent.commands.count:
            return True
        queue = self._queues.commands
        last = self._table.unfinished.get(queue[-1]) if len(queue) > 1 else None
        return last is not None and not self._sent.commands.is_late(last, now)

    def _describe_lateness(self, batch: CallBatch) -> str:
        cause = (
            self._member.reason or "this client makes commands faster than the group applies them"
        )
        return f"too little of its timeout of {batch.timeout:g} s was left for an answer ({cause})"

    def _request(self, batch: CallBatch, connection: Connection) -> Request | None:
        """Return the request for a batch, or None after failing or postponing a batch that cannot be sent."""
        if batch.kind is EVENTS:
            return poll_request(
                self._table, batch, connection.welcome.max_requests, self._loop.time()
            )
        if batch.kind is URGENT or batch.values[0] is CLOSE_SESSION:
            return Request(batch.id, batch.kind, batch.payloads, batch.version)
        is_command, session = batch.kind is COMMAND, self._order.session
        if is_command and batch.session is not session and not SenderRules.may_renumber(batch):
            self._table.give_up(batch, "the client's session has expired")
            return None
        if (prepared := self._other_code.prepare(batch, connection)) is None:
            return None
        payloads, key = prepared
        if is_command:
            assert session is not None
            payloads = session.wrap(batch, payloads, key)
            if batch.trace:
                self._offers += zip(numbers_of(payloads), repeat(batch.trace))
        return Request(batch.id, batch.kind, payloads, batch.version)


def _count_starting(payloads: list[bytes], room: int) -> int:
    """Return how many payloads begin within the first ``room`` bytes of a message.

    Each payload is counted with the largest possible session header.
    """
    if sum(map(len, payloads)) + SESSION_OVERHEAD * len(payloads) <= room:
        return len(payloads)
    ends = list(accumulate(len(each) + SESSION_OVERHEAD for each in payloads))
    return bisect_left(ends, room) + 1
