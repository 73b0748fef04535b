"""The timeouts of a client's calls, with one timer for all of them.

Theory of operation
-------------------
Nearly every call finishes long before its deadline, so starting a call only makes sure that the timer
is set no later than that deadline, and finishing a call does nothing here. When the timer fires, the
calls that started since it last fired and are still unfinished enter a heap. The heap yields the calls
that have expired, and the next time for the timer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from heapq import heapify, heappop, heappush
from math import inf

from mosaik.client.calls import Call


class Deadlines:
    """The timer that expires unfinished calls.

    Args:
        calls: The unfinished calls by id, in ascending order. The owner adds and removes them.
        expire: Called with the calls whose deadline has passed, earliest first.

    Attributes:
        due: The time at which the timer fires. The owner calls `wake_at` for an earlier deadline.
    """

    def __init__(self, calls: dict[int, Call], expire: Callable[[list[Call]], None]) -> None:
        self.due = inf
        self._calls = calls
        self._expire = expire
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        #: The deadline and id of the calls up to `_last_id`. Some of them may have finished.
        self._heap: list[tuple[float, int]] = []
        self._last_id = 0

    def wake_at(self, due: float) -> None:
        """Set the timer to a time of the event loop."""
        self.stop()
        self.due, self._timer = due, self._loop.call_at(due, self._on_timer)

    def stop(self) -> None:
        """Cancel the timer."""
        if self._timer is not None:
            self._timer.cancel()
        self.due, self._timer = inf, None

    def _on_timer(self) -> None:
        now = max(self.due, self._loop.time())  # A timer may fire a clock tick early.
        self.stop()
        self._update_heap()
        calls, heap, expired = self._calls, self._heap, list[Call]()
        while heap and (heap[0][0] <= now or heap[0][1] not in calls):
            if (call := calls.get(heappop(heap)[1])) is not None:
                expired.append(call)
        if heap:
            self.wake_at(heap[0][0])
        if expired:
            self._expire(expired)

    def _update_heap(self) -> None:
        calls, last_id = self._calls, self._last_id
        if len(self._heap) > 2 * len(calls):
            self._heap = [each for each in self._heap if each[1] in calls]
            heapify(self._heap)
        for call in reversed(calls.values()):
            if call.id <= last_id:
                break
            heappush(self._heap, (call.started + call.timeout, call.id))
            self._last_id = max(self._last_id, call.id)
