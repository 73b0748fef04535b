"""The sending and retrying of a client's calls.

Theory of operation
-------------------
A call is *queued* or *sent* until it has an outcome or its timeout expires. Queued calls are sent in
the order in which they were made, in one frame per turn of the event loop, within the member's
limits. Commands and reads have separate queues, because commands also wait for a leader.
When a member fails or does not serve a call, the call returns to its place in the queue.

A call has no timer or task of its own, and whatever can be done once per frame is done so.

**Exactly once.** A command keeps its session and sequence number in all attempts, so replicas apply
it at most once. It is *in doubt* once an attempt has ended without a definite answer. At its timeout,
a command that is sent or in doubt fails with `OutcomeUnknown`, and any other with `Offline`. If the
group has discarded the session, a command that is not in doubt moves to a new session.

The first command begins the session, so a client that only reads writes nothing to the log.

**Order.** The replicas refuse a command while an earlier one is missing. So after a command has returned
to the queue, no command is sent until all the others have been answered, and are back in their places.

**Urgent commands** renew leases. They are outside the session, the order and the limits, and have a third
queue and their own frames. Repeating one is harmless, so they are retried and fail as reads do.

**Monotonic reads.** Every frame carries the highest index of any reply. A member that is behind that
index catches up before it runs a query.
"""

from __future__ import annotations

import asyncio
from bisect import insort
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from itertools import chain, count, islice
from operator import attrgetter
from typing import Any, Final

import msgspec

from mosaik.client.calls import Call, ClientSession, Deadlines
from mosaik.client.connection import Connection
from mosaik.errors import (
    CodecError,
    ConfigError,
    DialError,
    MosaikError,
    Offline,
    OutcomeUnknown,
    ProtocolViolation,
    QueryOffline,
    Rejected,
    ResultUnavailable,
)
from mosaik.groups.clients.outcome_codec import OutcomeCodec
from mosaik.groups.clients.wire import (
    BATCH_BYTES,
    MAX_BATCH,
    MAX_LOCK_WAITS,
    MAX_URGENT,
    Kind,
    Outcome,
    Replies,
    Reply,
    Request,
    Requests,
    event_page_codec,
    event_request_codec,
    requests_codec,
)
from mosaik.groups.results import Pending, QueryResultAt, Watch, result_unavailable
from mosaik.machines.events import INTERNAL
from mosaik.primitives.position import Applied, Index, applied_from

#: Limits on a client's unfinished calls. Further calls are refused.
MAX_CALLS: Final = 256 * 1024
MAX_CALL_BYTES: Final = 256 * 1024 * 1024
#: Seconds for which nothing is sent after a member did not serve a call.
_RETRY_DELAY: Final = 0.02
#: Seconds that closing waits for unfinished commands, and then for the session to close.
_CLOSE_TIMEOUT: Final = 2.0
_CLOSE_SESSION_TIMEOUT: Final = 0.5
# Python 3.11 is slow to look up the member of an enum.
_COMMAND: Final = Kind.COMMAND
_EVENTS: Final = Kind.EVENTS
_URGENT: Final = Kind.URGENT
_RESULT: Final = Outcome.RESULT
_RESULTS: Final = Outcome.RESULTS

_payload: Final = attrgetter("payload")


