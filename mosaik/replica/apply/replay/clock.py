"""`LeaderClock`, which measures the delays of a `StateMachine`'s `Timers` at the leader."""

import asyncio
from math import inf
from typing import Any, Final

from sortedcontainers import SortedList

from mosaik.replica.apply.kind import Propose
from mosaik.state_machine.protocol.timers import Timers

#: The most timers to start in one turn of the event loop, after this node has become the leader.
_STARTS_PER_TURN: Final = 500
#: The most timer commands in flight. It keeps a mass expiry from delaying other commands.
_MAX_IN_FLIGHT: Final = 256
#: Seconds between polls while that many are in flight.
_BUSY_DELAY: Final = 0.005
#: Seconds until a timer fires again, unless its command has been applied by then.
_RETRY_DELAY: Final = 1.0
#: The range of the seconds between two checkpoints. Within it, the interval is a fraction of the term so far
#: and of the delays of recent timers, so that a change of leader loses little of either.
_MIN_INTERVAL: Final = 0.25
_MAX_INTERVAL: Final = 60.0
_INTERVAL_FRACTION: Final = 0.1
#: A checkpoint is also due after this many starts, because applying it visits each of them.
_STARTS_PER_CHECKPOINT: Final = 1000


class LeaderClock:
    """Runs a `StateMachine`'s timers during one term as the leader, and proposes their commands when due.

    It also proposes checkpoints: commands that tell later leaders how much time has passed.

    The node must have applied all entries of earlier terms, so that it continues from their last checkpoint.
    """

    def __init__(self, timers: Timers, term: int, propose: Propose) -> None:
        self.term: Final = term
        self._timers: Final = timers
        self._propose: Final = propose
        self._loop: Final = asyncio.get_running_loop()
        self._deadlines: Final[dict[int, float]] = {}
        self._queue: Final[SortedList[tuple[float, int]]] = SortedList()
        self._unstarted: Final = list(timers.delays)
        self._in_flight = 0
        self._checkpointed_at = self._loop.time()
        #: The loop time at which `Timers.clock` would have been 0.
        self._origin: Final = self._checkpointed_at - timers.clock
        self._interval, self._starts = _MIN_INTERVAL, 0
        timers.on_change = self._restart

    def stop(self) -> None:
        self._timers.on_change = None

    def poll(self, applied: int) -> float:
        """Propose the commands of the timers that are due, and return the loop time of the next poll.

        From time to time, also propose a checkpoint, which records the elapsed time for later leaders.
        """
        now = self._loop.time()
        if not self._deadlines and not self._unstarted:
            self._checkpointed_at = now
            return inf
        for _ in range(min(len(self._unstarted), _STARTS_PER_TURN)):
            id = self._unstarted.pop()
            if id not in self._deadlines:
                self._restart(id)
        queue = self._queue
        while queue and queue[0][0] <= now and self._in_flight < _MAX_IN_FLIGHT:
            self._fire(queue[0][1])
        if not queue:
            self._checkpointed_at = now  # There is nothing to count, so the group may go idle.
        elif (
            now >= self._checkpointed_at + self._interval or self._starts >= _STARTS_PER_CHECKPOINT
        ):
            self._checkpoint(now, applied)
        if self._unstarted:
            return now
        if self._in_flight >= _MAX_IN_FLIGHT:
            return now + _BUSY_DELAY
        return min(queue[0][0], self._checkpointed_at + self._interval) if queue else inf

    def _checkpoint(self, now: float, applied: int) -> None:
        longer = self._interval + (now - self._checkpointed_at) * _INTERVAL_FRACTION
        self._checkpointed_at, self._interval, self._starts = now, min(longer, _MAX_INTERVAL), 0
        self._submit(self._timers.checkpoint(now - self._origin, applied, self.term))

    def _restart(self, id: int) -> None:
        delay = self._timers.delays.get(id)
        if delay is not None:
            self._starts += 1
            self._interval = min(self._interval, max(delay * _INTERVAL_FRACTION, _MIN_INTERVAL))
            delay -= self._timers.elapsed(id)
        self._schedule(id, delay)

    def _schedule(self, id: int, delay: float | None) -> None:
        if id in self._deadlines:
            self._queue.remove((self._deadlines.pop(id), id))
        if delay is not None:
            deadline = self._deadlines[id] = self._loop.time() + delay
            self._queue.add((deadline, id))

    def _fire(self, id: int) -> None:
        # Applying the command cancels or restarts the timer. Until then, it stays due for a retry.
        self._schedule(id, _RETRY_DELAY)
        self._submit(self._timers.command(id, self.term))

    def _submit(self, command: Any) -> None:
        pending = self._propose(command)
        self._in_flight += 1
        pending.add_done_callback(self._on_done)

    def _on_done(self, pending: asyncio.Future[Any]) -> None:
        self._in_flight -= 1
        pending.exception()  # Retrieved, so that asyncio does not log it.
