"""The proposal pipeline: it orders this node's commands and determines their outcomes.

Theory of operation
-------------------
Commands wait in one queue, in the order of submission. They leave it in *batches*. A batch is one
message to the leader of one term, which may be this node. A batch is

* *sent* until the leader replies that it refused the batch, or appended it at index ``first``;
* then *accepted* until this node's state machine has applied those indices.

**Outcomes are read from the log.** An applied entry with the batch's index and term is the command
itself (Log Matching, thesis §3.5). The index alone is not enough: another leader's entry may have
replaced the command. Terms never decrease along a log, so the first applied entry of a higher term
proves that the unapplied rest of the batch will never be applied.

**Order is preserved** because all batches in flight belong to one *stream*: one leader in one term.

* Within a stream, links and logs preserve order.
* A new stream starts only when every batch of the old one has an outcome.
* When a batch fails, all later commands that are not yet applied fail too. A later batch that is
  still unanswered is marked ``must_fail``, and its reply decides only which error it gets. Nothing
  is sent behind it. This covers a leader that refuses one batch and accepts the next, as after a
  failed leadership transfer.
* A leader refuses a batch at once if it is invalid or the leader is overloaded. Such a refusal may
  overtake the replies to earlier batches and says nothing about them.

**Commands are held** while no leader has appended them: no leader is known, it is unreachable, it
refused them temporarily, or it shut down gracefully without replying. Such a batch is *returned*.
Once every sent batch has a reply, returned batches go back to the front of the queue and are sent
again. Only a batch that is in no log is returned, so no command is applied twice. If the leader
accepts a later batch instead, the order cannot be kept and both fail. To make that rare, only one
batch at a time is sent until one is accepted. Commands that have been held for ``timeout`` seconds
fail with `Offline`.

**Commands are deferred** at the leader while the state machine says that none in the queue is urgent.
They leave with the next command, in its batch and ahead of it. If none comes, they leave
`MAX_DEFERRAL` after the batches in flight have been applied.

**Under load, batches are filled.** Each batch costs every member a fixed amount of work, as much as
dozens of commands. Results arrive a few at a time, so callers that submit again at once would make the
batches ever smaller. While at least `BUSY_COMMANDS` are in flight, the queue therefore waits until it
holds as many commands or `FILLED_COMMANDS`, for `MAX_FILL_DELAY` at most. Batches still overlap.

**Silence leaves the outcome unknown.** Batches in flight fail with `OutcomeUnknown` when their
leader has not replied, or has not been the leader, for ``timeout`` seconds. They also fail when
nothing is applied for several timeouts, for example because most disks are full. That limit is
longer because the cause may be just a slow disk.

Batches arrive one after another, so the timeout of a batch starts at the reply to the previous one.
It is extended while a large message is in transit, because replies queue behind that message. The
acknowledgements that keep the leader in office queue there too, so only about a megabyte is sent
ahead of the replies.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final, NamedTuple, Protocol

from mosaik.errors import MosaikError, Offline
from mosaik.groups.results import Pending
from mosaik.groups.runtime.activity import Activity
from mosaik.groups.runtime.requests.hold import Backoff, Hold
from mosaik.groups.runtime.requests.request import (
    MAX_BATCH_BYTES,
    MAX_BATCH_COMMANDS,
    ExecuteCalls,
    Request,
    count_fitting,
)

#: Limits on one node's commands in flight. The excess waits in this node's memory, not the leader's.
MAX_INFLIGHT_COMMANDS: Final = 16 * 1024
MAX_INFLIGHT_BYTES: Final = 16 * 1024 * 1024
#: Limits on that excess. Once one is reached, further calls are refused.
MAX_QUEUED_COMMANDS: Final = 256 * 1024
MAX_QUEUED_BYTES: Final = 256 * 1024 * 1024
#: No batch is sent while this many bytes await the leader's reply.
_MAX_BYTES_UNANSWERED: Final = MAX_BATCH_BYTES

#: Seconds for which commands that are not urgent wait for another one; see `StateMachine.can_defer`.
MAX_DEFERRAL: Final = 0.01
#: More of them are worth a batch of their own.
_MAX_DEFERRED_COMMANDS: Final = 32

#: With fewer commands in flight, a batch is sent at once, however small it is.
BUSY_COMMANDS: Final = 32
#: With more, the seconds for which it may wait for further commands.
MAX_FILL_DELAY: Final = 0.02
#: A batch of this size never waits. Waiting for more would leave the members idle.
FILLED_COMMANDS: Final = 128

#: Accepted batches fail after this many timeouts in which nothing is applied.
_STALL_TIMEOUTS: Final = 5
#: How often a large message in transit may extend the timeout before something is applied. There is
#: one extension per heartbeat. Without a limit, a link that keeps breaking mid-message would extend
#: it forever.
_MAX_EXTENSIONS: Final = 300
#: The fraction of the timeout for which applying waits for a former leader's replies.
_LATE_REPLY_FRACTION: Final = 0.25

_token = attrgetter("token")


class LeaderTerm(NamedTuple):
    """A leader and its term. The cluster id is needed because every cluster starts at term 1."""

    peer: bytes
    term: int
    cluster_id: bytes


class Dispatcher(Protocol):
    """The pipeline's route to the leader."""

    def dispatch(self, leadership: LeaderTerm, token: int, payloads: Sequence[bytes]) -> bool:
        """Send a batch to the leader. Return False if the leader is unreachable."""
        ...