class Dispatcher:
    """The unfinished calls of one client.

    Attributes:
        cluster: The id of the cluster that served the last call, or empty.
        dial_error: Why no member could be connected, since the last connection.
    """

    def __init__(self, outcomes: OutcomeCodec) -> None:
        self.connection: Connection | None = None
        self.cluster: Final = Watch(b"")
        self.dial_error: MosaikError | None = None
        self._outcomes = outcomes
        self._loop = asyncio.get_running_loop()
        self._ids = count(1)
        self._calls: dict[int, Call] = {}
        self._call_bytes = 0
        self._deadlines = Deadlines(self._calls, self._expire)
        #: The ids of queued calls in ascending order. Some of these calls may have finished.
        self._commands: deque[int] = deque()
        self._reads: deque[int] = deque()
        self._urgent: deque[int] = deque()
        #: The queues take turns to be the first in a frame, so that neither starves the other.
        self._sources = [self._take_commands, self._take_reads]
        #: The requests that the member has not answered, and the total size of their payloads.
        self._sent: dict[int, Request] = {}
        self._sent_bytes = 0
        #: The ids of the sent requests for events, of watches and of waiters for a lock.
        self._polls: set[int] = set()
        self._lock_waits: set[int] = set()
        #: The cancellations that are yet to be sent.
        self._cancels: list[Request] = []
        self._session: ClientSession | None = None
        #: True if a command has returned to the queue, and later ones may still be with the member.
        self._is_rewinding = False
        self._seen = 0
        #: Why the last attempt failed, and the loop time at which a member last did not serve a call.
        self._reason, self._unserved_at = "", 0.0
        self._flusher: asyncio.Handle | None = None
        self._is_draining = False
        self._connecting = 0
        self._refusal: MosaikError | None = None
        #: Conditions that tasks wait for, and the events that wake them.
        self._waiters: list[tuple[Callable[[], bool], asyncio.Event]] = []

    # -- calls --------------------------------------------------------------------------------------

    def submit(
        self,
        kind: Kind,
        value: object,
        payload: bytes,
        version: int,
        timeout: float,
        *,
        key: bytes = b"",
        with_index: bool = False,
    ) -> Pending[Any]:
        """Queue a call, and return the future for its outcome. See `Call` for the arguments.

        Raises:
            Offline, QueryOffline: Too many calls are unfinished.
        """
        id_, now = next(self._ids), self._loop.time()
        pending: Pending[Any] = Pending(loop=self._loop)
        call = Call(id_, kind, value, payload, version, pending, now, timeout, key, with_index)
        is_full = len(self._calls) >= MAX_CALLS or self._call_bytes >= MAX_CALL_BYTES
        if is_full and kind is not _URGENT:
            raise self._failure(
                call,
                f"{len(self._calls)} calls of {self._call_bytes} bytes are already waiting in this "
                "client. Await earlier calls before making more",
            )
        self._calls[id_] = call
        self._call_bytes += len(payload)
        (self._commands if kind is _COMMAND else self._queue_of(kind)).append(id_)
        if kind is _EVENTS:
            pending.add_done_callback(partial(self._cancel_poll, call))
        if now + timeout < self._deadlines.due:
            self._deadlines.wake_at(now + timeout)
        if self._flusher is None:
            self._flush_soon()
        if self._waiters:
            self._notify()
        return pending

    def require_room(self, commands: Sequence[Any], payloads: Sequence[bytes]) -> None:
        """Raise `Offline` unless `submit` would accept all these commands."""
        count, size = len(self._calls) + len(commands), sum(map(len, payloads))
        if count > MAX_CALLS or self._call_bytes + size >= MAX_CALL_BYTES:
            raise Offline(
                f"not applied: with this batch, more than {MAX_CALLS} calls or {MAX_CALL_BYTES} bytes "
                "would be waiting in this client. Split it, or await earlier calls. Retrying is safe",
                commands,
            )

    def is_waiting(self) -> bool:
        """Return True if the application is waiting for a member."""
        return bool(self._calls or self._connecting)

    def _queue_of(self, kind: Kind) -> deque[int]:
        return (
            self._urgent if kind is _URGENT else self._commands if kind is _COMMAND else self._reads
        )

    def _enqueue(self, call: Call) -> None:
        insort(self._queue_of(call.kind), call.id)
        self._flush_soon()

    def _finish(self, call: Call, outcome: object) -> None:
        if self._calls.pop(call.id, None) is None:
            return
        self._call_bytes -= len(call.payload)
        pending = call.pending
        if pending.done():
            return
        if isinstance(outcome, BaseException):
            pending.set_exception(outcome)
        else:
            pending.set_result(outcome)

    def _cancel_poll(self, call: Call, _: object) -> None:
        self._finish(call, None)
        if call.id in self._sent:
            self._cancels.append(Request(call.id, Kind.CANCEL))
            self._flush_soon()

    def _expire(self, calls: list[Call]) -> None:
        delay = self._describe_delay()
        bulk_at = 0.0 if self.connection is None else self.connection.lanes.bulk_at
        for call in calls:
            if call.kind is _EVENTS and self._unserved_at < call.started < bulk_at:
                # The page is on its way. A new request would only wait behind it.
                self._deadlines.restart(call, bulk_at)
                continue
            error = self._failure(call, f"timed out after {call.timeout:g} s ({delay})")
            error.__cause__ = self.dial_error
            self._finish(call, error)
        if len(self._commands) + len(self._reads) > 2 * len(self._calls) + MAX_BATCH:
            self._commands = deque(id_ for id_ in self._commands if id_ in self._calls)
            self._reads = deque(id_ for id_ in self._reads if id_ in self._calls)
        self._flush_soon()
        self._notify()

    def _describe_delay(self) -> str:
        connection = self.connection
        if connection is None:
            return str(self.dial_error or self._reason or "no member has answered")
        if connection.status.problem:
            return f"the member at {connection.address} reports that {connection.status.problem}"
        return self._reason or f"the member at {connection.address} has not answered"

    def _failure(self, call: Call, reason: str) -> MosaikError:
        """Return the error for a call that is given up now."""
        if call.kind is not Kind.COMMAND:
            return QueryOffline(f"query not served: {reason}. Retrying is safe", call.value)
        if call.is_in_doubt or call.id in self._sent:
            return OutcomeUnknown(
                f"outcome unknown: {reason}. The command may have been applied; check before retrying",
                [call.value],
            )
        return Offline(f"not applied: {reason}. Retrying is safe", [call.value])

    # -- sending ------------------------------------------------------------------------------------

    def _flush_soon(self) -> None:
        if self._flusher is None and self.connection is not None:
            self._flusher = self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flusher = None
        connection = self.connection
        if connection is None or connection.link.closed:
            return
        if self._urgent and not connection.status.problem:
            self._send_urgent(connection)
        items, self._cancels = self._cancels[:MAX_BATCH], self._cancels[MAX_BATCH:]
        limits, sent = connection.welcome, self._sent
        room = min(MAX_BATCH - len(items), limits.max_requests - len(sent) + len(self._lock_waits))
        size, max_size = self._sent_bytes, min(limits.max_bytes, self._sent_bytes + BATCH_BYTES)
        if room > 0 and size < max_size and not self._is_draining:
            first, second = self._sources
            for request in islice(chain(first(connection), second(connection)), room):
                items.append(request)
                sent[request.id] = request
                size += len(request.payload)
                if size >= max_size:
                    break
            self._sent_bytes = size
        if items:
            self._sources.reverse()
            frame = Requests(self.cluster.value, self._seen, items)
            connection.lanes.send(requests_codec.encode(frame))
            if self._commands or self._reads or self._cancels:
                self._flush_soon()

    def _send_urgent(self, connection: Connection) -> None:
        queue, sent, items = self._urgent, self._sent, list[Request]()
        room = min(MAX_BATCH, connection.welcome.max_requests + MAX_URGENT - len(sent))
        while queue and len(items) < room:
            if (call := self._calls.get(queue.popleft())) is not None:
                items.append(sent.setdefault(call.id, Request(call.id, _URGENT, call.payload)))
                self._sent_bytes += len(call.payload)
        if items:
            connection.lanes.send_urgent(requests_codec.encode(Requests(b"", 0, items)))
            self._flush_soon()

    def _take_reads(self, connection: Connection) -> Iterator[Request]:
        """Remove queued reads one by one, and yield their requests."""
        queue, calls = self._reads, self._calls
        max_polls = connection.welcome.max_requests // 2  # This leaves room for other calls.
        while queue:
            call = calls.get(queue.popleft())
            if call is None:
                continue
            if call.kind is not _EVENTS:
                yield Request(call.id, call.kind, call.payload, call.version)
                continue
            is_lock = call.value.key.startswith(INTERNAL) and not call.value.prefix
            polls = self._lock_waits if is_lock else self._polls
            if len(polls) < (MAX_LOCK_WAITS if is_lock else max_polls):
                polls.add(call.id)
                wait = max(0.0, call.value.wait - (self._loop.time() - call.started))
                payload = event_request_codec.encode(msgspec.structs.replace(call.value, wait=wait))
                yield Request(call.id, Kind.LOCK_WAIT if is_lock else _EVENTS, payload)
            else:
                error = ConfigError(
                    f"a client may wait for {MAX_LOCK_WAITS} locks at once; use more clients"
                    if is_lock
                    else f"a client may have {max_polls} watches at once; watch a prefix instead, or "
                    "raise [clients] max_requests on the members"
                )
                self._finish(call, error)

    def _take_commands(self, connection: Connection) -> Iterator[Request]:
        """Remove the queued commands that can be sent now one by one, and yield their requests."""
        queue, calls = self._commands, self._calls
        if (
            not queue
            or connection.status.problem
            or (self._is_rewinding and self._has_sent_command())
        ):
            return
        self._is_rewinding = False
        session = self._session = self._session or ClientSession(connection.welcome.session_epoch)
        session.acknowledge(calls)
        while queue:
            call = calls.get(queue.popleft())
            if call is None:
                continue
            if call.value is _CLOSE_SESSION:
                yield Request(call.id, _COMMAND, call.payload)
            elif call.is_in_doubt and call.session is not session:
                self._finish(call, self._failure(call, "the client's session has expired"))
            else:
                yield Request(call.id, _COMMAND, session.wrap(call), call.version)

    def _has_sent_command(self) -> bool:
        return any(each.kind is _COMMAND for each in self._sent.values())

    # -- receiving ----------------------------------------------------------------------------------

    def on_replies(self, replies: Replies) -> None:
        """Handle a frame from the member. An error closes the link."""
        sent, calls, seen = self._sent, self._calls, 0
        try:
            for reply in replies.items:
                if reply.outcome is _RESULTS:
                    seen = max(seen, reply.index + len(reply.others))
                    self._on_results(reply)
                    continue
                request = sent.pop(reply.id, None)
                if request is None:
                    raise ProtocolViolation(f"a reply to the unknown request {reply.id}")
                self._sent_bytes -= len(request.payload)
                if reply.index > seen:  # This is faster than `max`.
                    seen = reply.index
                call = calls.get(reply.id)
                if call is not None and reply.outcome is _RESULT:
                    self._on_result(call, reply)
                else:
                    self._on_other_reply(call, reply)
        finally:
            if seen and replies.cluster:
                if replies.cluster != self.cluster.value:
                    self._seen = 0
                    self.cluster.set(replies.cluster)
                self._seen = max(self._seen, seen)
        for polls in filter(None, (self._polls, self._lock_waits)):
            polls.difference_update(reply.id for reply in replies.items)
        if self._commands or self._reads or self._urgent:
            self._flush_soon()
        self._notify()

    def _on_results(self, reply: Reply) -> None:
        """Finish commands that were applied together. This is the usual case, so it has one loop."""
        ids, self._reason = (reply.id, *reply.others), ""
        calls = list(map(self._calls.get, ids))
        version = self.connection.welcome.version if self.connection else 1
        results = self._outcomes.decode_small(
            reply.data, (it and it.value for it in calls), version
        )
        if len(results) != len(ids) or len(self._sent.keys() & ids) != len(ids):
            raise ProtocolViolation(f"results that do not match the requests from {reply.id} on")
        self._sent_bytes -= sum(map(len, map(_payload, map(self._sent.pop, ids))))
        for call, applied, result in zip(calls, applied_from(reply.index), results, strict=False):
            if call is not None:
                del self._calls[call.id]
                self._call_bytes -= len(call.payload)
                if not call.pending.done():
                    applied.result = result
                    call.pending.set_result(applied)

    def _on_result(self, call: Call, reply: Reply) -> None:
        self._reason, kind = "", call.kind
        try:
            if kind is _EVENTS:
                result: Any = event_page_codec.decode(reply.data)
            else:
                version = self.connection.welcome.version if self.connection else 1
                result = self._outcomes.decode_result(reply.data, call.value, version)
        except CodecError as error:
            self._on_error(call, reply, error)
            return
        if (kind is _COMMAND or kind is _URGENT) and not isinstance(result, Rejected):
            result = Applied(reply.index, result)
        elif call.with_index and not isinstance(result, Rejected):
            result = QueryResultAt(result, Index(reply.index))
        self._finish(call, result)

    def _on_other_reply(self, call: Call | None, reply: Reply) -> None:
        outcome = reply.outcome
        if reply.data and (outcome is Outcome.NOT_SERVED or outcome is Outcome.UNKNOWN):
            self._reason, self._unserved_at = reply.data.decode(errors="replace"), self._loop.time()
            self._pause()
        if call is None:
            return
        if outcome is Outcome.NO_RESULT:
            self._finish(call, result_unavailable(reply.index))
        elif outcome is Outcome.ERROR:
            self._reason = ""
            try:
                error = self._outcomes.decode_error(reply.data)
            except CodecError as invalid:
                error = invalid
            self._on_error(call, reply, error)
        else:
            if outcome is Outcome.NO_SESSION and call.session is self._session:
                self._session = ClientSession(int.from_bytes(reply.data[:8]))
            self._retry(call, is_unknown=outcome is Outcome.UNKNOWN)

    def _on_error(self, call: Call, reply: Reply, error: MosaikError) -> None:
        if call.kind is Kind.COMMAND and reply.index and isinstance(error, CodecError):
            error = ResultUnavailable(
                f"the command was applied at index {reply.index}; do not repeat it. But {error}",
                index=reply.index,
            )
        elif isinstance(error, Offline):
            error.commands = [call.value]
        elif call.is_in_doubt and not reply.index:
            # This member refused the command, but another may have accepted an earlier attempt.
            error = self._failure(call, str(error))
        self._finish(call, error)

    def _retry(self, call: Call, *, is_unknown: bool) -> None:
        if call.value is _CLOSE_SESSION:  # It is not worth a retry, because the session expires.
            self._finish(call, None)
            return
        if call.kind is _COMMAND:
            call.is_in_doubt |= is_unknown
            self._is_rewinding = True
        self._enqueue(call)

    def _pause(self) -> None:
        if self._flusher is not None:
            self._flusher.cancel()
        self._flusher = self._loop.call_later(_RETRY_DELAY, self._flush)

    # -- connections --------------------------------------------------------------------------------

    def attach(self, connection: Connection) -> None:
        """Start sending to a member."""
        self.connection, self.dial_error, self._reason = connection, None, ""
        self._flush_soon()
        self._notify()

    def detach(self, reason: str, *, is_unknown: bool) -> None:
        """Stop using the member, and queue its unanswered calls. ``is_unknown`` puts them in doubt."""
        sent, self._sent, self._sent_bytes = self._sent, {}, 0
        self.connection = None
        self._polls.clear()
        self._lock_waits.clear()
        self._cancels, self._is_draining, self._reason = [], False, reason
        for id_ in sent:
            if (call := self._calls.get(id_)) is not None:
                self._retry(call, is_unknown=is_unknown)
        self._notify()

    def on_refused(self, refusal: MosaikError) -> None:
        """Fail all calls, because every known member has refused the client."""
        self._refusal = refusal
        for call in list(self._calls.values()):
            error = self._failure(call, str(refusal)) if call.is_in_doubt else copy(refusal)
            self._finish(call, error)
        self._commands.clear()
        self._reads.clear()
        self._notify()

    async def wait_connected(self, timeout: float) -> None:
        """Wait until a member is connected. See `Client.connect` for the errors."""
        self._refusal = None
        self._connecting += 1
        self._notify()
        try:
            await self._until(lambda: bool(self.connection or self._refusal), timeout)
        finally:
            self._connecting -= 1
        if self.connection is None:
            raise copy(self.dial_error or DialError(f"no member answered within {timeout:g} s"))

    async def drain(self, timeout: float) -> None:
        """Send nothing more to the member, and wait until it has answered all commands."""
        self._is_draining = self.connection is not None
        await self._until(lambda: not self._has_sent_command(), timeout)

    async def wait_for_call(self, interrupt: asyncio.Event) -> None:
        """Wait until `is_waiting` is true or ``interrupt`` is set, which is checked after each frame."""
        await self._until(lambda: self.is_waiting() or interrupt.is_set(), None)

    async def _until(self, condition: Callable[[], bool], timeout: float | None) -> None:
        waiter = (condition, asyncio.Event())
        self._waiters.append(waiter)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    while not condition():
                        waiter[1].clear()
                        await waiter[1].wait()
        finally:
            self._waiters.remove(waiter)

    def _notify(self) -> None:
        for condition, event in self._waiters:
            if condition():
                event.set()

    async def close(self) -> None:
        """Give unfinished commands a moment, fail the remaining calls, and close the session."""
        try:
            await self._until(
                lambda: all(call.kind is not Kind.COMMAND for call in self._calls.values()),
                _CLOSE_TIMEOUT,
            )
        finally:
            for call in list(self._calls.values()):
                self._finish(call, self._failure(call, "the client was closed"))
            self._deadlines.stop()
        if self._session is not None and self.connection is not None:
            payload = self._session.close()
            pending = self.submit(Kind.COMMAND, _CLOSE_SESSION, payload, 1, _CLOSE_SESSION_TIMEOUT)
            with suppress(MosaikError):  # The session then expires.
                await pending
            self._deadlines.stop()


#: The value of the call that closes the session.
_CLOSE_SESSION: Final = object()
