"""The leader's side of a state machine's timers; see `mosaik.machines.state_machine.Timers`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

from sortedcontainers import SortedList

from mosaik.errors import Offline
from mosaik.machines.state_machine import Timers

#: The most timers to start in one turn of the event loop, after this node has become the leader.
_STARTS_PER_TURN: Final = 500
#: The most timer commands in flight. It keeps a mass expiry from delaying other commands.
_MAX_IN_FLIGHT: Final = 256
#: Seconds between polls while that many are in flight.
_BUSY_DELAY: Final = 0.005
#: Seconds until a timer fires again, unless its command has been applied by then.
_RETRY_DELAY: Final = 1.0


class LeaderClock:
    """The deadlines of a machine's timers in one term of this node as the leader. All start again now."""

    def __init__(
        self, timers: Timers, term: int, propose: Callable[[Any], asyncio.Future[Any]]
    ) -> None:
        self.term: Final = term
        self._timers: Final = timers
        self._propose: Final = propose
        self._loop: Final = asyncio.get_running_loop()
        self._deadlines: Final[dict[int, float]] = {}
        self._queue: Final[SortedList[tuple[float, int]]] = SortedList()
        self._unstarted: Final = list(timers.delays)
        self._in_flight = 0
        timers.on_change = self._restart

    def stop(self) -> None:
        self._timers.on_change = None

    def poll(self) -> float:
        """Propose the commands of the timers that are due. Return the loop time of the next poll."""
        now = self._loop.time()
        for _ in range(min(len(self._unstarted), _STARTS_PER_TURN)):
            id = self._unstarted.pop()
            if id not in self._deadlines:
                self._restart(id)
        queue = self._queue
        while queue and queue[0][0] <= now and self._in_flight < _MAX_IN_FLIGHT:
            self._fire(queue[0][1])
        if self._unstarted:
            return now
        if self._in_flight >= _MAX_IN_FLIGHT:
            return now + _BUSY_DELAY
        return queue[0][0] if queue else float("inf")

    def _restart(self, id: int) -> None:
        self._schedule(id, self._timers.delays.get(id))

    def _schedule(self, id: int, delay: float | None) -> None:
        if id in self._deadlines:
            self._queue.remove((self._deadlines.pop(id), id))
        if delay is not None:
            deadline = self._deadlines[id] = self._loop.time() + delay
            self._queue.add((deadline, id))

    def _fire(self, id: int) -> None:
        # Applying the command cancels or restarts the timer. Until then, it stays due for a retry.
        self._schedule(id, _RETRY_DELAY)
        try:
            pending = self._propose(self._timers.command(id, self.term))
        except Offline:
            return
        self._in_flight += 1
        pending.add_done_callback(self._on_done)

    def _on_done(self, pending: asyncio.Future[Any]) -> None:
        self._in_flight -= 1
        pending.exception()  # Retrieved, so that asyncio does not log it.
