"""How many of this node's commands may be in flight: as many as the group gets through in `HORIZON`.

Whatever is in flight delays every later command and every strong query. So it is bounded in time. Each
finished batch gives two upper bounds of the time that a command costs, and the lower one counts:

* the time from sending the batch until it was applied, divided by the commands that were then in flight;
* the batch's *spread*, divided by its own commands. That is the time between the first and the last reply of
  the leader, plus that between its first and its last applied command.

A slow link, a slow disk or another member's flood lengthens only the first. So they do not close the window,
and each member can claim the same time without any message.
"""

import time
from math import inf
from typing import Final

#: The seconds of work that may be in flight, besides the shortest latency that a batch has had.
HORIZON: Final = 0.2
#: The most commands in flight. The leader may receive and decode all of them in one turn of its event loop.
MAX_INFLIGHT_COMMANDS: Final = 4 * 1024
#: The limit while the cost is unknown, and the seconds for which a measurement counts.
_INITIAL: Final = 128
_VALID_FOR: Final = 2.0
#: Shorter times cannot be measured: a `Machine` replies once per slice. It limits the growth in one round trip.
_RESOLUTION: Final = 0.02


class Timing:
    """The times of a batch of ``count`` commands, with which ``in_flight`` commands were unapplied."""

    __slots__ = ("_advanced_at", "count", "in_flight", "sent_at", "spread")

    def __init__(self, count: int, in_flight: int) -> None:
        self.count, self.in_flight = count, in_flight
        self.sent_at, self.spread, self._advanced_at = time.monotonic(), 0.0, inf

    def advance(self, *, is_last: bool) -> None:
        """Note that a part of the batch was accepted, or applied."""
        now = time.monotonic()
        self.spread += max(now - self._advanced_at, 0.0)
        self._advanced_at = inf if is_last else now


class Pace:
    """The ``limit`` on the commands in flight, and the ``latency`` of the latest batch in seconds."""

    def __init__(self) -> None:
        self.limit, self.latency = _INITIAL, 0.0
        self._shortest = self._valid_until = inf

    def expire(self) -> None:
        """Forget the limit if no recent batch has confirmed it."""
        if time.monotonic() > self._valid_until:
            self.limit, self._valid_until = _INITIAL, inf

    def measure(self, batch: Timing) -> None:
        now = time.monotonic()
        self.latency = now - batch.sent_at
        self._shortest = min(self._shortest, self.latency)
        cost = min(
            max(self.latency, _RESOLUTION) / batch.in_flight,
            (batch.spread + _RESOLUTION) / batch.count,
        )
        fitting = min(int((HORIZON + self._shortest) / cost) + 1, MAX_INFLIGHT_COMMANDS)
        # A small part of the window says little about the rest, and a window with room was not too large.
        if fitting > self.limit or fitting < batch.in_flight <= 16 * batch.count:
            self.limit = fitting
        if 2 * fitting >= self.limit:
            self._valid_until = now + _VALID_FOR + self.latency
