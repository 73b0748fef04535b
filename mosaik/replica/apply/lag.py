"""How far this member's state is behind its own log.

Theory of operation
-------------------
A member acknowledges an entry when it has stored it, so replication does not notice a slow state machine.
The *apply lag* is the time for which the oldest unapplied entry has been committed and durable on this
member. It is a time, because the number of such entries is large whenever the throughput is high.

The driver's housekeeping notes how far the log could be applied, so a write pays nothing for the measurement.
The lag is the age of the oldest such sample that the applier has not reached. It is therefore never too high.
A quiescent group has no housekeeping, so a timer asks for it while the state is behind. That does not step
the core, and the group stays quiescent.

Work that only a leader does can cause the lag. Each successor would then fall behind too, and the leadership
would circle. So a member that has led while behind, has caught up as a follower, and soon falls behind again
as the leader, keeps the leadership for a while.
"""

import asyncio
from collections import deque
from math import inf
from typing import Final

from mosaik.replica.apply.applier import Applier
from mosaik.replica.port import CorePort
from mosaik.replica.state import LAG_SECONDS

#: The least time between two samples, in seconds and as a part of the lag. Because it grows with the lag, a
#: state that stands still for a year collects only about a thousand samples.
_MIN_SPACING: Final = 0.1
_RELATIVE_SPACING: Final = 1 / 64
#: Seconds after a lagging leader's term in which a new lag counts as caused by leading.
_RELAPSE_SECONDS: Final = 600.0


class ApplyLag:
    """Measures how far this member's state machine is behind its log, and whether it should stop leading."""

    def __init__(self, port: CorePort, applier: Applier) -> None:
        self._port = port
        self._applier = applier
        self._loop = asyncio.get_running_loop()
        #: Indices that could be applied, each with the loop time at which that was seen. The oldest is first.
        self._samples: deque[tuple[int, float]] = deque()
        self._has_caught_up = False
        self._leads_behind_since = inf
        #: When this member last lost the leadership while it was behind.
        self._relieved_at = -inf
        self._kept_up_as_follower = False
        self._timer: asyncio.TimerHandle | None = None

    def seconds(self) -> float:
        """Return for how many seconds the oldest unapplied entry has been committed and stored here."""
        samples = self._samples
        while samples and samples[0][0] <= self._applier.applied:
            samples.popleft()
        return self._loop.time() - samples[0][1] if samples else 0.0

    def is_behind(self) -> bool | None:
        """Return True if the state is being restored or is far behind the log, and None if that is unknown.

        A member that has just started does not know how much of its log is committed. Once it
        knows, it may have to replay all of the committed entries, so it counts as behind after a
        much shorter time.
        """
        limit = LAG_SECONDS if self._has_caught_up else self._port.settings.heartbeat_interval
        if self._applier.is_rebuilding or self.seconds() > limit:
            return True
        return False if self._has_caught_up else None

    def should_hand_over(self) -> bool:
        """Return True if this leader should transfer its leadership, because its state lags behind its log.

        The state must have been behind for a heartbeat interval, so that a short restore causes no transfer.
        A lag that is caused by the leader's own work does not count, because it would only move to the next
        leader.
        """
        due = self._leads_behind_since + self._port.settings.heartbeat_interval
        return (
            self._loop.time() >= due and bool(self.is_behind()) and not self._is_caused_by_leading()
        )

    def _is_caused_by_leading(self) -> bool:
        is_relapse = self._loop.time() < self._relieved_at + _RELAPSE_SECONDS
        return is_relapse and self._kept_up_as_follower and not self._applier.is_rebuilding

    def explain(self, timeout: float) -> str:
        """Return a text that blames a call's timeout on this member's lag, or "" if the lag is too small."""
        seconds = self.seconds()
        if seconds <= min(timeout / 2, LAG_SECONDS):
            return ""
        return f"this member's state is {seconds:.1f} s behind its log; use another member"

    def poll(self) -> None:
        """Record which index is ready to be applied now, so that `seconds` can tell how long it has waited.

        While the state is behind the log, also schedule another poll.
        """
        port, view, applied = self._port, self._port.view, self._applier.applied
        if view is None or port.fenced.value:  # Nothing is applied, and the status says why.
            self.reset()
            return
        now, samples = self._loop.time(), self._samples
        spacing = max(_MIN_SPACING, _RELATIVE_SPACING * self.seconds())
        index, sampled_at = samples[-1] if samples else (applied, -inf)
        if view.applicable_index > index and now >= sampled_at + spacing:
            samples.append((view.applicable_index, now))
        self._has_caught_up |= 0 < view.catch_up_index <= applied
        is_behind = self.is_behind()
        if not view.is_leader:
            self._kept_up_as_follower = is_behind is False
            if self._leads_behind_since < inf:
                self._relieved_at = now
        # Without a catch-up index, a leader does not know what a better placed voter must have applied.
        leads_behind = is_behind and view.is_leader and view.catch_up_index
        self._leads_behind_since = min(self._leads_behind_since, now) if leads_behind else inf
        if (samples or is_behind) and self._timer is None:
            self._timer = self._loop.call_later(port.settings.heartbeat_interval, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._port.wake()

    def reset(self) -> None:
        """Forget the measurement, because the log is closed or is applied again from its start."""
        if self._timer is not None:
            self._timer.cancel()
        self._samples.clear()
        self._timer, self._has_caught_up, self._leads_behind_since = None, False, inf
