"""A client's unfinished calls, their timeouts, and the session that makes its commands exactly-once.

Theory of operation
-------------------
One timer serves all calls. Nearly every call finishes long before its deadline, so starting a call
only makes sure that the timer is set no later than that deadline, and finishing a call does nothing to
it. When the timer fires, the calls that started since it last fired and are still unfinished enter a
heap. The heap yields the calls that have expired, and the next time for the timer.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Container
from heapq import heapify, heappop, heappush
from math import inf
from typing import Any

import msgspec

from mosaik.groups.clients.wire import Kind
from mosaik.groups.results import Pending
from mosaik.primitives.session_header import SessionHeader, SessionId, SessionOp, wrap


class Call(msgspec.Struct, eq=False):
    """One call of a client, from its start until the caller has its outcome.

    Attributes:
        id: The call's position in the order of calls. It is also its request id.
        value: The command, query or event request as the caller passed it.
        version: The oldest machine version that understands it.
        started: The event loop's time at the start of the call.
        timeout: Seconds after which the call fails.
        key: The `SessionHeader.key` of a command, or empty.
        with_index: The result of a query is a `QueryResultAt`.
        is_in_doubt: True if an earlier attempt of this command may have been applied.
        session: The session in which the command has a sequence number, if any.
        sequence: That number.
    """

    id: int
    kind: Kind
    value: Any
    payload: bytes
    version: int
    pending: Pending[Any]
    started: float
    timeout: float
    key: bytes = b""
    with_index: bool = False
    is_in_doubt: bool = False
    session: ClientSession | None = None
    sequence: int = 0


class ClientSession:
    """The sequence numbers of one session (thesis §6.3). The replicas keep its `SessionTable`."""

    def __init__(self, epoch: int) -> None:
        self._id = SessionId.generate(epoch, is_member=False)
        self._first_unanswered = self._next_sequence = 1
        #: The header of a command without a key, up to its sequence number.
        self._prefix = self._id.prefix(1)
        #: The id of the call with each sequence number, from `_first_unanswered` on.
        self._calls: deque[int] = deque()

    def close(self) -> bytes:
        """Return the payload of the entry that lets the replicas discard all results."""
        return wrap(SessionHeader(SessionOp.CLOSE, *self._id, self._next_sequence))

    def acknowledge(self, unfinished: Container[int]) -> None:
        """Let the replicas discard the results below the first command whose id is in ``unfinished``."""
        calls = self._calls
        while calls and calls[0] not in unfinished:
            calls.popleft()
        self._first_unanswered = self._next_sequence - len(calls)
        self._prefix = self._id.prefix(self._first_unanswered)

    def wrap(self, call: Call) -> bytes:
        """Return a command's payload with its header. The first attempt takes the next sequence number."""
        if call.session is not self:
            call.session, call.sequence = self, self._next_sequence
            self._next_sequence += 1
            self._calls.append(call.id)
        if call.key:
            return self._id.header(self._first_unanswered, call.sequence, call.key) + call.payload
        return self._prefix + call.sequence.to_bytes(8) + call.payload


class Deadlines:
    """The timer that expires unfinished calls.

    Args:
        calls: The unfinished calls by id, in ascending order. The owner adds and removes them.
        expire: Called with the calls whose deadline has passed, earliest first.

    Attributes:
        due: The time at which the timer fires. The owner calls `wake_at` for an earlier deadline.
    """

    def __init__(self, calls: dict[int, Call], expire: Callable[[list[Call]], None]) -> None:
        self.due = inf
        self._calls = calls
        self._expire = expire
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        #: The deadline and id of the calls up to `_last_id`. Some of them may have finished.
        self._heap: list[tuple[float, int]] = []
        self._last_id = 0

    def wake_at(self, due: float) -> None:
        """Set the timer to a time of the event loop."""
        self.stop()
        self.due, self._timer = due, self._loop.call_at(due, self._on_timer)

    def restart(self, call: Call, started: float) -> None:
        """Count the timeout of a call that has just expired from a later time."""
        call.started = started
        heappush(self._heap, (started + call.timeout, call.id))
        self.wake_at(self._heap[0][0])

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self.due, self._timer = inf, None

    def _on_timer(self) -> None:
        now = max(self.due, self._loop.time())  # A timer may fire a clock tick early.
        self.stop()
        self._update_heap()
        calls, heap, expired = self._calls, self._heap, list[Call]()
        while heap and (heap[0][0] <= now or heap[0][1] not in calls):
            if (call := calls.get(heappop(heap)[1])) is not None:
                expired.append(call)
        if heap:
            self.wake_at(heap[0][0])
        if expired:
            self._expire(expired)

    def _update_heap(self) -> None:
        calls, last_id = self._calls, self._last_id
        if len(self._heap) > 2 * len(calls):
            self._heap = [each for each in self._heap if each[1] in calls]
            heapify(self._heap)
        for call in reversed(calls.values()):
            if call.id <= last_id:
                break
            heappush(self._heap, (call.started + call.timeout, call.id))
            self._last_id = max(self._last_id, call.id)
