"""How many commands a sender may have in flight: as many as the group gets through in `HORIZON` seconds.

Theory of operation
-------------------
Whatever is in flight delays every later command and every strong query, so it is bounded in time. The sender
learns what a command costs from each batch that has finished, without any message.

A batch's *spread* is the time between the first and the last reply of the leader, plus the time between its
first and its last result. The group works on the batch during that time. A distant member, a slow disk and
another sender's flood delay the batch as a whole, and so do not lengthen its spread.

**The window grows** to what an upper bound of the cost allows. There are two such bounds: the batch's spread
divided by its own commands, and its latency divided by all commands that were in flight. The first one lets
each of several flooding senders claim the same time.

**The window shrinks** only on evidence that commands are slow: a long spread, or a long time per log entry
since the previous batch. Two batches in a row must show that, because a pause of the disk or of the process
lengthens the times of only one batch. After slow commands, quick ones may only double the window for a while,
because callers often alternate between the two.

**A long round trip** needs more than `HORIZON` in flight, or else the group would be idle for most of it. The
shortest latency so far counts as the round trip, since the others include waiting. If the group stays idle
although the window is full, the round trip itself has become longer, and is taken anew.

**A command is late** if too little of its timeout is left for an answer. If late commands were sent, an
overloaded sender would send only commands that time out in flight. The expected latency is the lower one of
two consecutive round trips. So an election or a single slow sync, which delays only what is in flight at the
time, makes no command late.
"""

import time
from math import inf
from typing import Final

#: The seconds of work that may be in flight.
HORIZON: Final = 0.2
#: The most commands in flight. The leader may receive and decode all of them in one turn of its event loop.
MAX_INFLIGHT_COMMANDS: Final = 4 * 1024
#: The fewest. A batch of one command has no spread.
MIN_INFLIGHT_COMMANDS: Final = 2
#: The limit while the cost is unknown, and the seconds for which a measurement allows a higher one.
_INITIAL: Final = 128
_VALID_FOR: Final = 2.0
#: Shorter times cannot be measured, because the leader of a `Machine` replies once per slice of this length.
_RESOLUTION: Final = 0.02
#: The round trips of work that may be in flight, if that is more than `HORIZON`.
_ROUND_TRIPS: Final = 1.5
#: The group counts as idle if it has worked for less than this fraction of a batch's latency.
_IDLE_BELOW: Final = 0.6


class Timing:
    """The times of a batch of ``count`` commands, with which ``in_flight`` commands were unfinished."""

    __slots__ = ("_advanced_at", "count", "earlier_latency", "in_flight", "sent_at", "spread")

    def __init__(self, count: int, in_flight: int, earlier_latency: float) -> None:
        self.count, self.in_flight, self.earlier_latency = count, in_flight, earlier_latency
        self.sent_at, self.spread, self._advanced_at = time.monotonic(), 0.0, inf

    def advance(self, *, is_last: bool) -> None:
        """Note that a part of the batch was accepted, or that a part has its results."""
        now = time.monotonic()
        if now > self._advanced_at:
            self.spread += now - self._advanced_at
        self._advanced_at = inf if is_last else now


class Pace:
    """The window of a sender.

    Attributes:
        limit: The most commands that it may have in flight.
        latency: The seconds that the latest batch took.
        expected: The seconds that the next one is expected to take, or 0.
    """

    def __init__(self) -> None:
        self.limit, self.latency, self.expected = _INITIAL, 0.0, 0.0
        self._valid_until = inf
        #: The seconds of a batch that waits for no other, and since when the group is idle at a full window.
        self._round_trip = self._idle_since = inf
        #: The most that the window may grow to after slow commands, and until when.
        self._ceiling, self._ceiling_until = inf, -inf
        #: When the previous batch finished, its last log index, and the largest window that it allowed.
        self._finished_at, self._finished_index, self._allowed = -inf, 0, 0.0

    def expire(self) -> None:
        """Lower a high limit that no recent batch has confirmed. The next commands may be slower."""
        if self.limit > _INITIAL and time.monotonic() > self._valid_until:
            self.limit = _INITIAL

    def start(self, count: int, ahead: int) -> Timing | None:
        """Begin to time a batch of ``count`` commands, which is sent behind ``ahead`` unfinished ones.

        Return None for most lone commands. They show little, and measuring each would slow them down.
        """
        if count == 1 and not ahead and time.monotonic() < self._finished_at + HORIZON:
            return None
        return Timing(count, ahead + count, self.latency)

    def rest(self) -> None:
        """Note that the sender has no command left. What delayed its last batch need not delay the next."""
        self.latency = self.expected = 0.0

    def is_late(self, left: float, timeout: float, at_least: float = 0.0) -> bool:
        """Return True if a command should not be sent with only ``left`` seconds of its ``timeout``.

        Latencies vary, so twice the expected one must be left, as far as that is within half the timeout.
        The sender may know that the command will take ``at_least`` so many seconds.
        """
        expected = max(self.expected, at_least)
        return left < max(expected, min(2 * expected, timeout / 2))

    def measure(self, batch: Timing, index: int) -> None:
        """Adapt the limit to a batch that has just finished with the log entry at ``index``."""
        now, count = time.monotonic(), batch.count
        self.latency = now - batch.sent_at
        self.expected = min(self.latency, batch.earlier_latency)
        entries = max(index - self._finished_index, count)
        self._measure_round_trip(batch, entries, now)
        horizon = max(HORIZON, _ROUND_TRIPS * self._round_trip)
        safe = horizon * max(
            batch.in_flight / max(self.latency, _RESOLUTION),
            (count - 1) / (batch.spread + _RESOLUTION),
        )
        per_entry = min(now - self._finished_at, self.latency) / entries
        allowed = max(safe, horizon / max(batch.spread / count, per_entry, 1e-9))
        if now - self._finished_at < _RESOLUTION and batch.spread < _RESOLUTION:
            allowed = inf  # Between small batches, such times are only the jitter of the network.
        most = max(allowed, self._allowed)
        if batch.spread >= _RESOLUTION and most < MAX_INFLIGHT_COMMANDS:
            self._ceiling, self._ceiling_until = 2 * most, now + _VALID_FOR
        grown = min(
            safe, MAX_INFLIGHT_COMMANDS, self._ceiling if now < self._ceiling_until else inf
        )
        if grown > self.limit:
            self.limit = int(grown)
        elif most < min(batch.in_flight, self.limit):
            self.limit = max(int(most), MIN_INFLIGHT_COMMANDS)
        self._finished_at, self._finished_index, self._allowed = now, index, allowed
        if 2 * safe >= self.limit:
            self._valid_until = now + _VALID_FOR + self.latency

    def _measure_round_trip(self, batch: Timing, entries: int, now: float) -> None:
        """Update the round trip. The log has grown by ``entries`` since the previous batch."""
        count, waited = batch.count, self.latency - batch.spread
        self._round_trip = min(self._round_trip, waited)
        # The group has also worked for other senders, in the proportion of their entries.
        worked = batch.spread / max(count - 1, 1) * batch.in_flight * entries / count
        is_full = count > 1 and 4 * batch.in_flight >= 3 * self.limit
        if not is_full or worked >= _IDLE_BELOW * self.latency:
            self._idle_since = inf
        elif batch.sent_at >= self._idle_since:  # A single pause cannot have delayed both batches.
            self._round_trip, self._idle_since = waited, inf
        else:
            self._idle_since = min(self._idle_since, now)
