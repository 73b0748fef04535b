"""The timeouts of a client's calls.

One timer serves all batches. Nearly every batch finishes long before its deadline, so finishing does nothing
to the timer or to the heap of deadlines. The heap drops finished batches in bulk.
"""

import asyncio
from collections.abc import Callable
from heapq import heapify, heappop, heappush
from math import inf
from typing import Final

from mosaik.client.dispatch.calls import CallBatch

#: The finished batches that the heap of deadlines may hold, beyond one for each unfinished one.
_SPARE_DEADLINES: Final = 64


class Deadlines:
    """The timer that expires unfinished batches.

    Args:
        batches: The unfinished batches by id. The owner adds and removes them.
        expire: Called with the batches whose deadline has passed, earliest first.
    """

    def __init__(
        self, batches: dict[int, CallBatch], expire: Callable[[list[CallBatch]], None]
    ) -> None:
        self._batches = batches
        self._expire = expire
        self._loop = asyncio.get_running_loop()
        self._due = inf
        self._timer: asyncio.TimerHandle | None = None
        #: The deadline and id of each batch. Some of them may have finished.
        self._heap: list[tuple[float, int]] = []

    def add(self, batch: CallBatch) -> None:
        """Start the timeout of a new batch, or start it again for a batch whose timeout has just expired."""
        if len(self._heap) > 2 * len(self._batches) + _SPARE_DEADLINES:
            self._heap = [each for each in self._heap if each[1] in self._batches]
            heapify(self._heap)
        heappush(self._heap, (due := batch.started + batch.timeout, batch.id))
        if due < self._due:
            self._wake_at(due)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._due, self._timer = inf, None

    def _wake_at(self, due: float) -> None:
        self.stop()
        self._due, self._timer = due, self._loop.call_at(due, self._on_timer)

    def _on_timer(self) -> None:
        now = max(self._due, self._loop.time())  # A timer may fire a clock tick early.
        self.stop()
        batches, heap, expired = self._batches, self._heap, list[CallBatch]()
        while heap and (heap[0][0] <= now or heap[0][1] not in batches):
            if (batch := batches.get(heappop(heap)[1])) is not None:
                expired.append(batch)
        if heap and heap[0][0] < inf:
            self._wake_at(heap[0][0])
        if expired:
            self._expire(expired)
