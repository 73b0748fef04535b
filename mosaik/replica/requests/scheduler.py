"""Shares the event loop fairly between slow queries and writes. This affects speed only.

Theory of operation
-------------------
A query on the loop cannot be interrupted, and a write needs about 8 iterations of the loop, summed over the
members. With a slow query in each iteration, the write would wait for all of them. So the groups of a loop
share one `QueryScheduler`. Queries run without it until one is slow. From then on the loop is *contended*.

**A rest follows each slow query**, in which the loop serves writes, heartbeats and new connections. On an
idle member, it takes a tenth of the query's time. While writes keep coming, it takes as long as the query
did. While a write makes no progress, it takes up to twice as long, because that write may be waiting for a
slow query on another member. So writes get half of the loop, and queries at least a third.

**Waiting queries take turns.** Methods that have not been slow go first. Otherwise the callers go in
rotation, one slow query each. A caller is a client's connection, or a group's own process.

**Fast queries do not wait.** Once a caller's method has proved fast, it runs at once, also during a rest. If
such a query is slow after all, every method must prove itself again. So a rest admits one more at most.

**A busy host makes no query slow.** A query that took long, but used little CPU time, was either preempted or
has blocked, as on I/O. Preemption hits few calls of a quick method. So such a query is excused if its
method has been seen to be fast, and none of its latest calls was like that too.

The contention ends when no query is waiting after a rest. A query that has waited reads a later state, which
is linearizable too. Its owner checks again that the state is readable, and withdraws it if its caller has
given up.
"""

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple, Protocol
from weakref import WeakKeyDictionary, WeakSet

from mosaik.replica.turns import FAST, SLICE

#: A query of more seconds is slow. So are queries that are not fast, and take as long in close succession.
_SLOW: Final = 0.02
#: The most seconds that count for a query. The process may have been stopped in it.
_MAX_COUNTED: Final = 1.0
#: A rest is made of pauses, each of this fraction of the query's time.
_PAUSE_FRACTION: Final = 0.1
#: The most pauses while writes keep coming, and while one makes no progress.
_PAUSES_FOR_WRITES: Final = 10
_PAUSES_FOR_STALL: Final = 20
#: The former in the first rest of a contention. A garbage collection may have made a fast query look slow.
_FIRST_PAUSES_FOR_WRITES: Final = 2
#: A method that took long without computing is suspected of blocking for so many calls, or seconds.
_SUSPECT_CALLS: Final = 8
_SUSPECT_SECONDS: Final = 1.0
#: The seconds for which a reading of the CPU time serves, because each is a system call.
_READING_SECONDS: Final = 0.001


class WriteProgress(NamedTuple):
    """A group's last and applied index on this member, and whether a write needs this member's loop."""

    last: int
    applied: int
    is_writing: bool


class Writer(Protocol):
    """A group whose writes get time on the event loop between slow queries."""

    def write_progress(self) -> WriteProgress: ...


@dataclass(frozen=True, eq=False, slots=True)
class WaitingQuery:
    """A query that waits behind slow ones. ``run`` is called once in its turn, unless it is withdrawn."""

    caller: Hashable
    method: type
    run: Callable[[], None]


@dataclass(slots=True)
class _Rest:
    """The time after a slow query of ``caller``, in which other queries wait so that writes can proceed.

    It consists of pauses of ``pause`` seconds. ``progress`` is each group's progress at the start of the
    current pause.
    """

    caller: Hashable
    pause: float
    pauses_for_writes: int
    progress: dict[Writer, WriteProgress]
    pauses: int = 0


