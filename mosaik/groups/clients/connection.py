"""A member's connection to one client: its requests, their limits and their replies.

Theory of operation
-------------------
Receiving a frame only queues *steps*: short functions that submit a command, run a query or encode a
result. The service runs the steps of all its clients in turn, in time slices, so that no client can
delay heartbeats or starve the others. Steps run in order, so commands are submitted in order.

Memory is bounded in both directions. A client that exceeds its limit of unanswered requests is
disconnected. No step runs while the client has more than `_MAX_BACKLOG` bytes to read, so results
are not produced faster than the client takes them.

A strong query waits for a read barrier (thesis §6.4) and then reads the local state. A weak query
does the same if this member is behind the state that the client has already seen. That is why a
client's reads never go back in time.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from mosaik._util.logging import RateLimitedLog
from mosaik.config import ClientsSection
from mosaik.errors import (
    ClusterLost,
    CodecError,
    GroupTerminated,
    InvalidTicket,
    MosaikError,
    Offline,
    OutcomeUnknown,
    ProtocolViolation,
    QueryOffline,
    Rejected,
    VersionNotInForce,
)
from mosaik.groups.bonds.admission import NO_TICKET
from mosaik.groups.clients.outcomes import OutcomeCodec
from mosaik.groups.clients.wire import (
    ALL_ANSWERED,
    BATCH_BYTES,
    IDLE_TIMEOUT,
    MAX_BATCH,
    Kind,
    Outcome,
    Replies,
    Reply,
    Request,
    Status,
    event_page_codec,
    event_request_codec,
    replies_codec,
    requests_codec,
)
from mosaik.groups.results import Pending
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.groups.runtime.request import CommandRequest
from mosaik.groups.runtime.session_table import (
    CachedResult,
    ResultDiscarded,
    SequenceReused,
    UnknownSession,
)
from mosaik.machines.events import EventPage
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.peer import PeerEntry
from mosaik.transport.contract import CloseReason, Link

__all__ = ["ClientConnection", "ServedGroup"]

_limited_log: Final = RateLimitedLog(logging.getLogger("mosaik.groups"))

#: No step runs while the link holds this many unsent bytes.
_MAX_BACKLOG: Final = 1024 * 1024
#: Seconds between checks whether the client has read them.
_BACKLOG_POLL: Final = 0.005
#: The most frames without a request between two calls of `ClientConnection.supervise`.
_MAX_EMPTY_FRAMES: Final = 1000
_PONG: Final = replies_codec.encode(Replies(b"", []))


class ServedGroup(NamedTuple):
    """What the connections of one group share.

    Attributes:
        schedule: Asks the service to call a connection's `ClientConnection.run` soon.
    """

    running: RunningGroup
    limits: ClientsSection
    queries: Codec[Any]
    outcomes: OutcomeCodec
    schedule: Callable[[ClientConnection], None]


class ClientConnection:
    """The link to an authenticated client.

    Args:
        group: The group that the client uses.
        link: The link, after the handshake.
        entry: The client's entry, with its tickets.
        expires: The Unix time in seconds at which the tickets must be checked again.
    """

    def __init__(self, group: ServedGroup, link: Link, entry: PeerEntry, expires: float) -> None:
        self.link: Final = link
        self.expires = expires
        self._group = group
        self._driver = group.running.driver
        self._entry = entry
        self._loop = asyncio.get_running_loop()
        self._steps: deque[Callable[[], None]] = deque()
        #: The payload size of each unanswered request, and their sum.
        self._unanswered: dict[int, int] = {}
        self._unanswered_bytes = 0
        #: The task of each request for events, or None until its first step has run.
        self._polls: dict[int, asyncio.Task[EventPage] | None] = {}
        self._replies: list[Reply] = []
        self._reply_bytes = 0
        self._status: Status | None = None
        #: The frames without a request since the last `supervise`.
        self._empty_frames = 0
        self._heard_at = self._read_at = self._loop.time()
        self._backlog_timer: asyncio.TimerHandle | None = None

    # -- receiving ----------------------------------------------------------------------------------

    def on_frame(self, frame: bytes) -> None:
        """Queue the steps for a frame of requests. An error closes the link."""
        requests = requests_codec.decode(frame)
        self._heard_at = self._loop.time()
        if all(each.kind is Kind.CANCEL and each.id not in self._polls for each in requests.items):
            self._on_ping()
            return
        view = self._driver.view
        is_current = (
            view is not None
            and view.bootstrapped
            and requests.cluster in (b"", view.cluster_id)
            and self._driver.applier.applied >= requests.seen
        )
        after_barrier: list[Request] = []
        for request in requests.items:
            if request.kind is Kind.CANCEL:
                if (task := self._polls.pop(request.id, None)) is not None:
                    task.cancel()
                continue
            self._admit(request)
            if request.version > self._group.running.machine.version:
                self._steps.append(partial(self._refuse_version, request))
            elif request.kind is Kind.COMMAND:
                self._steps.append(partial(self._submit, request))
            elif request.kind is Kind.EVENTS:
                self._polls[request.id] = None
                self._steps.append(partial(self._start_poll, request))
            elif request.kind is Kind.WEAK_QUERY and is_current:
                self._steps.append(partial(self._query, request, requests.seen))
            else:
                after_barrier.append(request)
        if after_barrier:
            self._steps.append(partial(self._start_barrier, after_barrier))
        self._group.schedule(self)

    def _on_ping(self) -> None:
        """Answer at once, so that a member with a long queue is not mistaken for a dead one."""
        self._empty_frames += 1
        if self._empty_frames > _MAX_EMPTY_FRAMES:
            raise ProtocolViolation("the client floods the member with empty frames")
        if self.link.backlog < _MAX_BACKLOG:
            self.link.send(_PONG)

    def _admit(self, request: Request) -> None:
        limits = self._group.limits
        if request.id in self._unanswered:
            raise ProtocolViolation(f"the client reused the request id {request.id}")
        if (
            len(self._unanswered) >= limits.max_requests
            or self._unanswered_bytes >= limits.max_bytes
        ):
            raise ProtocolViolation(
                f"the client exceeded its limit of {limits.max_requests} requests or "
                f"{limits.max_bytes} bytes"
            )
        self._unanswered[request.id] = len(request.payload)
        self._unanswered_bytes += len(request.payload)

    def _refuse_version(self, request: Request) -> None:
        machine = self._group.running.machine
        error = VersionNotInForce(
            f"the request needs version {request.version} of {type(machine).__name__}, but the "
            f"member runs version {machine.version}. Upgrade all members before their clients"
        )
        self._fail(request.id, error)

    def _when_done(self, future: asyncio.Future[Any], step: Callable[[Any], None]) -> None:
        """Queue ``step(future)`` when the future is done."""

        def queue(_: object) -> None:
            if not future.cancelled():
                future.exception()  # Retrieve it, because the step does not run after a close.
            if not self.link.closed:
                self._steps.append(partial(step, future))
                self._group.schedule(self)

        future.add_done_callback(queue)

    # -- commands -----------------------------------------------------------------------------------

    def _submit(self, request: Request) -> None:
        if self._group.running.state.draining.value:
            self._reply(request.id, Outcome.NOT_SERVED, b"the member is shutting down")
            return
        pending: Pending[Any] = Pending(loop=self._loop)
        proposal = CommandRequest([None], [request.payload], pending, many=False, feed=False)
        try:
            if (command := self._driver.codec.check(request.payload)) is not None:
                proposal.can_defer = partial(self._driver.applier.can_defer, command)
            self._driver.propose(proposal)
        except (CodecError, Offline) as error:
            self._fail(request.id, error)
            return
        self._when_done(pending, partial(self._finish_command, request.id))

    def _finish_command(self, id_: int, pending: Pending[Any]) -> None:
        error = pending.exception()
        if isinstance(error, OutcomeUnknown | GroupTerminated | ClusterLost):
            self._reply(id_, Outcome.UNKNOWN, _reason(error))
            return
        if isinstance(error, Rejected):
            self._succeed(id_, error, self._driver.applier.applied)
            return
        if error is not None:
            self._fail(id_, error)
            return
        index = pending.result()
        result = index.result
        if isinstance(result, CachedResult):
            self._succeed(id_, result.result, result.applied_at)
        elif isinstance(result, UnknownSession):
            self._reply(id_, Outcome.NO_SESSION)
        elif isinstance(result, ResultDiscarded | SequenceReused):
            self._reply(id_, Outcome.UNKNOWN, b"the session has no result for the command")
        else:
            self._succeed(id_, result, int(index))

    # -- queries and events -------------------------------------------------------------------------

    def _start_barrier(self, requests: list[Request]) -> None:
        self._when_done(self._driver.catch_up(), partial(self._pass_barrier, requests))

    def _pass_barrier(self, requests: list[Request], barrier: Pending[int]) -> None:
        error = barrier.exception()
        for request in requests:
            if error is None:
                self._steps.append(partial(self._query, request, barrier.result()))
            else:
                self._steps.append(partial(self._fail, request.id, error))

    def _query(self, request: Request, min_index: int) -> None:
        applied = self._driver.applier.applied
        if applied < min_index or self._driver.reads.is_suspended:
            self._reply(request.id, Outcome.NOT_SERVED, b"the member is rebuilding its state")
            return
        try:
            query = self._group.queries.decode(request.payload)
        except CodecError as error:
            self._fail(request.id, error)
            return
        pending: Pending[Any] = Pending(loop=self._loop)
        self._driver.reads.submit_weak(query, pending, self._loop.time())
        if (failure := pending.exception()) is not None:
            self._fail(request.id, failure, applied)
        else:
            self._succeed(request.id, pending.result(), applied)

    def _start_poll(self, request: Request) -> None:
        async def poll() -> EventPage:
            return await self._driver.watchers.read(event_request_codec.decode(request.payload))

        task = self._loop.create_task(poll(), name="mosaik client events")
        self._when_done(task, partial(self._finish_poll, request.id))
        if request.id in self._polls:
            self._polls[request.id] = task
        else:
            task.cancel()

    def _finish_poll(self, id_: int, task: asyncio.Task[EventPage]) -> None:
        self._polls.pop(id_, None)
        if task.cancelled():
            self._reply(id_, Outcome.NOT_SERVED)
            return
        try:
            data = event_page_codec.encode(task.result())
        except MosaikError as error:
            self._fail(id_, error)
        else:
            self._reply(id_, Outcome.RESULT, data, self._driver.applier.applied)

    # -- replying -----------------------------------------------------------------------------------

    def _succeed(self, id_: int, result: Any, index: int) -> None:
        try:
            self._reply(id_, Outcome.RESULT, self._group.outcomes.encode_result(result), index)
        except CodecError as error:
            self._fail(id_, error, index)

    def _fail(self, id_: int, error: BaseException, index: int = 0) -> None:
        if isinstance(error, Offline | QueryOffline | GroupTerminated):
            self._reply(id_, Outcome.NOT_SERVED, _reason(error))
        elif isinstance(error, Rejected):
            self._succeed(id_, error, index)
        else:
            self._reply(id_, Outcome.ERROR, self._group.outcomes.encode_error(error), index)

    def _reply(self, id_: int, outcome: Outcome, data: bytes = b"", index: int = 0) -> None:
        self._unanswered_bytes -= self._unanswered.pop(id_)
        self._replies.append(Reply(id_, outcome, data, index))
        self._reply_bytes += len(data)

    def send_status(self, status: Status) -> None:
        """Include the member's new status in the next frame."""
        self._status = status
        self._group.schedule(self)

    def run(self, until: float) -> bool:
        """Run steps until the ``perf_counter`` time ``until``, and send their replies.

        Returns:
            True if further steps are ready to run.
        """
        if self.link.closed or not self._is_authorized():
            return False
        if self.link.backlog >= _MAX_BACKLOG:
            if self._backlog_timer is None:  # Poll, because a link does not report its progress.
                self._backlog_timer = self._loop.call_later(_BACKLOG_POLL, self._on_backlog_timer)
            return False
        self._read_at = self._loop.time()
        steps = self._steps
        while steps and self._reply_bytes < BATCH_BYTES and len(self._replies) < MAX_BATCH:
            steps.popleft()()
            if time.perf_counter() > until:
                break
        if self._replies or self._status is not None:
            view = self._driver.view
            frame = Replies(b"" if view is None else view.cluster_id, self._replies, self._status)
            self.link.send(replies_codec.encode(frame))
            self._replies, self._reply_bytes = [], 0
            self._status = None
        return bool(steps)

    def _on_backlog_timer(self) -> None:
        self._backlog_timer = None
        self._group.schedule(self)

    # -- supervision --------------------------------------------------------------------------------

    def _is_authorized(self) -> bool:
        """Check the tickets if that is due, and disconnect the client if they are no longer valid."""
        config, now = self._group.running.config, time.time()
        if now >= self.expires:
            try:
                self.expires = config.authorize_peer(self._entry, now).seconds
            except InvalidTicket as error:
                self._drop(CloseReason.NOT_ALLOWED, NO_TICKET, error.reason)
                return False
        return True

    def supervise(self) -> None:
        """Disconnect the client if it has stalled or its tickets have expired."""
        self._empty_frames = 0
        oldest = self._loop.time() - IDLE_TIMEOUT
        if self.link.backlog < _MAX_BACKLOG:
            self._read_at = self._loop.time()
        if self._heard_at < oldest or self._read_at < oldest:
            verb = "sent" if self._heard_at < self._read_at else "read"
            reason = f"the client {verb} nothing for {IDLE_TIMEOUT:g} s"
            self._drop(CloseReason.TIMEOUT, reason, reason)
        elif time.time() >= self.expires:
            self._group.schedule(self)

    def _drop(self, code: CloseReason, reason: str, detail: str) -> None:
        config, client = self._group.running.config, self.link.remote.short
        _limited_log.warning("%s: disconnecting the client %s: %s", config, client, detail)
        self.link.close(code, reason)

    def end(self) -> None:
        """Send the outcomes that are known and close the link, because the group has ended."""
        while self.run(float("inf")):
            pass
        code = CloseReason.GRACEFUL_SHUTDOWN if self._unanswered else ALL_ANSWERED
        self.link.close(code, "the group has ended on the member")

    def release(self) -> None:
        """Free the resources of a closed link. Commands that were submitted continue."""
        self._steps.clear()
        for task in filter(None, self._polls.values()):
            task.cancel()
        if self._backlog_timer is not None:
            self._backlog_timer.cancel()


def _reason(error: BaseException) -> bytes:
    return str(error).encode(errors="replace")
