"""Lets a blocking client send a query from the caller's own thread, on a second connection.

This is done only for a lone query; see `mosaik.client.dispatch.intake`. All other calls go through the
`Dispatcher`, which runs on the event loop's thread.

Theory of operation
-------------------
Passing a call to the event loop's thread and back costs more than the query. So a client that reads often
opens one *direct connection* to the leader, beside the dispatcher's. A thread uses it if no other thread
does, and the dispatcher would send the query at once. Otherwise the query joins the dispatcher's batches.

**It is only a first attempt.** It returns a plain result, and decides nothing else. With any other reply, or
with none, the query continues in the dispatcher under the same deadline. So errors, retries and timeouts have
one implementation. Commands never come here, because their order and their session belong to the dispatcher.

**It ends with the dispatcher's connection.** While a thread waits here, that connection checks the member as
for a call of its own. When it closes, so does the direct one, which wakes the thread. The member checks the
rights of both alike. Whatever else it sends, such as a new status or schema, ends the direct connection too.

**A late reply reaches nobody.** The thread takes the connection's lock, and gives it back only after a
complete exchange. After a timeout or an interruption at any point, the connection is never used again.

The event loop opens the connection in the background, so no caller waits for a handshake. A forked child has
another client, and no access to the socket; see `mosaik._system.descriptors`.
"""

import _thread
import asyncio
import time
import weakref
from contextlib import suppress
from itertools import count
from math import inf
from typing import Any, Final, NamedTuple

from mosaik._system.gevent import unpatched
from mosaik._util.interruptions import reraise_interruption
from mosaik._util.logging import get_logger
from mosaik.client.connection import Connection, connect_directly
from mosaik.client.dispatch.calls import Read
from mosaik.client.dispatch.dispatcher import Dispatcher
from mosaik.client.handshake import Credentials
from mosaik.errors import CodecError, LinkClosed, MosaikError, ProtocolViolation
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.position import Index
from mosaik.protocol.calls.results import Pending, QueryResultAt
from mosaik.protocol.clients.lanes import Lanes
from mosaik.protocol.clients.outcome_codec import OutcomeCodec
from mosaik.protocol.clients.wire import (
    IDLE_TIMEOUT,
    Outcome,
    Reply,
    Request,
    replies_codec,
    requests_codec,
)
from mosaik.state_machine.values.result_codec import is_error
from mosaik.transport.contract import Transport
from mosaik.transport.direct import DirectLink
from mosaik.transport.tls import TlsTransport

log = get_logger("mosaik.client")

#: The lone queries within `_PERIOD` after which a connection is opened. They would have paid for it.
_OPEN_AFTER: Final = 32
#: Seconds. A connection is closed within two periods after its last use, before the member would do so.
#: A failed dial is not repeated for a period.
_PERIOD: Final = IDLE_TIMEOUT / 3
#: The largest query, in bytes. It must fit the buffer of any socket.
_MAX_QUERY: Final = 2048
_RESULT: Final = Outcome.RESULT


class Unfinished(NamedTuple):
    """Says that a query on the direct connection gave no result, so the event loop must continue it.

    Attributes:
        elapsed: The seconds that the attempt took.
        reply: The member's reply, if there was one.
        spec: The machine schema with which the member encoded that reply.
    """

    elapsed: float
    reply: Reply | None = None
    spec: MachineSpec | None = None


NOT_TRIED: Final = Unfinished(0.0)


class _DirectConnection:
    """A second connection to the member that ``main`` is connected to, for use by the callers' threads.

    A thread must hold ``lock`` to call `exchange` or `decode`.
    """

    def __init__(
        self, link: DirectLink, own: Connection, main: Connection, outcomes: OutcomeCodec
    ) -> None:
        self.link: Final = link
        self.main: Final = main
        self.spec: Final = own.spec
        self.lock: Final = unpatched(_thread, "allocate_lock")()
        self._may_have_new_literals = own.differences.may_have_new_literals
        self._outcomes = outcomes
        outcomes.adopt(own.spec)
        self._ids = count()
        self._frames: list[bytes | memoryview] = []
        self.lanes: Final = Lanes(link, self._frames.append, time.monotonic)
        # Only then is it certain that no thread uses the descriptor. A `__del__` could come after the
        # socket's own, which warns, if the traceback of an interruption has put both in a cycle.
        weakref.finalize(self, link.release).atexit = False

    def exchange(self, read: Read, dispatcher: Dispatcher, deadline: float) -> Reply | None:
        """Send a query and return its reply, or None if the connection must not be used again."""
        request = Request(next(self._ids), read.kind, [read.payload], read.version)
        frame, frames = dispatcher.member.make_frame([request], self.main), self._frames
        try:
            self.lanes.send(requests_codec.encode(frame))
            while not frames:
                timeout = min(deadline - time.monotonic(), self.main.max_silence)
                if timeout <= 0 or not self.link.pump(timeout):
                    return None
            replies = replies_codec.decode(frames.pop(0))
        except (LinkClosed, ProtocolViolation, CodecError) as error:
            reraise_interruption(error)
            return None
        if frames or replies.status or replies.spec or replies.cluster != frame.cluster:
            return None
        if len(replies.items) != 1 or (reply := replies.items[0]).id != request.id:
            return None
        if reply.index > frame.seen:
            dispatcher.member.seen_directly = (replies.cluster, reply.index)
        return reply

    def decode(self, read: Read, reply: Reply) -> Any:
        items, queries = (reply.data,), (read.query,)
        return self._outcomes.decode_results(items, queries, self._may_have_new_literals)[0]


