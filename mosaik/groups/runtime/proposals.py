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
from mosaik.groups.runtime.request import Call
from mosaik.primitives.entry import Entry

__all__ = ["MAX_FLIGHT", "Leadership", "Pipeline", "Port"]

#: Commands in one flight: what a leader seals in one turn of its event loop without stalling it.
MAX_FLIGHT: Final = 512
#: And bytes, unless one command is larger.
MAX_FLIGHT_BYTES: Final = 512 * 1024
#: Commands in the air from one node; the rest wait in its own memory, not in the leader's.
MAX_IN_AIR: Final = 16 * 1024
MAX_BYTES_IN_AIR: Final = 16 * 1024 * 1024
#: The next flight waits while so many bytes have no answer.
_MAX_BYTES_UNANSWERED: Final = MAX_FLIGHT_BYTES

#: So many timeouts may pass in which nothing at all is applied.
_STANDSTILL: Final = 5
#: Until something is applied, so many signs of a long message are an excuse for silence. There is one a
#: heartbeat, and no end of them where a link breaks each time, and the same is sent again.
_EXCUSES: Final = 300
#: The part of the timeout for which applying waits for a former leader's answers.
_LATE_ANSWERS: Final = 0.25

_term = attrgetter("term")
_token = attrgetter("token")


class Leadership(NamedTuple):
    """Who leads, as far as this node knows, and what: every history begins with term 1."""

    peer: bytes
    term: int
    cluster_id: bytes


class Port(Protocol):
    """The way to a leader."""

    def dispatch(self, leadership: Leadership, token: int, payloads: Sequence[bytes]) -> bool:
        """Hands a flight to the leader; False when there is no way to reach it."""
        ...


class _Flight:
    """Commands that were handed to one leader together."""

    __slots__ = ("awaited_since", "doomed", "first", "landed", "owners", "size", "token")

    def __init__(self, token: int, owners: list[Call], size: int, sent: float) -> None:
        self.token = token
        self.owners = owners
        self.size = size
        #: When it was sent, or the one before it was answered, or a long message last held up its answer.
        self.awaited_since = sent
        #: The index of its first command, once it was accepted.
        self.first = 0
        #: How many of its commands were applied.
        self.landed = 0
        self.doomed = False