class QueryScheduler:
    """Makes the queries of one event loop take turns after a slow query, so that writes are not starved.

    Use it only on that loop; `scheduler_of` returns it. ``is_contended`` is True from a slow query until no
    query is waiting. Meanwhile, the owner of a query asks `may_run` first, and calls `add` if the answer is
    no. The owner calls `begin` before each query. It calls `end` afterwards if ``is_watching`` is set, or if
    the query took more than `FAST` seconds.
    """

    def __init__(self) -> None:
        self.is_contended = self.is_watching = False
        self.writers: Final = WeakSet[Writer]()
        #: By caller and method, each in the order of their turns. The innermost is an ordered set.
        self._waiting: dict[Hashable, dict[type, OrderedDict[WaitingQuery, None]]] = {}
        self._fast: dict[Hashable, set[type]] = {}
        self._slow: set[type] = set()
        self._rest: _Rest | None = None
        #: The seconds of the latest queries in close succession, and when the last one ended.
        self._streak = 0.0
        self._streak_end = -inf
        #: For each method that is suspected of blocking, the calls and the time until that ends.
        self._suspects: dict[type, tuple[int, float]] = {}
        self._seen_fast: Final = WeakSet[type]()
        #: The thread's CPU time, and when it must be read again.
        self._cpu, self._cpu_until = 0.0, -inf

    def may_run(self, caller: Hashable, method: type) -> bool:
        """Return True if this caller's query method has proved fast, and need not wait behind slow ones."""
        return method in self._fast.get(caller, ())

    def add(self, query: WaitingQuery) -> None:
        methods = self._waiting.setdefault(query.caller, {})
        methods.setdefault(query.method, OrderedDict())[query] = None

    def withdraw(self, query: WaitingQuery) -> None:
        """Remove a query, which must be waiting."""
        methods = self._waiting[query.caller]
        del methods[query.method][query]
        if not methods[query.method]:
            del methods[query.method]
        if not methods:
            del self._waiting[query.caller]

    def forget(self, caller: Hashable) -> None:
        """Drop a caller and its waiting queries."""
        self._waiting.pop(caller, None)
        self._fast.pop(caller, None)

    def begin(self) -> float:
        """Note that a query begins, and return ``time.monotonic()``."""
        if (now := time.monotonic()) > self._cpu_until:
            self._cpu, self._cpu_until = time.thread_time(), now + _READING_SECONDS
            self.is_watching = True  # These samples show which methods are fast.
        return now

    def end(self, caller: Hashable, method: type, seconds: float, calls: int = 1) -> None:
        """Judge the last of the ``calls`` queries that have run in the ``seconds`` since `begin`."""
        now = time.monotonic()
        self._suspects = {key: it for key, it in self._suspects.items() if it[1] > now - seconds}
        left, until = self._suspects.pop(method, (0, now))
        if seconds > FAST >= time.thread_time() - self._cpu:
            self._suspects[method] = _SUSPECT_CALLS, now + _SUSPECT_SECONDS
            if calls <= left or method not in self._seen_fast:
                self.record(caller, method, seconds)
        else:
            if seconds <= FAST:
                self._seen_fast.add(method)
            if calls < left:
                self._suspects[method] = left - calls, until
            self.record(caller, method, seconds)
        self.is_watching = self.is_contended or bool(self._suspects)

    def record(self, caller: Hashable, method: type, seconds: float) -> None:
        """Note that a query which has just ended is to blame for ``seconds``."""
        if seconds <= FAST:
            if self.is_contended:
                self._slow.discard(method)
                self._fast.setdefault(caller, set()).add(method)
            return
        now = time.monotonic()
        is_in_succession = now - seconds - self._streak_end < seconds
        self._streak = seconds + (self._streak if is_in_succession else 0.0)
        self._streak_end = now
        if self._streak > _SLOW:
            self._mark_slow(caller, method)
            self._start_rest(caller, min(self._streak, _MAX_COUNTED))
            self._streak = 0.0

    def _mark_slow(self, caller: Hashable, method: type) -> None:
        self._slow.add(method)
        self._fast.get(caller, set()).discard(method)
        if self._rest is not None:
            self._fast.clear()
        if method in (methods := self._waiting.get(caller, {})):
            methods[method] = methods.pop(method)

    def _start_rest(self, caller: Hashable, seconds: float) -> None:
        for_writes = _PAUSES_FOR_WRITES if self.is_contended else _FIRST_PAUSES_FOR_WRITES
        self._rest = rest = _Rest(caller, seconds * _PAUSE_FRACTION, for_writes, self._progress())
        self.is_contended = self.is_watching = True
        asyncio.get_running_loop().call_later(rest.pause, self._after_pause, rest)

    def _progress(self) -> dict[Writer, WriteProgress]:
        return {writer: writer.write_progress() for writer in self.writers}

    def _after_pause(self, rest: _Rest) -> None:
        if rest is not self._rest:
            return
        before, rest.progress = rest.progress, self._progress()
        rest.pauses += 1
        changes = [(before.get(writer, now), now) for writer, now in rest.progress.items()]
        has_writes = any(new.is_writing or new != old for old, new in changes)
        is_stalled = any(new.is_writing and new.applied == old.applied for old, new in changes)
        limit = _PAUSES_FOR_STALL if is_stalled else rest.pauses_for_writes if has_writes else 0
        loop = asyncio.get_running_loop()
        if rest.pauses < limit:
            loop.call_later(rest.pause, self._after_pause, rest)
        else:
            loop.call_soon(self._end_rest, rest)  # The messages of this iteration leave first.

    def _end_rest(self, rest: _Rest) -> None:
        if rest is self._rest:
            self._rest = None
            # Only now, so that the callers whose queries arrived during the slow one go first.
            if rest.caller in self._waiting:
                self._waiting[rest.caller] = self._waiting.pop(rest.caller)
            self._run_slice()

    def _run_slice(self) -> None:
        until = time.perf_counter() + SLICE
        try:
            while self._rest is None and self._waiting:
                query = self._next_query()
                self.withdraw(query)
                query.run()
                if time.perf_counter() > until:
                    break
        finally:
            if self._rest is None and self._waiting:
                asyncio.get_running_loop().call_soon(self._run_slice)
            elif self._rest is None:
                self.is_contended = False
                self._fast.clear()
                self._slow.clear()

    def _next_query(self) -> WaitingQuery:
        heads = (next(iter(queue)) for each in self._waiting.values() for queue in each.values())
        first = next(heads)
        if first.method not in self._slow:
            return first
        return next((query for query in heads if query.method not in self._slow), first)


_schedulers: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, QueryScheduler]] = (
    WeakKeyDictionary()
)


def scheduler_of(loop: asyncio.AbstractEventLoop) -> QueryScheduler:
    """Return the scheduler that all groups on a loop share."""
    return _schedulers.get(loop) or _schedulers.setdefault(loop, QueryScheduler())
