"""The order and the outcome of commands that were given on this node.

Theory of operation
-------------------
Commands wait in one queue, in the order in which they were given. They leave it in *flights*: as many
as one message holds, to the leader of one term, who is this node or another. A flight is

* *sent*, until the leader answers: refused (certainly not done), or accepted at ``first`` in ``term``;
* *accepted*, until this node's machine has applied those indices.

What happened is then read off the log, never guessed. An applied entry of the flight's own term at the
flight's index is the command itself (log matching, thesis §3.5). As terms only rise along a log, the
first applied entry of a higher term proves that no entry of the flight's term follows it: whatever of
the flight was not applied by then is certainly not done. To trust the index alone would report success
for somebody else's command.

Calls keep their order because flights in the air always belong to one leader of one term, a *stream*:

* within a stream, links and logs keep the order; and should a leader refuse once and then accept in the
  same term, as after a hand-over that failed, what it accepts had been doomed with what it refused;
* what a leader cannot read, or has no room for, it refuses at once, so a refusal may overtake the answers to
  earlier flights: it says nothing of those;
* a new stream begins only when every flight of the old one is decided;
* when a flight fails, everything given after it and not applied yet fails with it. (A flight that is
  still unanswered then is *doomed*: its answer only decides how it fails. So nothing is sent behind it.)

Commands that no leader has appended are *held*: none is known, it cannot be reached, it refused them for the
moment (as it does during a leadership transfer), or it shut down in order without answering. A refused flight
is *returned*. It goes back to the front of the queue once every flight in the air has been answered, and is
sent again. Only a flight that is in no log is returned, so no command is applied twice. If the leader accepts
a later flight instead, the order cannot be kept, and both fail. To make that rare, one flight at a time is
sent until one is accepted. Commands that have been held for ``timeout`` seconds fail as `Offline`.

A leader that falls silent decides nothing. Once the stream's leader is not the leader any more, or has
not answered, for ``timeout`` seconds, its flights end as *unknown*. So they do when he lives and yet nothing
is committed, as when the disks of most members are full; that may be a slow disk, and is waited for longer.

Flights arrive one after the other, so his silence is counted from his answer to the one before; and it is no
silence while a long message arrives, as everything else waits behind that. It is the same with the
acknowledgements without which he cannot lead: so only about a megabyte is sent ahead of his answers.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final, NamedTuple, Protocol

from mosaik.errors import MosaikError
from mosaik.groups.runtime.hold import Backoff, Hold
from mosaik.groups.runtime.request import WriteRequest
from mosaik.primitives.entry import Entry

__all__ = ["MAX_BATCH_COMMANDS", "Dispatcher", "LeaderTerm", "ProposalPipeline"]

#: Commands in one flight: what a leader seals in one turn of its event loop without stalling it.
MAX_BATCH_COMMANDS: Final = 512
#: And bytes, unless one command is larger.
MAX_BATCH_BYTES: Final = 512 * 1024
#: Commands in the air from one node; the rest wait in its own memory, not in the leader's.
MAX_INFLIGHT_COMMANDS: Final = 16 * 1024
MAX_INFLIGHT_BYTES: Final = 16 * 1024 * 1024
#: The next flight waits while so many bytes have no answer.
_MAX_BYTES_UNANSWERED: Final = MAX_BATCH_BYTES

#: So many timeouts may pass in which nothing at all is applied.
_STALL_TIMEOUTS: Final = 5
#: Until something is applied, so many signs of a long message are an excuse for silence. There is one a
#: heartbeat, and no end of them where a link breaks each time, and the same is sent again.
_MAX_EXTENSIONS: Final = 300
#: The part of the timeout for which applying waits for a former leader's answers.
_LATE_REPLY_FRACTION: Final = 0.25

_term = attrgetter("term")
_token = attrgetter("token")


class LeaderTerm(NamedTuple):
    """Who leads, as far as this node knows, and what: every history begins with term 1."""

    peer: bytes
    term: int
    cluster_id: bytes


class Dispatcher(Protocol):
    """The way to a leader."""

    def dispatch(self, leadership: LeaderTerm, token: int, payloads: Sequence[bytes]) -> bool:
        """Hands a flight to the leader; False when there is no way to reach it."""
        ...


class _Batch:
    """Commands that were handed to one leader together."""

    __slots__ = ("applied_count", "awaited_since", "first", "must_fail", "owners", "size", "token")

    def __init__(self, token: int, owners: list[WriteRequest], size: int, sent: float) -> None:
        self.token = token
        self.owners = owners
        self.size = size
        #: When it was sent, or the one before it was answered, or a long message last held up its answer.
        self.awaited_since = sent
        #: The index of its first command, once it was accepted.
        self.first = 0
        #: How many of its commands were applied.
        self.applied_count = 0
        self.must_fail = False


class ProposalPipeline:
    """All commands of this node that are not decided yet.

    Args:
        port: hands flights to the leader.
        timeout: seconds after which a silent leader makes an outcome unknown, and held commands fail.
    """

    def __init__(self, dispatcher: Dispatcher, timeout: float) -> None:
        self._dispatcher = dispatcher
        self._timeout = timeout
        self._queue: deque[WriteRequest] = deque()
        self._queued = 0
        #: Flights without an answer, and then the accepted ones; each in the order of their sending.
        self._sent: deque[_Batch] = deque()
        self._accepted: deque[_Batch] = deque()
        #: Flights that were refused for the moment. Their commands count as queued.
        self._returned: list[_Batch] = []
        self._hold = Hold(timeout)
        self._backoff = Backoff(timeout)
        #: When held commands are sent again, or fail.
        self._retry_at = float("inf")
        #: The token of the flight whose answer was the next to come; 0 when the time for it begins anew.
        self._awaited_token = 0
        self._stream: LeaderTerm | None = None
        self._stale_since = float("inf")
        #: When something was applied last, or the first accepted flight began to wait for that.
        self._stalled_since = float("inf")
        self._progressed = False
        self._extensions_left = _MAX_EXTENSIONS
        self._next_token = 1
        self._inflight_commands = 0
        self._inflight_bytes = 0
        self._bytes_unanswered = 0

    def __len__(self) -> int:
        """Commands that are not decided yet."""
        return self._queued + self._inflight_commands

    @property
    def has_queued(self) -> bool:
        """Some commands have not been sent yet."""
        return bool(self._queued)

    def requests(self) -> list[WriteRequest]:
        """The calls that have undecided commands."""
        batches = (*self._accepted, *self._sent, *self._returned)
        return [
            *dict.fromkeys(request for batch in batches for request in batch.owners),
            *self._queue,
        ]

    @property
    def deadline(self) -> float:
        """When `advance` has to be called again at the latest, if nothing else happens."""
        return min(self._reply_deadline, self._retry_at)

    @property
    def _reply_deadline(self) -> float:
        silent_since = self._stale_since
        if self._sent:
            silent_since = min(silent_since, self._sent[0].awaited_since)
        stall_deadline = self._stalled_since + _STALL_TIMEOUTS * self._timeout
        return min(silent_since + self._timeout, stall_deadline)

    # -- towards the leader -------------------------------------------------------------------------

    def submit(self, request: WriteRequest) -> None:
        """Takes the commands of one call."""
        if not self._hold.admit(request):
            request.reject(f"too many commands are waiting for a leader ({self._hold.reason})")
            return
        self._queue.append(request)
        self._queued += len(request.commands)

    def advance(self, leadership: LeaderTerm | None, now: float, write_error: str = "") -> bool:
        """Sends what may be sent; True when more could be sent in a later turn.

        Args:
            leadership: the current leader, if one is known.
            now: the event loop's clock.
            unwritable: why this node's store takes no writes, if so. Commands then fail at once.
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
            return False  # the answers decide whether the returned flights can be sent again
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
        if self._sent and self._sent[-1].must_fail:
            return False  # what is given now fails with it
        if (
            self._inflight_commands >= MAX_INFLIGHT_COMMANDS
            or self._inflight_bytes >= MAX_INFLIGHT_BYTES
            or self._bytes_unanswered >= _MAX_BYTES_UNANSWERED
        ):
            return False
        if self._validate_first():
            self._send(leadership, now)
        return self.has_queued

    def _must_wait(self, leadership: LeaderTerm | None, now: float) -> bool:
        """Whether held commands cannot be sent yet. Fails them if their time is over."""
        hold, due = self._hold, self._backoff.due(leadership)
        hold.start_timer(now)
        if due == float("-inf"):
            return False  # a new leader gets an attempt, even if the former one's flights used up the time
        if now >= hold.deadline:
            self._reject_queued(f"no leader accepted it within {self._timeout:g} s ({hold.reason})")
            return True
        if now < due:
            self._retry_at = min(due, hold.deadline)
        return now < due

    def apply_from(self, leadership: LeaderTerm | None, now: float) -> float:
        """The time from which newly committed entries should be applied.

        A new leader's entries may arrive before the former leader's answers, and a command that is applied
        before its index is known has an unknown outcome. So the answers get a moment to arrive.
        """
        if not self._sent or leadership == self._stream:
            return now
        self._stale_since = min(self._stale_since, now)
        return self._stale_since + _LATE_REPLY_FRACTION * self._timeout

    def _validate_first(self) -> bool:
        """Goes on proving the first call in the queue; True when it may be sent."""
        request = self._queue[0]
        if not request.is_validated and not request.validate_more():
            self._reject_queued("a command given before it failed")
            return False
        return request.is_validated

    def _check_timeouts(self, leadership: LeaderTerm | None, now: float, reason: str) -> None:
        """Gives up on a leader that has been silent, or not the leader, or of no use, for too long."""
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
                reason = "the leader fell silent or changed in flight, or commits nothing"
            self.mark_all_unknown(reason)

    def _send(self, leadership: LeaderTerm, now: float) -> None:
        owners, payloads, size = self._take_batch()
        batch = _Batch(self._next_token, owners, size, now)
        self._next_token += 1
        self._inflight_commands += len(owners)
        self._inflight_bytes += size
        self._bytes_unanswered += size
        self._backoff.record_attempt(leadership, now)
        if not self._dispatcher.dispatch(leadership, batch.token, payloads):
            self._take_back(batch, "the leader cannot be reached from here")
            return
        self._stream = leadership
        self._stale_since = float("inf")
        if not self._sent:
            self._awaited_token = batch.token
        self._sent.append(batch)

    def _take_batch(self) -> tuple[list[WriteRequest], list[bytes], int]:
        """As many commands as one flight holds, and whose they are."""
        queue = self._queue
        owners: list[WriteRequest] = []
        payloads: list[bytes] = []
        size = 0
        while queue and queue[0].is_validated:
            request = queue[0]
            if owners and not request.sent and not _can_join_batch(request, len(owners), size):
                break
            for payload in request.payloads[request.sent : request.sent + MAX_BATCH_COMMANDS + 1]:
                size += len(payload)
                if owners and (size > MAX_BATCH_BYTES or len(owners) == MAX_BATCH_COMMANDS):
                    self._queued -= len(owners)
                    return owners, payloads, size - len(payload)
                owners.append(request)
                payloads.append(payload)
                request.sent += 1
            queue.popleft()
        self._queued -= len(owners)
        return owners, payloads, size

    # -- from the leader ----------------------------------------------------------------------------

    def on_accepted(self, peer: bytes, token: int, first: int, term: int, applied: int) -> None:
        """The leader appended a flight.

        Args:
            peer: who says so; somebody else than the one it was handed to is not heard.
            token: which one.
            first: the index of its first command.
            term: the term it was appended in.
            applied: the last index this node has applied.
        """
        if not self._is_stream_leader(peer) or not self._sent or self._sent[0].token != token:
            return  # decided meanwhile
        batch = self._sent.popleft()
        late = self._stream is None or term != self._stream.term or first <= applied
        if batch.must_fail or late or self._follows_returned(batch):
            failed = "a command given before it failed"
            self._mark_unknown(
                batch, "the leader's answer came too late to tell" if late else failed
            )
            self._fail_later(batch, "a command given before it has an unknown outcome")
        else:
            if not self._returned:
                self._hold.end()
            batch.first = first
            self._bytes_unanswered -= batch.size
            self._progressed = self._progressed or not self._accepted
            self._accepted.append(batch)
            for index, request in enumerate(batch.owners, first):
                request.on_accepted(index)

    def _is_stream_leader(self, peer: bytes) -> bool:
        return self._stream is not None and self._stream.peer == peer

    def on_refused(self, peer: bytes, token: int, reason: str, *, retry: bool = False) -> None:
        """The leader did not append a flight and will not; see `on_accepted`. Earlier ones may still wait.

        Args:
            retry: the reason is temporary, so the commands are held and sent again.
        """
        batch = next((each for each in self._sent if each.token == token), None)
        if batch is None or not self._is_stream_leader(peer):
            return
        self._sent.remove(batch)
        if retry and not batch.must_fail:
            self._take_back(batch, reason)
        else:
            self._reject_batches([batch], reason)
            self._fail_later(batch, "a command given before it failed")

    def on_goodbye(self, peer: bytes) -> None:
        """A peer said goodbye. It answers a flight before it stores or replicates any of it, and its
        goodbye follows all its answers on the link. So the unanswered flights are in no log."""
        for batch in list(self._sent):
            self.on_refused(peer, batch.token, "the leader shut down", retry=True)

    def on_partial_message(self, peer: bytes) -> None:
        """A part of a long message arrived, from this peer or at it: what waits behind it cannot come yet."""
        if self._extensions_left and self._inflight_commands:
            self._extensions_left -= 1
            self._progressed = True
            if self._is_stream_leader(peer):
                self._awaited_token = 0

    def on_disconnected(self, peer: bytes) -> None:
        """The link to a peer is gone, and with it the answers that it had not given."""
        if self._sent and self._is_stream_leader(peer):
            reason = "the link to the leader broke before it answered"
            while self._sent:
                self._mark_unknown(self._sent.popleft(), reason)
            self._reject_queued("a command given before it has an unknown outcome")

    # -- holding ------------------------------------------------------------------------------------

    def _take_back(self, batch: _Batch, reason: str) -> None:
        """Takes back a flight that is in no log."""
        for request in batch.owners:
            request.sent -= 1
        self._release(batch)
        self._queued += len(batch.owners)
        self._returned.append(batch)
        self._hold.reason = reason

    def _follows_returned(self, batch: _Batch) -> bool:
        return any(returned.token < batch.token for returned in self._returned)

    def _requeue(self) -> None:
        """Puts the calls of the returned flights back at the front of the queue, in their order."""
        if not self._returned:
            return
        for batch in sorted(self._returned, key=_token, reverse=True):
            for request in reversed(batch.owners):
                if not self._queue or self._queue[0] is not request:
                    self._queue.appendleft(request)
        self._returned = []

    # -- from the log -------------------------------------------------------------------------------

    def on_applied(self, entries: Sequence[Entry[Any]], results: Sequence[Any]) -> None:
        """This node's machine applied these consecutive entries; ``results`` stand beside them."""
        self._progressed = True
        self._extensions_left = _MAX_EXTENSIONS
        if self._stream is None or not (self._accepted or self._sent):
            return
        if not self._sent:
            # This node is working through the log, which will decide the accepted flights.
            self._stale_since = float("inf")
        term = self._stream.term
        low, high = 0, len(entries)
        if entries[0].term != term or entries[-1].term != term:
            low = bisect_left(entries, term, key=_term)
            high = bisect_right(entries, term, key=_term)
        self._resolve_batches(entries[0].index, results, low, high)
        if high < len(entries):
            self._fail_superseded(entries[high].term)

    def _resolve_batches(self, base: int, results: Sequence[Any], low: int, high: int) -> None:
        """Entries at ``base + low`` up to ``base + high`` (excluded) are of the stream's term."""
        while self._accepted:
            batch = self._accepted[0]
            at = batch.first + batch.applied_count - base
            if at >= high:
                return
            if at < low:
                self._fail_superseded(0)
                return
            count = min(high - at, len(batch.owners) - batch.applied_count)
            for offset in range(count):
                owner = batch.owners[batch.applied_count + offset]
                owner.on_applied(base + at + offset, results[at + offset])
            batch.applied_count += count
            if batch.applied_count == len(batch.owners):
                self._accepted.popleft()
                self._release(batch)

    def _fail_superseded(self, term: int) -> None:
        """An entry that the stream's term cannot follow was applied: nothing more of it will be."""
        reason = (
            f"an entry of term {term} took its place" if term else "another entry took its place"
        )
        failed = bool(self._accepted or self._sent)
        self._reject_batches(_drain(self._accepted), reason)
        while self._sent:
            self._mark_unknown(self._sent.popleft(), "the leader changed before it answered")
        if failed:
            self._reject_queued("a command given before it failed")

    # -- failing ------------------------------------------------------------------------------------

    def reject_all(self, reason: str) -> None:
        """The history ended and never held a command: everything is certainly not done."""
        self._reject_batches([*_drain(self._accepted), *_drain(self._sent)], reason)
        self._reject_queued(reason)

    def mark_all_unknown(self, reason: str) -> None:
        """What was sent may be done or not, and nobody here can tell any more. The rest is not done."""
        for batches in (self._accepted, self._sent):
            while batches:
                self._mark_unknown(batches.popleft(), reason)
        self._reject_queued("a command given before it has an unknown outcome")

    def fail_all(self, error: Callable[[], MosaikError]) -> None:
        """Everything undecided ends with this error."""
        for batches in (self._accepted, self._sent):
            while batches:
                batch = batches.popleft()
                self._release(batch)
                for request in batch.owners:
                    request.fail(error)
        for request in self._empty_queue():
            request.fail(error)

    def _fail_later(self, failed: _Batch, reason: str) -> None:
        """What was given after a flight that failed fails with it."""
        for batch in self._sent:
            if batch.token > failed.token:
                batch.must_fail = True
        self._reject_queued(reason)

    def _reject_queued(self, reason: str) -> None:
        for batch in self._sent:
            batch.must_fail = batch.must_fail or self._follows_returned(batch)
        for request in self._empty_queue():
            request.reject(reason)

    def _empty_queue(self) -> deque[WriteRequest]:
        """Removes and returns the calls that wait to be sent, the held ones included."""
        self._requeue()
        requests, self._queue, self._queued = self._queue, deque(), 0
        self._hold.end()
        self._retry_at = float("inf")
        return requests

    def _reject_batches(self, batches: Sequence[_Batch], reason: str) -> None:
        """Nothing more of these flights is done. All are excluded before any call hears of it, since
        one call may stand in several."""
        remaining = [
            request for batch in batches for request in batch.owners[batch.applied_count :]
        ]
        for request in remaining:
            request.rejected += 1
        for request in remaining:
            request.reject(reason)
        for batch in batches:
            self._release(batch)

    def _mark_unknown(self, batch: _Batch, reason: str) -> None:
        self._release(batch)
        for request in batch.owners[batch.applied_count :]:
            request.mark_unknown(reason)

    def _release(self, batch: _Batch) -> None:
        self._inflight_commands -= len(batch.owners)
        self._inflight_bytes -= batch.size
        if not batch.first:
            self._bytes_unanswered -= batch.size
        if not (self._sent or self._accepted):
            self._stale_since = self._stalled_since = float("inf")
            self._extensions_left = _MAX_EXTENSIONS


def _can_join_batch(request: WriteRequest, count: int, size: int) -> bool:
    """Whether a call may begin in a flight that holds so much: not if that divides a batch which goes whole
    into the next."""
    commands = len(request.payloads)
    if commands == 1 or commands > MAX_BATCH_COMMANDS:
        return True
    bytes_ = sum(map(len, request.payloads))
    fits = count + commands <= MAX_BATCH_COMMANDS and size + bytes_ <= MAX_BATCH_BYTES
    return fits or bytes_ > MAX_BATCH_BYTES


def _drain(batches: deque[_Batch]) -> list[_Batch]:
    drained = list(batches)
    batches.clear()
    return drained
