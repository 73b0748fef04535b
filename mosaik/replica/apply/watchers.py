"""Serves the requests that wait on this member for the state machine's events, such as a key's changes.

`mosaik.state_machine.protocol.events` defines events and their revisions.

Theory of operation
-------------------
A request that finds no event waits in an index by key or prefix. After each chunk of applied
entries, the new events are looked up in that index. A write therefore costs one lookup per distinct
prefix length, however many requests wait.

The request of a watch stays in the index when it matches, and the member sends it the matching events as a
`Part`. Equal requests share that part. A request has room for one page of parts. When the next part does not
fit, the request wakes and ends with an ordinary page. The watcher asks again only when it has consumed both,
and that is all the flow control there is.

A waiting request has received every match up to `Watchers._seen`, and continues from there when it wakes.
Events that a chunk both adds and drops are looked up before they are dropped. So writes to other keys
never leave a waiting request behind the history. Before and after the wait, and until the watcher's next
request arrives, a hold keeps its events; see `mosaik.state_machine.protocol.holds`.

Applied events are committed, so any member may return them at once. But the absence of events
proves nothing on a member that is cut off. A request that ends without events first passes a read
barrier (thesis §6.4), which fails without a quorum.

A thousand requests may wake at once, or arrive at once after a failover, and each may scan thousands
of events. `_ScanBudget` spreads that work over turns of the event loop, so heartbeats stay on time.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final

from mosaik.errors import Compacted, ConfigError, GroupTerminated
from mosaik.state_machine.protocol.events import (
    MAX_PAGE_BYTES,
    MAX_SCANNED,
    Event,
    EventHistory,
    EventPage,
    EventRequest,
    StoredEvent,
    size_of,
)
from mosaik.state_machine.protocol.holds import Holds, Scope
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.state_machine.protocol.keys import bounds_of, prefix_range, text_sort_key
from mosaik.state_machine.protocol.state_machine import StateMachine

#: The bytes that a pushed event counts besides its key and values. That makes at most 1,024 in a page.
_EVENT_OVERHEAD: Final = 256


class Part:
    """New events up to ``revision``, which are pushed to all waiting watches that made the same request."""

    def __init__(self, events: list[StoredEvent], revision: int, *, details: bool) -> None:
        if not details:
            events = [Event(each.revision, each.key, each.value) for each in events]
        self.page: Final = EventPage(tuple(events), revision)
        self.size: Final = sum(map(size_of, events)) + _EVENT_OVERHEAD * len(events)


#: Takes a part, or returns False if it has no room. It is called while entries are being applied.
type Push = Callable[[Part], bool]


@dataclass(eq=False, slots=True)
class _Waiter:
    """A request that waits for events.

    ``since`` is None while it waits. It is then set to the revision after which the request reads on.
    """

    request: EventRequest
    push: Push | None
    woken: asyncio.Event
    room: int = MAX_PAGE_BYTES
    since: int | None = None


#: Ordered sets of waiters by the length of their prefix (None for a whole key), and then by prefix or key.
type _Index = dict[int | None, dict[str, dict[_Waiter, None]]]


class _ScanBudget:
    """Limits the scanning of events to about `MAX_SCANNED` per iteration of the event loop.

    Many requests that wake at once would otherwise delay the heartbeats.
    """

    def __init__(self) -> None:
        self._spent = 0
        self._queue: Final[deque[tuple[int, asyncio.Future[None]]]] = deque()

    async def spend(self, events: int) -> None:
        """Return when the caller may scan this many events. Callers proceed in order."""
        if self._spent < MAX_SCANNED:
            self._spent += events
            return
        loop = asyncio.get_running_loop()
        if not self._queue:
            loop.call_soon(self._refill)
        turn: asyncio.Future[None] = loop.create_future()
        self._queue.append((events, turn))
        await turn

    def _refill(self) -> None:
        self._spent = 0
        while self._queue and self._spent < MAX_SCANNED:
            events, turn = self._queue.popleft()
            if not turn.done():
                self._spent += events
                turn.set_result(None)
        if self._queue:
            asyncio.get_running_loop().call_soon(self._refill)


class Watchers:
    """Answers requests for one state machine's events, and lets a request wait until a matching one occurs.

    ``barrier`` returns once this member has applied everything that was committed before the call.
    """

    def __init__(
        self, machine: StateMachine[Any, Any, Any], barrier: Callable[[], Awaitable[object]]
    ) -> None:
        self._machine: Final = machine
        self._events: Final = internals_of(machine).event_history
        if self._events is not None:
            self._events.holds = Holds(asyncio.get_running_loop().time, text_sort_key, size_of)
        self._barrier: Final = barrier
        self._index: _Index = {}
        self._budget: Final = _ScanBudget()
        #: The revision up to which the waiters have received their events.
        self._seen = 0
        #: The matches after `_seen` by their bucket in the index, and the revision that they reach.
        self._matches: dict[tuple[int | None, str], list[StoredEvent]] = {}
        self._scanned = 0
        self.waiting = 0
        """The number of requests that wait for an event."""
        self._is_suspended = False
        self._make_error: Callable[[], GroupTerminated] | None = None

    async def read(self, request: EventRequest, push: Push | None = None) -> EventPage:
        """Return a page of events for a request; see `Group.read_events`.

        While the request waits, new events are offered to the callback ``push``, if given. The returned page
        has only events after those that ``push`` has accepted.
        """
        since, scope = request.since, _scope_of(request)
        history = await self._history(confirm=since is None)
        if since is None:
            history.hold(scope, history.revision)
            return EventPage((), history.revision)
        # If the request fails or is cancelled, this hold remains for the next attempt.
        history.hold(scope, since, request.wait)
        page = await self._read(request, since, scope, push)
        history.hold(scope, page.revision)
        history.release(scope, since)
        if request.wait and page.revision != since:
            # The hold of the previous reply. A watch's first request has none, and does not wait.
            history.release(scope, since)
        return page

    async def _read(
        self, request: EventRequest, since: int, scope: Scope, push: Push | None
    ) -> EventPage:
        history = await self._history_to_scan(since)
        needed = since + bool(request.skip)
        if needed > history.revision:
            history = await self._history_to_scan(since, confirm=True)
            if needed > history.revision:
                raise Compacted(
                    f"revision {needed} is not in this group's history, which ends at revision "
                    f"{history.revision}. Get the current revision, read the state again, and "
                    "watch from that revision"
                )
        page = history.read(request, since, scope)
        if page.events or page.revision < history.revision:
            return page
        since, is_confirmed = await self._wait(history, _Waiter(request, push, asyncio.Event()))
        page = (await self._history_to_scan(since)).read(request, since, scope)
        if page.events or is_confirmed:
            return page
        since = page.revision
        return (await self._history_to_scan(since, confirm=True)).read(request, since, scope)

    async def _history_to_scan(self, since: int, *, confirm: bool = False) -> EventHistory:
        """Return the machine's event history, once the caller may scan the events after revision ``since``.

        The caller may have to wait, because only a limited number of events is scanned in each iteration of
        the event loop. For ``confirm``, see `_history`.
        """
        history = await self._history(confirm=confirm)
        if history.revision > since:
            await self._budget.spend(history.count_after(since))
        return await self._history()

    async def _history(self, *, confirm: bool = False) -> EventHistory:
        """Return the machine's event history, after waiting for any restore of the state to end.

        If ``confirm`` is set, first wait until this member has applied everything that is committed.
        """
        while self._make_error is None and (confirm or self._is_suspended):
            await self._barrier()
            confirm = False
        if self._make_error is not None:
            raise self._make_error()
        history = self._events
        if history is None:
            raise ConfigError(
                f"{type(self._machine).__name__} has no events to watch; use KeyValue, or a "
                "Machine that calls emit()"
            )
        return history

    async def _wait(self, history: EventHistory, waiter: _Waiter) -> tuple[int, bool]:
        """Wait until the request times out, or until it has a matching event that its ``push`` does not take.

        Return the revision after which to continue reading, and whether the request has timed out. After a
        timeout, this member has also confirmed that it has applied everything that is committed.
        """
        self._add(history, waiter)
        timer = asyncio.get_running_loop().call_later(waiter.request.wait, waiter.woken.set)
        try:
            await waiter.woken.wait()
            has_timed_out = waiter.since is None
            if has_timed_out:
                await self._barrier()  # In the index, the request keeps up meanwhile.
        finally:
            timer.cancel()
            self._wake(waiter, self._seen)
        assert waiter.since is not None
        return waiter.since, has_timed_out

    def _add(self, history: EventHistory, waiter: _Waiter) -> None:
        self.on_applied()  # No event that the request has read may be pushed to it.
        if not self._index:
            self._seen = self._scanned = history.revision
            history.before_drop.append(self._before_drop)
        length, key = _bucket_of(waiter.request)
        self._index.setdefault(length, {}).setdefault(key, {})[waiter] = None
        self.waiting += 1

    def _wake(self, waiter: _Waiter, since: int) -> None:
        """Wake a waiting request, so that it reads on after revision ``since``. Ignore a second call."""
        if waiter.since is not None:
            return
        waiter.since = since
        waiter.woken.set()
        self.waiting -= 1
        length, key = _bucket_of(waiter.request)
        by_key = self._index[length]
        del by_key[key][waiter]
        if not by_key[key]:
            del by_key[key]
            self._matches.pop((length, key), None)
        if not by_key:
            del self._index[length]
        if not self._index and self._events is not None:
            self._events.before_drop.remove(self._before_drop)

    def _wake_all(self) -> None:
        for by_key in list(self._index.values()):
            for waiters in list(by_key.values()):
                for waiter in list(waiters):
                    self._wake(waiter, self._seen)

    def _before_drop(self, compacted: int) -> None:
        history = self._events
        if history is not None and history.compacted <= self._scanned < compacted:
            self._scan(history)

    def _scan(self, history: EventHistory) -> None:
        for event in history.after(self._scanned):
            for length, by_key in self._index.items():
                key = event.key[:length]
                waiters = by_key.get(key)
                if waiters and history.matches(next(iter(waiters)).request, event.key):
                    self._matches.setdefault((length, key), []).append(event)
        self._scanned = history.revision

    def on_applied(self) -> None:
        """Push newly applied events to the waiting requests that match them, or else wake those requests."""
        history = self._events if self._index else None
        if history is None or history.revision == self._seen:
            return
        if self._scanned < history.compacted:
            self._wake_all()
            return
        self._scan(history)
        matches, self._matches = self._matches, {}
        self._seen = self._scanned
        for (length, key), events in matches.items():
            self._deliver(list(self._index[length][key]), events)

    def _deliver(self, waiters: list[_Waiter], events: list[StoredEvent]) -> None:
        parts: dict[bool, Part] = {}
        least_size = _EVENT_OVERHEAD * len(events)
        for waiter in waiters:
            if waiter.push is not None and least_size <= waiter.room:
                details = waiter.request.details
                if (part := parts.get(details)) is None:
                    part = parts[details] = Part(events, self._seen, details=details)
                waiter.room -= part.size
                if waiter.room >= 0 and waiter.push(part):
                    continue
            self._wake(waiter, events[0].revision - 1)

    def on_state_replaced(self, *, is_suspended: bool) -> None:
        """Wake all requests, because the machine is being reset or restored, or has been."""
        self._is_suspended = is_suspended
        self._wake_all()

    def stop(self, error: Callable[[], GroupTerminated]) -> None:
        """Fail all current and future requests with ``error()``."""
        self._make_error = error
        self._wake_all()


def _scope_of(request: EventRequest) -> Scope:
    keys = prefix_range(request.key) if request.prefix else (request.key, "")
    return Scope(text_sort_key(request.key), bounds_of(*keys)[1])


def _bucket_of(request: EventRequest) -> tuple[int | None, str]:
    return len(request.key) if request.prefix else None, request.key
