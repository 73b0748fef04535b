"""A client's calls, and the session that numbers its commands.

Theory of operation
-------------------
Calls that are made together and differ only in their values form a `CallBatch`. The client keeps its
books per batch: one record, one deadline and one range of sequence numbers. When the calls of a batch
need different treatment, because only some fit a frame or have been answered, it is split.
"""

from collections import deque
from collections.abc import Container, Sequence
from copy import copy
from math import inf
from typing import Any, Final, Literal

import msgspec

from mosaik._util.pace import Timing
from mosaik.primitives.session_header import SessionHeader, SessionId, SessionOp, wrap
from mosaik.protocol.calls.results import Pending
from mosaik.protocol.clients.wire import Kind
from mosaik.state_machine.protocol.events import Follower

#: The most calls in a batch. Each new batch takes this many ids.
BATCH_CALLS: Final = 128
#: The value of the call that closes or probes the session.
CLOSE_SESSION: Final = object()
COMMAND: Final = Kind.COMMAND
EVENTS: Final = Kind.EVENTS
STRONG_QUERY: Final = Kind.STRONG_QUERY
URGENT: Final = Kind.URGENT
WEAK_QUERY: Final = Kind.WEAK_QUERY

#: The kinds of call that a client queues. The other kinds of request are derived from them.
CallKind = Literal[Kind.COMMAND, Kind.URGENT, Kind.STRONG_QUERY, Kind.WEAK_QUERY, Kind.EVENTS]


class Read(msgspec.Struct):
    """A query that has been checked and encoded. `CallBatch` describes the fields."""

    kind: CallKind
    query: Any
    payload: bytes
    version: int
    timeout: float
    with_index: bool


class Flight(msgspec.Struct):
    """The measurement of the commands that were sent in one frame; see `mosaik.client.dispatch.in_flight`.

    Attributes:
        missing: How many of the commands have no result yet.
    """

    timing: Timing
    missing: int


class CallBatch(msgspec.Struct, eq=False):
    """A client's calls with consecutive ids, from their start until the callers have their outcomes.

    Attributes:
        id: The id of the first call. The ids of one kind ascend in the order of the calls.
        values: The commands, queries or event requests as the callers passed them.
        version: The oldest machine version that understands the calls.
        started: The event loop's time at the start of the first call.
        timeout: Seconds after which the calls fail.
        key: The encoded idempotency key (`SessionHeader.key`) of a single command, or empty.
        with_index: The result of a query is a `QueryResultAt`.
        is_in_doubt: True if an earlier attempt of these commands may have been applied.
        session: The session in which the commands have sequence numbers, if any.
        sequence: The first of these numbers.
        sent: The payloads with their headers, while the member has not answered them.
        follower: Takes the events that the member pushes to the request of a watch.
        has_parts: True if ``follower`` has received events, so that another attempt would repeat them.
        trace: The trace context of the commands, or empty.
        deferral: Why a member has postponed the query, or why the commands cannot be sent yet, or empty.
        lacked: The class of a call for which no other member had the code either.
        whole: A number that the commands of one ``execute_many`` share, or 0.
        flight: The measurement of the latest attempt of these commands, if that attempt counts.
    """

    id: int
    kind: CallKind
    values: list[Any]
    payloads: list[bytes]
    futures: list[Pending[Any]]
    version: int
    started: float
    timeout: float
    key: bytes = b""
    with_index: bool = False
    is_in_doubt: bool = False
    session: ClientSession | None = None
    sequence: int = 0
    sent: Sequence[bytes] = ()
    follower: Follower | None = None
    has_parts: bool = False
    trace: bytes = b""
    deferral: str = ""
    lacked: type | None = None
    whole: int = 0
    flight: Flight | None = None

    def split(self, count: int) -> CallBatch:
        """Keep the first ``count`` calls, and return a batch of the others."""
        rest = copy(self)
        rest.id, rest.sequence = self.id + count, self.sequence + count
        self.values, rest.values = self.values[:count], self.values[count:]
        self.payloads, rest.payloads = self.payloads[:count], self.payloads[count:]
        self.futures, rest.futures = self.futures[:count], self.futures[count:]
        self.sent, rest.sent = self.sent[:count], self.sent[count:]
        return rest


class ClientSession:
    """A client's session, which numbers its commands so that each is applied only once (thesis §6.3).

    The replicas keep the results of each session in their `SessionTable`.

    Attributes:
        confirmed_at: The latest event loop time at which the session is known not to have expired.
    """

    def __init__(self, epoch: int, confirmed_at: float = -inf) -> None:
        self.confirmed_at = confirmed_at
        self._id = SessionId.generate(epoch, is_member=False)
        self._first_unanswered = self._next_sequence = 1
        #: The sequence number after the batch that was sent last.
        self._after_sent = 1
        #: The id of the call with each sequence number, from `_first_unanswered` on.
        self._calls: deque[int] = deque()

    def close(self) -> bytes:
        """Return the payload of the log entry that ends the session, so that replicas discard its results."""
        return wrap(SessionHeader(SessionOp.CLOSE, *self._id, self._next_sequence))

    def probe(self) -> bytes:
        """Return the payload of a log entry that tests whether the group still accepts this session.

        The entry runs no command, and discards no result that the client still waits for.
        """
        return wrap(SessionHeader(SessionOp.CLOSE, *self._id, self._first_unanswered))

    def acknowledge(self, unfinished: Container[int]) -> None:
        """Note which commands have finished, so that later requests let the replicas discard their results.

        ``unfinished`` has the ids of the unfinished batches. Results are kept from the first of those on.
        """
        calls = self._calls
        while calls and calls[0] not in unfinished:
            calls.popleft()
        self._first_unanswered = self._next_sequence - len(calls)

    def follows_gap(self, batch: CallBatch) -> bool:
        """Return True if sequence numbers were skipped between the last batch that was sent and ``batch``."""
        return (batch.sequence if batch.session is self else self._next_sequence) > self._after_sent

    def wrap(self, batch: CallBatch, payloads: list[bytes], key: bytes) -> list[bytes]:
        """Return a batch's encoded commands, each prefixed with the session id and its sequence number.

        A batch gets its sequence numbers at the first attempt, and keeps them when it is sent again.
        """
        if batch.session is not self:
            batch.session, batch.sequence = self, self._next_sequence
            self._next_sequence += len(payloads)
            self._calls.extend(range(batch.id, batch.id + len(payloads)))
        self._after_sent = batch.sequence + len(payloads)
        if key or len(payloads) == 1:
            return [self._id.header(self._first_unanswered, batch.sequence, key) + payloads[0]]
        return self._id.wrap(self._first_unanswered, batch.sequence, payloads)


def size_of(payloads: Sequence[bytes]) -> int:
    """Return the total bytes of encoded calls."""
    return len(payloads[0]) if len(payloads) == 1 else sum(map(len, payloads))
