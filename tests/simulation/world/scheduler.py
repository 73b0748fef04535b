"""Virtual time: a single queue of all future events."""

import heapq
from asyncio.events import AbstractEventLoop, _get_running_loop, _set_running_loop
from collections import deque
from collections.abc import Callable
from typing import Final

__all__ = ["Scheduler"]

#: More events than this at one virtual instant are treated as an endless loop.
_MAX_EVENTS_PER_INSTANT: Final = 10_000


class Scheduler:
    """A discrete-event scheduler. Events run in time order, and in scheduling order at equal times.

    Attributes:
        now: Virtual seconds since the start.
        events: Number of events run so far.
        current_loop: The event loop of the process that is executing, or None between processes.
        registered_loop: The loop that was last registered with asyncio as the running loop.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.events = 0
        self.current_loop: AbstractEventLoop | None = None
        self.registered_loop: AbstractEventLoop | None = None
        self._order = 0
        self._ready: deque[Callable[[], object]] = deque()
        self._timers: list[tuple[float, int, Callable[[], object]]] = []

    def soon(self, event: Callable[[], object]) -> None:
        """Schedule an event at the current time, after those that are already ready."""
        self._ready.append(event)

    def at(self, time: float, event: Callable[[], object]) -> None:
        """Schedule an event at a virtual time."""
        self._order += 1
        heapq.heappush(self._timers, (max(time, self.now), self._order, event))

    def after(self, seconds: float, event: Callable[[], object]) -> None:
        """Schedule an event after a delay in virtual seconds."""
        self.at(self.now + seconds, event)

    def run_until(self, time: float) -> None:
        """Run all events that are due up to a virtual time.

        Raises:
            RuntimeError: Events keep scheduling other events without letting time advance.
        """
        outer_loop = _get_running_loop()
        try:
            self._run_until(time)
        finally:
            # The caller is outside all simulated processes.
            self.registered_loop = None
            _set_running_loop(outer_loop)

    def _run_until(self, time: float) -> None:
        ready, timers, events_at_instant = self._ready, self._timers, 0
        while True:
            events_at_instant += 1
            if ready:
                event = ready.popleft()
            elif timers and timers[0][0] <= time:
                due, _, event = heapq.heappop(timers)
                if due > self.now:
                    self.now, events_at_instant = due, 0
            else:
                break
            self.events += 1
            event()
            if events_at_instant > _MAX_EVENTS_PER_INSTANT:
                raise RuntimeError(
                    f"virtual time is stuck at {self.now}: a callback keeps rescheduling itself"
                )
        self.now = time