class _Span(NamedTuple):
    """Consecutive commands of one request."""

    request: Request
    commands: int


class _Batch:
    """Commands that were sent to a leader in one message."""

    __slots__ = (
        "applied_count",
        "awaited_since",
        "count",
        "first",
        "must_fail",
        "size",
        "spans",
        "token",
    )

    def __init__(self, token: int, spans: deque[_Span], count: int, size: int, sent: float) -> None:
        self.token = token
        #: The commands that have not been applied, by request.
        self.spans = spans
        #: The number of commands that were sent, and their bytes.
        self.count = count
        self.size = size
        #: When the reply timeout started: at sending, at the previous reply, or at the last extension.
        self.awaited_since = sent
        #: The index of the first command, or 0 until the batch is accepted.
        self.first = 0
        #: The number of its commands that have been applied.
        self.applied_count = 0
        self.must_fail = False


class ProposalPipeline:
    """The commands submitted on this node that have no outcome yet.

    Args:
        dispatcher: Sends batches to the leader.
        timeout: Seconds after which held commands fail and a silent leader makes outcomes unknown.
        activity: Counts the outcomes.
    """

    def __init__(self, dispatcher: Dispatcher, timeout: float, activity: Activity) -> None:
        self._counters = activity.counters
        self._dispatcher = dispatcher
        self.timeout = timeout
        self._queue: deque[Request] = deque()
        self._queued = self._queued_bytes = 0
        #: The batches that await a reply, and the accepted ones. Both are in the order of sending.
        self._sent: deque[_Batch] = deque()
        self._accepted: deque[_Batch] = deque()
        #: Batches that were refused temporarily. Their commands count as queued.
        self._returned: list[_Batch] = []
        self._hold = Hold(timeout)
        self._backoff = Backoff(timeout)
        #: When held or deferred commands are next considered.
        self._retry_at = float("inf")
        #: When the deferral of the queued commands ends; None if it has not begun.
        self._deferred_until: float | None = None
        #: When the wait for a fuller batch ends; None if it has not begun.
        self._filling_until: float | None = None
        #: The token of the batch whose reply timeout is running. Setting it to 0 restarts the timeout.
        self._awaited_token = 0
        #: The leader and term of the batches in flight, and since when it has not been the current one.
        self._stream: LeaderTerm | None = None
        self._stale_since = float("inf")
        #: When an entry was last applied, or when the oldest accepted batch started to wait.
        self._stalled_since = float("inf")
        self._progressed = False
        self._extensions_left = _MAX_EXTENSIONS
        self._next_token = 1
        self._inflight_commands = 0
        self._inflight_bytes = 0
        self._bytes_unanswered = 0

    def __len__(self) -> int:
        """Return the number of commands without an outcome."""
        return self._queued + self._inflight_commands

    @property
    def is_idle(self) -> bool:
        """True if `advance` has nothing to do, now or at a deadline."""
        return not (self._queue or self._sent or self._accepted or self._returned)

    @property
    def has_queued(self) -> bool:
        """True if some commands wait to be sent."""
        return bool(self._queued)

    def requests(self) -> list[Request]:
        """Return the requests that have commands without an outcome."""
        batches = (*self._accepted, *self._sent, *self._returned)
        return [
            *dict.fromkeys(request for batch in batches for request, _ in batch.spans),
            *self._queue,
        ]

    @property
    def deadline(self) -> float:
        """The latest time at which `advance` must be called again."""
        return min(self._reply_deadline, self._retry_at)

    @property
    def _reply_deadline(self) -> float:
        silent_since = self._stale_since
        if self._sent:
            silent_since = min(silent_since, self._sent[0].awaited_since)
        stall_deadline = self._stalled_since + _STALL_TIMEOUTS * self.timeout
        return min(silent_since + self.timeout, stall_deadline)

    # -- sending ------------------------------------------------------------------------------------

    def submit(self, request: Request) -> None:
        """Queue the commands of a request, or reject them if too many are held.

        Raises:
            Offline: The queue is full. A failed future would not stop a caller that never awaits.
        """
        if self._queued >= MAX_QUEUED_COMMANDS or self._queued_bytes >= MAX_QUEUED_BYTES:
            self._counters.proposals_rejected += len(request.payloads)
            raise Offline(
                f"not applied: {self._queued} commands of {self._queued_bytes} bytes are already "
                "waiting on this node. Await earlier calls before making more. Retrying is safe",
                request.commands,
            )
        if not self._hold.admit(request):
            self._counters.proposals_rejected += len(request.payloads)
            request.reject(f"too many commands are waiting for a leader ({self._hold.reason})")
            return
        self._queue.append(request)
        self._queued += len(request.payloads)
        self._queued_bytes += request.size

    def join_last(self, command: Any, payload: bytes, pending: Pending[Any]) -> bool:
        """Add a call of ``execute`` to the last queued request. Return False if it needs `submit`."""
        last = self._queue[-1] if self._queue else None
        if (
            not isinstance(last, ExecuteCalls)
            or self._hold.reason
            or self._queued >= MAX_QUEUED_COMMANDS
            or self._queued_bytes >= MAX_QUEUED_BYTES
            or not last.add(command, payload, pending)
        ):
            return False
        self._queued += 1
        self._queued_bytes += len(payload)
        return True

    def withdraw(self, request: Request) -> None:
        """Remove a paused request, if it is still queued. The commands behind it proceed."""
        if request in self._queue:
            self._queue.remove(request)
            self._queued -= len(request.payloads)
            self._queued_bytes -= request.size
            if not self._queued:
                self._hold.end()

    def reject_waiting(self, request: Request, reason: str) -> None:
        """Reject all queued commands, if this paused request is still among them."""
        if request in self._queue:
            self._reject_queued(reason)

    def advance(
        self,
        leadership: LeaderTerm | None,
        now: float,
        write_error: str = "",
        *,
        may_defer: bool = False,
    ) -> bool:
        """Check the timeouts and send at most one batch. Return True if another turn could send more.

        Args:
            leadership: The current leader, if one is known.
            now: The event loop's time.
            write_error: Why this node's store accepts no writes, if so. Queued commands then fail
                at once.
            may_defer: Commands that are not urgent may wait for another one.
        """
        self._retry_at = float("inf")
        reason = write_error or "no leader is known"
        if write_error:
            leadership = None
        if self._sent or self._accepted:
            self._check_timeouts(leadership, now, reason)
            if leadership != self._stream and (self._sent or self._accepted):
                return False
        if self._sent and self._hold.reason:
            return False  # The replies decide whether the returned batches can be resent.
        self._requeue()
        if not self._queue:
            return False
        if write_error:
            self._reject_queued(reason)
            return False
        if leadership is None:
            self._hold.reason = reason
        if (self._hold.reason and self._must_wait(leadership, now)) or leadership is None:
            return False
        if self._queue[0].is_paused:
            return False
        if may_defer and self._defer(now):
            self._filling_until = now  # Otherwise a forwarded command could overtake them.
            return False
        if self._sent and self._sent[-1].must_fail:
            return False  # The queued commands will fail with that batch.
        if (
            self._inflight_commands >= MAX_INFLIGHT_COMMANDS
            or self._inflight_bytes >= MAX_INFLIGHT_BYTES
            or self._bytes_unanswered >= _MAX_BYTES_UNANSWERED
        ):
            return False
        if self._inflight_commands >= BUSY_COMMANDS and self._fill(now):
            return False
        if self._validate_first():
            self._send(leadership, now)
        return self.has_queued

    def _defer(self, now: float) -> bool:
        """Return True if the queued commands should wait for another one to share their batch."""
        if self._queued > _MAX_DEFERRED_COMMANDS:
            return False
        if not all(each.can_defer and each.can_defer() for each in self._queue):
            return False
        if self._sent or self._accepted:
            return True  # The callers of those commands are the likeliest to send the next one.
        self._deferred_until = self._deferred_until or now + MAX_DEFERRAL
        if now >= self._deferred_until:
            return False
        self._retry_at = self._deferred_until
        return True

    def _fill(self, now: float) -> bool:
        """Return True if the queued commands should wait for more, because many are in flight."""
        inflight = self._inflight_commands
        if self._accepted:
            inflight -= self._accepted[0].applied_count
        if (
            self._queued >= min(inflight, FILLED_COMMANDS)
            or self._queued_bytes >= MAX_BATCH_BYTES
            or any(each.is_urgent for each in self._queue)
        ):
            return False
        if self._filling_until is None:
            self._filling_until = now + MAX_FILL_DELAY
        if now >= self._filling_until:
            return False
        self._retry_at = self._filling_until
        return True

    def _must_wait(self, leadership: LeaderTerm | None, now: float) -> bool:
        """Return True if the held commands cannot be sent now. Reject them if the hold has timed out."""
        hold, due = self._hold, self._backoff.due(leadership)
        hold.start_timer(now)
        if due == float("-inf"):
            return False  # A new leader gets one attempt, even after the deadline.
        if now >= hold.deadline:
            self._reject_queued(f"no leader accepted it within {self.timeout:g} s ({hold.reason})")
            return True
        if now < due:
            self._retry_at = min(due, hold.deadline)
        return now < due

    def apply_from(self, leadership: LeaderTerm | None, now: float) -> float:
        """Return the earliest time at which newly committed entries should be applied.

        A new leader's entries may arrive before the former leader's replies. A command that is
        applied before its index is known has an unknown outcome, so applying waits briefly for
        those replies.
        """
        if not self._sent or leadership == self._stream:
            return now
        self._stale_since = min(self._stale_since, now)
        return self._stale_since + _LATE_REPLY_FRACTION * self.timeout

    def _validate_first(self) -> bool:
        """Continue validating the first queued request. Return True if it can be sent."""
        request = self._queue[0]
        if not request.is_validated and not request.validate_more():
            self._reject_queued("an earlier command failed")
            return False
        return request.is_validated

    def _check_timeouts(self, leadership: LeaderTerm | None, now: float, reason: str) -> None:
        """Give up on the batches in flight if their leader is silent, deposed or commits nothing."""
        if leadership == self._stream:
            self._stale_since = float("inf")
        elif self._stale_since > now:
            self._stale_since = now
        if self._sent and self._sent[0].token != self._awaited_token:
            self._awaited_token = self._sent[0].token
            self._sent[0].awaited_since = now
        if not self._accepted:
            self._stalled_since = float("inf")
        elif self._progressed:
            self._stalled_since = now
        self._progressed = False
        if now >= self._reply_deadline:
            if leadership is not None:
                reason = "the leader stopped replying, changed, or is committing nothing"
            self.mark_all_unknown(reason)

    def _send(self, leadership: LeaderTerm, now: float) -> None:
        self._deferred_until = self._filling_until = None
        spans, payloads, size = self._take_batch()
        batch = _Batch(self._next_token, spans, len(payloads), size, now)
        self._next_token += 1
        self._queued -= batch.count
        self._inflight_commands += batch.count
        self._queued_bytes -= size
        self._inflight_bytes += size
        self._bytes_unanswered += size
        self._backoff.record_attempt(leadership, now)
        if not self._dispatcher.dispatch(leadership, batch.token, payloads):
            self._take_back(batch, "the leader is unreachable from this node")
            return
        self._stream = leadership
        self._stale_since = float("inf")
        if not self._sent:
            self._awaited_token = batch.token
        self._sent.append(batch)

    def _take_batch(self) -> tuple[deque[_Span], list[bytes], int]:
        """Dequeue one batch. Return its spans, the payloads, and their total size.

        A request that fits into one batch is never split across two.
        """
        queue = self._queue
        spans: deque[_Span] = deque()
        payloads: list[bytes] = []
        size = 0
        while queue and queue[0].is_validated and not queue[0].is_paused:
            request = queue[0]
            part, part_size = request.payloads, request.size
            if request.sent or len(part) > MAX_BATCH_COMMANDS or part_size > MAX_BATCH_BYTES:
                count = count_fitting(part, request.sent, len(payloads), size)
                part = part[request.sent : request.sent + count]
                part_size = sum(map(len, part))
            elif (
                len(payloads) + len(part) > MAX_BATCH_COMMANDS or size + part_size > MAX_BATCH_BYTES
            ):
                break
            if part:
                spans.append(_Span(request, len(part)))
                payloads += part
                size += part_size
                request.sent += len(part)
            if request.sent < len(request.payloads):
                break
            queue.popleft()
        return spans, payloads, size

    # -- replies from the leader --------------------------------------------------------------------

    def on_accepted(self, peer: bytes, token: int, first: int, term: int, applied: int) -> None:
        """Handle the reply that the leader has appended a batch.

        Args:
            peer: The sender of the reply. It is ignored unless the batch was sent to this peer.
            token: The batch's token.
            first: The index of the batch's first command.
            term: The term in which the batch was appended.
            applied: This node's applied index.
        """
        if not self._is_stream_leader(peer) or not self._sent or self._sent[0].token != token:
            return  # The batch already has an outcome.
        batch = self._sent.popleft()
        late = self._stream is None or term != self._stream.term or first <= applied
        if batch.must_fail or late or self._follows_returned(batch):
            failed = "an earlier command failed"
            self._mark_unknown(
                batch,
                "the leader's reply arrived too late to identify the entry" if late else failed,
            )
            self._fail_later(batch, "an earlier command has an unknown outcome")
        else:
            if not self._returned:
                self._hold.end()
            batch.first = first
            self._bytes_unanswered -= batch.size
            self._progressed = self._progressed or not self._accepted
            self._accepted.append(batch)
            for request, count in batch.spans:
                request.on_accepted(first, count)
                first += count

    def _is_stream_leader(self, peer: bytes) -> bool:
        return self._stream is not None and self._stream.peer == peer

    def on_refused(self, peer: bytes, token: int, reason: str, *, retry: bool = False) -> None:
        """Handle the reply that the leader will not append a batch. Earlier batches are unaffected.

        With ``retry``, the reason is temporary, so the commands are held and sent again.
        """
        batch = next((each for each in self._sent if each.token == token), None)
        if batch is None or not self._is_stream_leader(peer):
            return
        self._sent.remove(batch)
        if retry and not batch.must_fail:
            self._take_back(batch, reason)
        else:
            self._reject_batches([batch], reason)
            self._fail_later(batch, "an earlier command failed")

    def on_goodbye(self, peer: bytes) -> None:
        """Take back the unanswered batches of a leader that has shut down gracefully.

        A leader replies to a batch before it stores or replicates any of it, and its goodbye
        follows all its replies on the link. An unanswered batch is therefore in no log.
        """
        for batch in list(self._sent):
            self.on_refused(peer, batch.token, "the leader shut down", retry=True)

    def on_partial_message(self, peer: bytes) -> None:
        """Extend the timeouts, because a large message to or from ``peer`` is delaying the replies."""
        if self._extensions_left and self._inflight_commands:
            self._extensions_left -= 1
            self._progressed = True
            if self._is_stream_leader(peer):
                self._awaited_token = 0

    def on_disconnected(self, peer: bytes) -> None:
        """Mark the unanswered batches as unknown if the link to their leader has broken."""
        if self._sent and self._is_stream_leader(peer):
            reason = "the link to the leader broke before it replied"
            while self._sent:
                self._mark_unknown(self._sent.popleft(), reason)
            self._reject_queued("an earlier command has an unknown outcome")

    # -- holding ------------------------------------------------------------------------------------

    def _take_back(self, batch: _Batch, reason: str) -> None:
        """Take back a batch that is in no log, and hold its commands."""
        for request, count in batch.spans:
            request.sent -= count
        self._release(batch)
        self._queued += batch.count
        self._queued_bytes += batch.size
        self._returned.append(batch)
        self._hold.reason = reason

    def _follows_returned(self, batch: _Batch) -> bool:
        return any(returned.token < batch.token for returned in self._returned)

    def _requeue(self) -> None:
        """Put the requests of the returned batches back at the front of the queue, in order."""
        if not self._returned:
            return
        for batch in sorted(self._returned, key=_token, reverse=True):
            for request, _ in reversed(batch.spans):
                if not self._queue or self._queue[0] is not request:
                    self._queue.appendleft(request)
        self._returned = []

    # -- outcomes from the log ----------------------------------------------------------------------

    def on_applied(self, first: int, term: int, results: Sequence[Any]) -> None:
        """Resolve the batches that consecutive applied entries of one term decide.

        Args:
            first: The index of the first entry.
            term: The term of the entries.
            results: One result per entry.
        """
        self._progressed = True
        self._extensions_left = _MAX_EXTENSIONS
        if self._stream is None or not (self._accepted or self._sent):
            return
        if not self._sent:
            # This node is catching up, and the log will decide the accepted batches.
            self._stale_since = float("inf")
        if term > self._stream.term:
            self._fail_superseded(term)
        else:
            self._resolve_batches(first, results, is_stream_term=term == self._stream.term)

    def on_restored(self, index: int) -> None:
        """Give up on the commands in flight if a snapshot up to ``index`` skipped one of them.

        A snapshot does not say which commands it includes, or what their results were.
        """
        self._progressed = True
        if self._accepted and self._accepted[0].first + self._accepted[0].applied_count <= index:
            self.mark_all_unknown("this node installed a snapshot that may include the command")

    def _resolve_batches(self, base: int, results: Sequence[Any], *, is_stream_term: bool) -> None:
        """Resolve the accepted commands at the indices from ``base`` on that have ``results``."""
        high = len(results)
        while self._accepted:
            batch = self._accepted[0]
            at = batch.first + batch.applied_count - base
            if at >= high:
                return
            if at < 0 or not is_stream_term:
                self._fail_superseded(0)
                return
            self._counters.proposals_applied += min(high - at, batch.count - batch.applied_count)
            spans = batch.spans
            while spans and at < high:
                request, commands = spans[0]
                count = min(commands, high - at)
                request.on_applied(base + at, results[at : at + count])
                at += count
                batch.applied_count += count
                if count < commands:
                    spans[0] = _Span(request, commands - count)
                else:
                    spans.popleft()
            if not spans:
                self._accepted.popleft()
                self._release(batch)

    def _fail_superseded(self, term: int) -> None:
        """Fail the rest of the stream, because an applied entry proves that it was overwritten."""
        reason = f"an entry of term {term} replaced it" if term else "another entry replaced it"
        failed = bool(self._accepted or self._sent)
        self._reject_batches(_drain(self._accepted), reason)
        while self._sent:
            self._mark_unknown(self._sent.popleft(), "the leader changed before it replied")
        if failed:
            self._reject_queued("an earlier command failed")

    # -- failing ------------------------------------------------------------------------------------

    def reject_all(self, reason: str) -> None:
        """Reject every command. Valid only if the cluster ended without ever holding a command."""
        self._reject_batches([*_drain(self._accepted), *_drain(self._sent)], reason)
        self._reject_queued(reason)

    def mark_all_unknown(self, reason: str) -> None:
        """Fail the commands in flight with `OutcomeUnknown`, and reject the queued ones."""
        for batches in (self._accepted, self._sent):
            while batches:
                self._mark_unknown(batches.popleft(), reason)
        self._reject_queued("an earlier command has an unknown outcome")

    def fail_all(self, error: Callable[[], MosaikError]) -> None:
        """Fail every command that has no outcome with ``error()``."""
        for batches in (self._accepted, self._sent):
            while batches:
                batch = batches.popleft()
                self._release(batch)
                for request, _ in batch.spans:
                    request.fail(error)
        for request in self._empty_queue():
            request.fail(error)

    def _fail_later(self, failed: _Batch, reason: str) -> None:
        """Fail everything that was submitted after a failed batch, to preserve the order."""
        for batch in self._sent:
            if batch.token > failed.token:
                batch.must_fail = True
        self._reject_queued(reason)

    def _reject_queued(self, reason: str) -> None:
        for batch in self._sent:
            batch.must_fail = batch.must_fail or self._follows_returned(batch)
        self._counters.proposals_rejected += self._queued
        for request in self._empty_queue():
            request.reject(reason)

    def _empty_queue(self) -> deque[Request]:
        """Remove and return the requests that wait to be sent, including the held ones."""
        self._requeue()
        requests, self._queue = self._queue, deque()
        self._queued = self._queued_bytes = 0
        self._hold.end()
        self._retry_at = float("inf")
        return requests

    def _reject_batches(self, batches: Sequence[_Batch], reason: str) -> None:
        """Reject the unapplied commands of these batches.

        A request may span several batches. All its commands are counted as rejected first, so that
        it can tell whether it was rejected as a whole.
        """
        remaining = [span for batch in batches for span in batch.spans]
        for request, count in remaining:
            request.rejected += count
            self._counters.proposals_rejected += count
        for request, _ in remaining:
            request.reject(reason)
        for batch in batches:
            self._release(batch)

    def _mark_unknown(self, batch: _Batch, reason: str) -> None:
        self._counters.proposals_unknown += batch.count - batch.applied_count
        self._release(batch)
        for request, _ in batch.spans:
            request.mark_unknown(reason)

    def _release(self, batch: _Batch) -> None:
        self._inflight_commands -= batch.count
        self._inflight_bytes -= batch.size
        if not batch.first:
            self._bytes_unanswered -= batch.size
        if not (self._sent or self._accepted):
            self._stale_since = self._stalled_since = float("inf")
            self._extensions_left = _MAX_EXTENSIONS


def _drain(batches: deque[_Batch]) -> list[_Batch]:
    drained = list(batches)
    batches.clear()
    return drained