class DirectReads:
    """Opens, uses and closes the connection on which a blocking client's threads send their own queries.

    `attempt` runs on any thread. The other methods run on the event loop.
    """

    def __init__(
        self, transport: Transport, credentials: Credentials, dispatcher: Dispatcher
    ) -> None:
        self._transport = transport
        self._credentials = credentials
        self._dispatcher = dispatcher
        self._loop = asyncio.get_running_loop()
        self._connection: _DirectConnection | None = None
        self._task: asyncio.Task[None] | None = None
        #: The lone queries that the dispatcher has had since the loop time ``_counted_from``.
        self._count = 0
        self._counted_from = -inf
        self._is_closed = False

    def attempt(self, read: Read) -> Any:
        """Try a query on the calling thread, and return its result.

        Returns `Unfinished` if the query was not tried or gave no result. The caller must then call `resume`.
        """
        direct, dispatcher = self._connection, self._dispatcher
        if (
            direct is None
            or direct.main is not dispatcher.member.connection
            or len(read.payload) > _MAX_QUERY
            or not dispatcher.intake.has_lone_caller()
            or not direct.lock.acquire(blocking=False)
        ):
            return NOT_TRIED
        started, reply = time.monotonic(), None
        try:
            direct.main.has_direct_call = True
            reply = direct.exchange(read, dispatcher, started + read.timeout)
        finally:
            direct.main.has_direct_call = False
            if reply is None:
                direct.link.close()
        if reply is None:
            return Unfinished(time.monotonic() - started)
        try:
            if reply.outcome is _RESULT and not is_error(reply.data):
                result = direct.decode(read, reply)
                if not isinstance(result, MosaikError):
                    return QueryResultAt(result, Index(reply.index)) if read.with_index else result
            return Unfinished(time.monotonic() - started, reply, direct.spec)
        finally:
            direct.lock.release()

    def resume(self, read: Read, attempt: Unfinished) -> Pending[Any]:
        """Continue a query on the event loop after `attempt` gave no result, and return its future."""
        dispatcher, connection = self._dispatcher, self._dispatcher.member.connection
        if connection is not None and dispatcher.intake.has_lone_caller():
            self._on_lone_query(connection)
        # The dispatcher can decode a reply only under the spec that it has.
        is_readable = attempt.reply and connection and connection.spec == attempt.spec
        return dispatcher.intake.resume(
            read, attempt.elapsed, attempt.reply if is_readable else None
        )

    def _on_lone_query(self, main: Connection) -> None:
        if self._task is not None:
            if self._connection is not None and self._connection.link.closed:
                self._task.cancel()
            return
        now = self._loop.time()
        if now > self._counted_from + _PERIOD:
            self._count, self._counted_from = 0, now
        self._count += 1
        if self._count < _OPEN_AFTER or not _is_suitable(main) or self._is_closed:
            return
        self._count = 0
        if isinstance(self._transport, TlsTransport):
            serving = self._serve(self._transport, main)
            self._task = self._loop.create_task(serving, name="mosaik direct connection")
            self._task.add_done_callback(self._forget_task)

    def _forget_task(self, _: object) -> None:
        self._task = None

    async def _serve(self, transport: TlsTransport, main: Connection) -> None:
        """Open the direct connection, and close it when it is idle or the ``main`` connection has closed."""
        assert self._credentials.machine is not None
        try:
            link, own = await connect_directly(transport, main, self._credentials)
        except MosaikError as error:
            log.debug("no direct connection to %s: %s", main.address, error)
            await _wait_for_close(main)
            return
        # A codec fills its caches without a lock, so the dispatcher's is not shared.
        direct = _DirectConnection(link, own, main, OutcomeCodec(self._credentials.machine))
        self._connection = direct if _is_suitable(own) else None
        try:
            while not main.link.closed and time.monotonic() < direct.lanes.heard_at + _PERIOD:
                await _wait_for_close(main)
        finally:
            self._connection = None
            link.close()

    async def close(self) -> None:
        self._is_closed = True
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])


def _is_suitable(connection: Connection) -> bool:
    """Return True if a direct connection to this member is worth using.

    The member must be a healthy leader, so that the client will stay with it. Its code must also accept the
    client's queries as they are, without a conversion to another schema.
    """
    is_healthy_leader = connection.is_leader and not connection.status.problem
    return is_healthy_leader and connection.differences.queries is None


async def _wait_for_close(connection: Connection) -> None:
    """Wait until a connection has closed, but for at most `_PERIOD` seconds."""
    with suppress(TimeoutError):
        async with asyncio.timeout(_PERIOD):
            await connection.ended.wait()
