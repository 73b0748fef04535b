"""Virtual time: one queue of everything that will happen."""

from __future__ import annotations

import heapq
from asyncio.events import _get_running_loop, _set_running_loop
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from mosaik.testing.simulation.world.loop import VirtualLoop

__all__ = ["Scheduler"]

#: So many timers in a row at one moment are a loop without end.
_SPINNING: Final = 10_000


class Scheduler:
    """Does what is due, in the order of virtual time, and at equal times in the order of asking.

    Attributes:
        now: virtual seconds since the beginning.
        events: how many things were done.
        inside: the process in which something is done at this moment, if it is one.
        running: the last one that asyncio was told of.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.events = 0
        self.inside: VirtualLoop | None = None
        self.running: VirtualLoop | None = None
        self._order = 0
        self._due: deque[Callable[[], object]] = deque()
        self._later: list[tuple[float, int, Callable[[], object]]] = []

    def soon(self, event: Callable[[], object]) -> None:
        """Has something done at this moment, after all that was asked for before."""
        self._due.append(event)

    def at(self, time: float, event: Callable[[], object]) -> None:
        """Has something done at a virtual time."""
        self._order += 1
        heapq.heappush(self._later, (max(time, self.now), self._order, event))

    def after(self, seconds: float, event: Callable[[], object]) -> None:
        """Has something done so many virtual seconds from now."""
        self.at(self.now + seconds, event)

    def run_until(self, time: float) -> None:
        """Does everything that is due up to a virtual time.

        Raises:
            RuntimeError: time does not pass any more.
        """
        told = _get_running_loop()
        try:
            self._run_until(time)
        finally:
            # Whoever asks from now on is in none of the processes.
            self.running = None
            _set_running_loop(told)

    def _run_until(self, time: float) -> None:
        due, later, spins = self._due, self._later, 0
        while True:
            spins += 1
            if due:
                event = due.popleft()
            elif later and later[0][0] <= time:
                at, _, event = heapq.heappop(later)
                if at > self.now:
                    self.now, spins = at, 0
            else:
                break
            self.events += 1
            event()
            if spins > _SPINNING:
                raise RuntimeError(
                    f"time stands still at {self.now}: somebody asks to be called at once"
                )
        self.now = time