class Pipeline:
    """All commands of this node that are not decided yet.

    Args:
        port: hands flights to the leader.
        timeout: seconds after which a silent leader makes an outcome unknown, and held commands fail.
    """

    def __init__(self, port: Port, timeout: float) -> None:
        self._port = port
        self._timeout = timeout
        self._queue: deque[Call] = deque()
        self._queued = 0
        #: Flights without an answer, and then the accepted ones; each in the order of their sending.
        self._sent: deque[_Flight] = deque()
        self._accepted: deque[_Flight] = deque()
        #: Flights that were refused for the moment. Their commands count as queued.
        self._returned: list[_Flight] = []
        self._hold = Hold(timeout)
        self._backoff = Backoff(timeout)
        #: When held commands are sent again, or fail.
        self._retry_at = float("inf")
        #: The token of the flight whose answer was the next to come; 0 when the time for it begins anew.
        self._awaited = 0
        self._stream: Leadership | None = None
        self._astray_since = float("inf")
        #: When something was applied last, or the first accepted flight began to wait for that.
        self._still_since = float("inf")
        self._moved = False
        self._excuses = _EXCUSES
        self._next_token = 1
        self._in_air = 0
        self._bytes_in_air = 0
        self._bytes_unanswered = 0

    def __len__(self) -> int:
        """Commands that are not decided yet."""
        return self._queued + self._in_air

    @property
    def queued(self) -> bool:
        """Some commands have not been sent yet."""
        return bool(self._queued)

    def calls(self) -> list[Call]:
        """The calls that have undecided commands."""
        flights = (*self._accepted, *self._sent, *self._returned)
        return [*dict.fromkeys(call for flight in flights for call in flight.owners), *self._queue]

    @property
    def deadline(self) -> float:
        """When `advance` has to be called again at the latest, if nothing else happens."""
        return min(self._answer_deadline, self._retry_at)

    @property
    def _answer_deadline(self) -> float:
        silent_since = self._astray_since
        if self._sent:
            silent_since = min(silent_since, self._sent[0].awaited_since)
        still = self._still_since + _STANDSTILL * self._timeout
        return min(silent_since + self._timeout, still)

    # -- towards the leader -------------------------------------------------------------------------

    def put(self, call: Call) -> None:
        """Takes the commands of one call."""
        if not self._hold.admit(call):
            call.not_done(f"too many commands are waiting for a leader ({self._hold.reason})")
            return
        self._queue.append(call)
        self._queued += len(call.commands)

    def advance(self, leadership: Leadership | None, now: float, unwritable: str = "") -> bool:
        """Sends what may be sent; True when more could be sent in a later turn.

        Args:
            leadership: the current leader, if one is known.
            now: the event loop's clock.
            unwritable: why this node's store takes no writes, if so. Commands then fail at once.
        """
        self._retry_at = float("inf")
        why = unwritable or "no leader is known"
        if unwritable:
            leadership = None
        if self._sent or self._accepted:
            self._watch(leadership, now, why)
            if leadership != self._stream and (self._sent or self._accepted):
                return False
        if self._sent and self._hold.reason:
            return False  # the answers decide whether the returned flights can be sent again
        self._requeue()
        if not self._queue:
            return False
        if unwritable:
            self._drop_queue(why)
            return False
        if leadership is None:
            self._hold.reason = why
        if (self._hold.reason and self._waits(leadership, now)) or leadership is None:
            return False
        if self._sent and self._sent[-1].doomed:
            return False  # what is given now fails with it
        if (
            self._in_air >= MAX_IN_AIR
            or self._bytes_in_air >= MAX_BYTES_IN_AIR
            or self._bytes_unanswered >= _MAX_BYTES_UNANSWERED
        ):
            return False
        if self._prove_first():
            self._send(leadership, now)
        return self.queued

    def _waits(self, leadership: Leadership | None, now: float) -> bool:
        """Whether held commands cannot be sent yet. Fails them if their time is over."""
        hold, due = self._hold, self._backoff.due(leadership)
        hold.start_timer(now)
        if due == float("-inf"):
            return False  # a new leader gets an attempt, even if the former one's flights used up the time
        if now >= hold.deadline:
            self._drop_queue(f"no leader accepted it within {self._timeout:g} s ({hold.reason})")
            return True
        if now < due:
            self._retry_at = min(due, hold.deadline)
        return now < due

    def apply_from(self, leadership: Leadership | None, now: float) -> float:
        """The time from which newly committed entries should be applied.

        A new leader's entries may arrive before the former leader's answers, and a command that is applied
        before its index is known has an unknown outcome. So the answers get a moment to arrive.
        """
        if not self._sent or leadership == self._stream:
            return now
        self._astray_since = min(self._astray_since, now)
        return self._astray_since + _LATE_ANSWERS * self._timeout

    def _prove_first(self) -> bool:
        """Goes on proving the first call in the queue; True when it may be sent."""
        call = self._queue[0]
        if not call.ready and not call.prove_more():
            self._drop_queue("a command given before it failed")
            return False
        return call.ready

    def _watch(self, leadership: Leadership | None, now: float, why: str) -> None:
        """Gives up on a leader that has been silent, or not the leader, or of no use, for too long."""
        if leadership == self._stream:
            self._astray_since = float("inf")
        elif self._astray_since > now:
            self._astray_since = now
        if self._sent and self._sent[0].token != self._awaited:
            self._awaited = self._sent[0].token
            self._sent[0].awaited_since = now
        if not self._accepted:
            self._still_since = float("inf")
        elif self._moved:
            self._still_since = now
        self._moved = False
        if now >= self._answer_deadline:
            if leadership is not None:
                why = "the leader fell silent or changed in flight, or commits nothing"
            self.lose_all(why)

    def _send(self, leadership: Leadership, now: float) -> None:
        owners, payloads, size = self._take()
        flight = _Flight(self._next_token, owners, size, now)
        self._next_token += 1
        self._in_air += len(owners)
        self._bytes_in_air += size
        self._bytes_unanswered += size
        self._backoff.attempt(leadership, now)
        if not self._port.dispatch(leadership, flight.token, payloads):
            self._return(flight, "the leader cannot be reached from here")
            return
        self._stream = leadership
        self._astray_since = float("inf")
        if not self._sent:
            self._awaited = flight.token
        self._sent.append(flight)

    def _take(self) -> tuple[list[Call], list[bytes], int]:
        """As many commands as one flight holds, and whose they are."""
        queue = self._queue
        owners: list[Call] = []
        payloads: list[bytes] = []
        size = 0
        while queue and queue[0].ready:
            call = queue[0]
            if owners and not call.sent and not _goes_in(call, len(owners), size):
                break
            for payload in call.payloads[call.sent : call.sent + MAX_FLIGHT + 1]:
                size += len(payload)
                if owners and (size > MAX_FLIGHT_BYTES or len(owners) == MAX_FLIGHT):
                    self._queued -= len(owners)
                    return owners, payloads, size - len(payload)
                owners.append(call)
                payloads.append(payload)
                call.sent += 1
            queue.popleft()
        self._queued -= len(owners)
        return owners, payloads, size

    # -- from the leader ----------------------------------------------------------------------------

    def accepted(self, peer: bytes, token: int, first: int, term: int, applied: int) -> None:
        """The leader appended a flight.

        Args:
            peer: who says so; somebody else than the one it was handed to is not heard.
            token: which one.
            first: the index of its first command.
            term: the term it was appended in.
            applied: the last index this node has applied.
        """
        if not self._asked(peer) or not self._sent or self._sent[0].token != token:
            return  # decided meanwhile
        flight = self._sent.popleft()
        late = self._stream is None or term != self._stream.term or first <= applied
        if flight.doomed or late or self._follows_returned(flight):
            failed = "a command given before it failed"
            self._lose(flight, "the leader's answer came too late to tell" if late else failed)
            self._doom(flight, "a command given before it has an unknown outcome")
        else:
            if not self._returned:
                self._hold.end()
            flight.first = first
            self._bytes_unanswered -= flight.size
            self._moved = self._moved or not self._accepted
            self._accepted.append(flight)
            for index, call in enumerate(flight.owners, first):
                call.accepted(index)

    def _asked(self, peer: bytes) -> bool:
        return self._stream is not None and self._stream.peer == peer

    def refused(self, peer: bytes, token: int, reason: str, *, retry: bool = False) -> None:
        """The leader did not append a flight and will not; see `accepted`. Earlier ones may still wait.

        Args:
            retry: the reason is temporary, so the commands are held and sent again.
        """
        flight = next((each for each in self._sent if each.token == token), None)
        if flight is None or not self._asked(peer):
            return
        self._sent.remove(flight)
        if retry and not flight.doomed:
            self._return(flight, reason)
        else:
            self._abandon([flight], reason)
            self._doom(flight, "a command given before it failed")

    def departed(self, peer: bytes) -> None:
        """A peer said goodbye. It answers a flight before it stores or replicates any of it, and its
        goodbye follows all its answers on the link. So the unanswered flights are in no log."""
        for flight in list(self._sent):
            self.refused(peer, flight.token, "the leader shut down", retry=True)

    def busy(self, peer: bytes) -> None:
        """A part of a long message arrived, from this peer or at it: what waits behind it cannot come yet."""
        if self._excuses and self._in_air:
            self._excuses -= 1
            self._moved = True
            if self._asked(peer):
                self._awaited = 0

    def unreachable(self, peer: bytes) -> None:
        """The link to a peer is gone, and with it the answers that it had not given."""
        if self._sent and self._asked(peer):
            why = "the link to the leader broke before it answered"
            while self._sent:
                self._lose(self._sent.popleft(), why)
            self._drop_queue("a command given before it has an unknown outcome")

    # -- holding ------------------------------------------------------------------------------------

    def _return(self, flight: _Flight, reason: str) -> None:
        """Takes back a flight that is in no log."""
        for call in flight.owners:
            call.sent -= 1
        self._release(flight)
        self._queued += len(flight.owners)
        self._returned.append(flight)
        self._hold.reason = reason

    def _follows_returned(self, flight: _Flight) -> bool:
        return any(returned.token < flight.token for returned in self._returned)

    def _requeue(self) -> None:
        """Puts the calls of the returned flights back at the front of the queue, in their order."""
        if not self._returned:
            return
        for flight in sorted(self._returned, key=_token, reverse=True):
            for call in reversed(flight.owners):
                if not self._queue or self._queue[0] is not call:
                    self._queue.appendleft(call)
        self._returned = []

    # -- from the log -------------------------------------------------------------------------------

    def landed(self, entries: Sequence[Entry[Any]], results: Sequence[Any]) -> None:
        """This node's machine applied these consecutive entries; ``results`` stand beside them."""
        self._moved = True
        self._excuses = _EXCUSES
        if self._stream is None or not (self._accepted or self._sent):
            return
        if not self._sent:
            # This node is working through the log, which will decide the accepted flights.
            self._astray_since = float("inf")
        term = self._stream.term
        low, high = 0, len(entries)
        if entries[0].term != term or entries[-1].term != term:
            low = bisect_left(entries, term, key=_term)
            high = bisect_right(entries, term, key=_term)
        self._land(entries[0].index, results, low, high)
        if high < len(entries):
            self._overtaken(entries[high].term)

    def _land(self, base: int, results: Sequence[Any], low: int, high: int) -> None:
        """Entries at ``base + low`` up to ``base + high`` (excluded) are of the stream's term."""
        while self._accepted:
            flight = self._accepted[0]
            at = flight.first + flight.landed - base
            if at >= high:
                return
            if at < low:
                self._overtaken(0)
                return
            count = min(high - at, len(flight.owners) - flight.landed)
            for offset in range(count):
                owner = flight.owners[flight.landed + offset]
                owner.applied(base + at + offset, results[at + offset])
            flight.landed += count
            if flight.landed == len(flight.owners):
                self._accepted.popleft()
                self._release(flight)

    def _overtaken(self, term: int) -> None:
        """An entry that the stream's term cannot follow was applied: nothing more of it will be."""
        why = f"an entry of term {term} took its place" if term else "another entry took its place"
        failed = bool(self._accepted or self._sent)
        self._abandon(_drained(self._accepted), why)
        while self._sent:
            self._lose(self._sent.popleft(), "the leader changed before it answered")
        if failed:
            self._drop_queue("a command given before it failed")

    # -- failing ------------------------------------------------------------------------------------

    def discard(self, why: str) -> None:
        """The history ended and never held a command: everything is certainly not done."""
        self._abandon([*_drained(self._accepted), *_drained(self._sent)], why)
        self._drop_queue(why)

    def lose_all(self, why: str) -> None:
        """What was sent may be done or not, and nobody here can tell any more. The rest is not done."""
        for flights in (self._accepted, self._sent):
            while flights:
                self._lose(flights.popleft(), why)
        self._drop_queue("a command given before it has an unknown outcome")

    def raise_all(self, error: Callable[[], MosaikError]) -> None:
        """Everything undecided ends with this error."""
        for flights in (self._accepted, self._sent):
            while flights:
                flight = flights.popleft()
                self._release(flight)
                for call in flight.owners:
                    call.ends(error)
        for call in self._empty_queue():
            call.ends(error)

    def _doom(self, failed: _Flight, why: str) -> None:
        """What was given after a flight that failed fails with it."""
        for flight in self._sent:
            if flight.token > failed.token:
                flight.doomed = True
        self._drop_queue(why)

    def _drop_queue(self, why: str) -> None:
        for flight in self._sent:
            flight.doomed = flight.doomed or self._follows_returned(flight)
        for call in self._empty_queue():
            call.not_done(why)

    def _empty_queue(self) -> deque[Call]:
        """Removes and returns the calls that wait to be sent, the held ones included."""
        self._requeue()
        calls, self._queue, self._queued = self._queue, deque(), 0
        self._hold.end()
        self._retry_at = float("inf")
        return calls

    def _abandon(self, flights: Sequence[_Flight], why: str) -> None:
        """Nothing more of these flights is done. All are excluded before any call hears of it, since
        one call may stand in several."""
        left = [call for flight in flights for call in flight.owners[flight.landed :]]
        for call in left:
            call.excluded += 1
        for call in left:
            call.not_done(why)
        for flight in flights:
            self._release(flight)

    def _lose(self, flight: _Flight, why: str) -> None:
        self._release(flight)
        for call in flight.owners[flight.landed :]:
            call.unknown(why)

    def _release(self, flight: _Flight) -> None:
        self._in_air -= len(flight.owners)
        self._bytes_in_air -= flight.size
        if not flight.first:
            self._bytes_unanswered -= flight.size
        if not (self._sent or self._accepted):
            self._astray_since = self._still_since = float("inf")
            self._excuses = _EXCUSES


def _goes_in(call: Call, count: int, size: int) -> bool:
    """Whether a call may begin in a flight that holds so much: not if that divides a batch which goes whole
    into the next."""
    commands = len(call.payloads)
    if commands == 1 or commands > MAX_FLIGHT:
        return True
    bytes_ = sum(map(len, call.payloads))
    fits = count + commands <= MAX_FLIGHT and size + bytes_ <= MAX_FLIGHT_BYTES
    return fits or bytes_ > MAX_FLIGHT_BYTES


def _drained(flights: deque[_Flight]) -> list[_Flight]:
    taken = list(flights)
    flights.clear()
    return taken
