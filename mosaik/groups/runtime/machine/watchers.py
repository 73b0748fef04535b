"""The requests that wait on this member for events.

Theory of operation
-------------------
A request that finds no event waits in an index by key or prefix. After each chunk of applied
entries, the new events are looked up in that index. A write therefore costs one lookup per distinct
prefix length, however many requests wait.

A waiting request is known to have no match up to `Watchers._seen`. It continues from there when it
wakes, so writes to other keys never leave it behind the history.

Applied events are committed, so any member may return them at once. But the absence of events
proves nothing on a member that is cut off. A request that ends without events first passes a read
barrier (thesis §6.4), which fails without a quorum.

A thousand requests may wake at once, or arrive at once after a failover, and each may scan thousands
of events. `_ScanBudget` spreads that work over turns of the event loop, so heartbeats stay on time.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Final

from mosaik.errors import Compacted, ConfigError, GroupTerminated
from mosaik.machines.events import MAX_SCANNED, EventHistory, EventPage, EventRequest
from mosaik.machines.state_machine import StateMachine, internals_of

#: A waiting request. Its result is the revision up to which no event matched.
_Waiter = asyncio.Future[int]
#: Waiters by the length of their prefix (None for a whole key), and then by prefix or key.
_Index = dict[int | None, dict[str, dict[_Waiter, EventRequest]]]


class _ScanBudget:
    """A limit of about `MAX_SCANNED` scanned events per turn of the event loop."""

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
    """The server of `EventRequest`s for one state machine.

    ``barrier`` returns once this member has applied everything that was committed before the call.
    """

    def __init__(
        self, machine: StateMachine[Any, Any, Any], barrier: Callable[[], Awaitable[object]]
    ) -> None:
        self._machine: Final = machine
        self._events: Final = internals_of(machine).event_history
        self._barrier: Final = barrier
        self._index: _Index = {}
        self._budget: Final = _ScanBudget()
        #: The revision up to which the waiters have been compared with the events.
        self._seen = 0
        self.waiting = 0
        """The number of requests that wait for an event."""
        self._is_suspended = False
        self._make_error: Callable[[], GroupTerminated] | None = None

    async def read(self, request: EventRequest) -> EventPage:
        """Serve a request; see `Group.read_events`."""
        since = request.since
        if since is None:
            return EventPage((), (await self._history(confirm=True)).revision)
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
        page = history.read(request, since)
        if page.events or page.revision < history.revision:
            return page
        since = await self._wait(request, history.revision)
        page = (await self._history_to_scan(since)).read(request, since)
        if page.events:
            return page
        since = page.revision
        return (await self._history_to_scan(since, confirm=True)).read(request, since)

    async def _history_to_scan(self, since: int, *, confirm: bool = False) -> EventHistory:
        """Like `_history`, but also wait until the events after ``since`` may be scanned."""
        history = await self._history(confirm=confirm)
        if history.revision > since:
            await self._budget.spend(history.count_after(since))
        return await self._history()

    async def _history(self, *, confirm: bool = False) -> EventHistory:
        """Return the history when it may be read, after a read barrier if ``confirm`` is set."""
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

    async def _wait(self, request: EventRequest, revision: int) -> int:
        """Wait for a match or the timeout. Return the revision up to which no event matched."""
        loop = asyncio.get_running_loop()
        waiter: _Waiter = loop.create_future()
        length = len(request.key) if request.prefix else None
        if not self._index:
            self._seen = revision
        by_key = self._index.setdefault(length, {})
        waiters = by_key.setdefault(request.key, {})
        waiters[waiter] = request
        self.waiting += 1
        timer = loop.call_later(request.wait, self._wake, waiter)
        try:
            return max(revision, await waiter)
        finally:
            timer.cancel()
            self.waiting -= 1
            del waiters[waiter]
            if not waiters:
                del by_key[request.key]
            if not by_key:
                del self._index[length]

    def _wake(self, waiter: _Waiter) -> None:
        if not waiter.done():
            waiter.set_result(self._seen)

    def _wake_all(self) -> None:
        for by_key in self._index.values():
            for waiters in by_key.values():
                for waiter in waiters:
                    self._wake(waiter)

    def on_applied(self) -> None:
        """Wake the requests that match the new events."""
        history = self._events if self._index else None
        if history is None:
            return
        if self._seen < history.compacted:
            self._wake_all()
            self._seen = history.revision
        woken: set[tuple[int | None, str]] = set()
        for event in history.after(self._seen):
            self._seen = event.revision - 1  # The earlier events of its revision are read again.
            for length, by_key in self._index.items():
                key = event.key[:length]
                waiters = by_key.get(key)
                if waiters and (length, key) not in woken:
                    if not history.matches(next(iter(waiters.values())), event.key):
                        continue
                    woken.add((length, key))
                    for waiter in waiters:
                        self._wake(waiter)
        self._seen = history.revision

    def on_state_replaced(self, *, is_suspended: bool) -> None:
        """Wake all requests, because the machine is being reset or restored, or has been."""
        self._is_suspended = is_suspended
        self._wake_all()
        history = None if is_suspended else self._events
        if history is not None:
            self._seen = history.revision

    def stop(self, error: Callable[[], GroupTerminated]) -> None:
        """Fail all current and future requests with ``error()``."""
        self._make_error = error
        self._wake_all()
