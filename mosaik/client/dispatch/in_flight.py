"""The commands that a client has in flight: how many more may follow, and which would come too late.

Theory of operation
-------------------
A request carries no deadline, so a member works on every command that it gets, even if the caller has long
given up. The client therefore keeps its backlog to itself, where a command can still fail with `Offline`.

**The window** is a `Pace`, as on a member. It measures the commands of one frame together. A frame counts
only if all its commands have results, and none may have been applied before. A refusal or a cached result
comes at once, and would make slow commands look cheap. The window is refilled a quarter at a time, because
the results of a smaller frame arrive too close together to show what a command costs.
"""

from collections.abc import Sequence
from typing import Final

from mosaik._util.pace import Pace
from mosaik.client.dispatch.calls import CallBatch, Flight

#: Commands leave one in this many of a member's places for requests to queries.
_QUERY_SHARE: Final = 64
#: So many commands refill even a large window. A whole quarter might not fit beside its full frames.
_REFILL: Final = 256


class CommandsInFlight:
    """The ``count`` of the commands that one member has not answered. The dispatcher subtracts answers."""

    def __init__(self) -> None:
        self.count = 0
        self._pace = Pace()

    def room(self, places: int) -> int:
        """Return how many commands may be sent now, if the member takes ``places`` commands and queries."""
        self._pace.expire()
        limit = min(self._pace.limit, places - places // _QUERY_SHARE)
        room = limit - self.count
        return room if room >= min(limit // 4, _REFILL) else 0

    def add(self, batches: Sequence[CallBatch]) -> None:
        """Count the commands that are being sent in one frame, and start to measure them."""
        count = sum([len(each.sent) for each in batches])
        timing = self._pace.start(count, self.count)
        flight = None if timing is None else Flight(timing, count)
        self.count += count
        for batch in batches:
            batch.flight = None if batch.is_in_doubt else flight

    def measure(self, flight: Flight, results: int, index: int) -> None:
        """Note that so many commands of a frame have got their results, the last at the log ``index``."""
        flight.missing -= results
        flight.timing.advance(is_last=not flight.missing)
        if not flight.missing:
            self._pace.measure(flight.timing, index)

    def is_late(self, batch: CallBatch, now: float) -> bool:
        """Return True if a batch that is sent at the loop time ``now`` would probably time out in flight."""
        return self._pace.is_late(batch.started + batch.timeout - now, batch.timeout)

    def clear(self) -> None:
        """Forget the latency, because nothing is in flight or queued, or the member is gone."""
        self.count = 0
        self._pace.rest()
