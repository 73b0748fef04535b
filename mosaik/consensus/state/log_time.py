"""Log time: the never-decreasing timestamp that the leader gives entries (``context.time_ms`` in a machine).

Theory of operation
-------------------
Log time never goes back, so one entry stamped by a wrong wall clock cannot be undone. Every replica therefore
keeps a log clock that advances by monotonic time, and trusts the wall clock only so far:

* While the two agree, entries carry the leader's wall clock.
* If the wall clock is behind, log time keeps advancing. Within `SLEW_LIMIT_MS` it runs 1% slow until the wall
  clock has caught up. A larger lead would take months to remove, so then it runs at the true rate.
* If the wall clock is ahead by more than `TOLERANCE_MS`, the leader follows it only after a majority of the
  voters has been ahead for `STEP_AFTER` seconds. Voters report their wall clocks in their replies. An idle
  group that has stopped its timers wakes at the end of that time, and compares the clocks again.

The leader sends its log time with every message, so its successor continues from there whatever its own wall
clock says. A leader that has heard no log time since it started cannot measure how long the group was down.
It begins with the latest time that both it and a majority of the voters have reached, or with the last
entry's time if that is later.

A stall makes a correct wall clock seem ahead, in three ways. Leases and sessions expire by log time, so each
correction is limited twice: by the wall clock, and by time that a monotonic clock has measured. A wrong wall
clock alone thus moves nothing, and with correct ones log time never passes the true time.

* **A leader's first message is old when it is read.** The follower cannot tell that from a leader whose time
  is behind. It adopts the time, and keeps the difference as its *doubt*, if the silence before the message
  was that long. Later messages make up the difference or confirm it. If the follower is elected first, it
  adds the doubt, as far as a majority's wall clocks have come.
* **The votes are old when they are read.** Their clocks may have advanced by the time since the last step.
* **The timers' clock has missed the stall**, because it was read before, or the system was suspended. The
  lease clock, which also runs during a suspension, has counted that time, so it is added at the end of the
  step. If the timers' clock then catches up, it is not counted again.
"""

from collections.abc import Collection
from copy import copy
from math import inf
from typing import Final

from mosaik.consensus.state.quorum import committed_index
from mosaik.primitives.membership import Replica

#: A wall clock that differs from log time by more than this has jumped, or is wrong.
TOLERANCE_MS: Final = 1000
#: Seconds for which a majority's wall clocks must be ahead before log time steps forward to them.
STEP_AFTER: Final = 60.0
#: Log time that is ahead of the wall clock by up to this much is slowed down.
SLEW_LIMIT_MS: Final = 600_000
#: By which fraction it is slowed down, or sped up within the tolerance.
_SLEW: Final = 0.01
#: The two clocks are not read at the same instant; a lead this small is measurement error.
_NOISE_MS: Final = 20


class LogClock:
    """A replica's view of log time, the clock whose values the leader writes into entries.

    This class reads no clock itself.

    `now` is monotonic seconds. A voter's reported wall clock is used for `report_lifetime` seconds.
    """

    def __init__(self, now: float, report_lifetime: float) -> None:
        self._now = now
        self._wall_ms = 0
        #: Log time at ``_now``; None until this replica has led or heard a leader.
        self._ms: float | None = None
        self.report_lifetime = report_lifetime
        #: Each voter's wall clock, and the monotonic time at which it was reported.
        self._reports: dict[Replica, tuple[int, float]] = {}
        self._ahead_since = inf
        #: The wall clock minus log time at the last `check`, and whether that was reported as wrong.
        self._offset_ms = 0.0
        self._wrong = False
        self._started_at = now
        #: The time between the last two ticks.
        self._elapsed_ms = 0.0
        #: The log time in the last message of a leader, or at this replica's own election.
        self._heard_ms = 0
        #: By how much ``_ms`` may be behind because of a delayed message, and since when.
        self._doubt_ms = 0.0
        self._doubted_at = now
        #: The lease clock minus the timers' clock at the last `check`, in seconds.
        self._lease_lead = inf
        #: The most that was added to ``_ms`` since the last tick, and may be part of the next one too.
        self._advanced_ms: float = 0.0

    @property
    def step_due(self) -> float:
        """The monotonic time at which log time jumps to the voters' wall clocks, if they stay ahead."""
        return self._ahead_since + STEP_AFTER

    def tick(self, now: float, wall_ms: int) -> None:
        elapsed_ms = self._elapsed_ms = (now - self._now) * 1000
        self._now, self._wall_ms = now, wall_ms
        if self._ms is None:
            if elapsed_ms:
                self._advanced_ms = 0.0
            return
        self._ms += elapsed_ms
        if self._advanced_ms and elapsed_ms:
            self._ms -= max(0.0, min(self._advanced_ms, elapsed_ms, self._ms - wall_ms))
            self._advanced_ms = 0.0
        offset = wall_ms - self._ms
        if -SLEW_LIMIT_MS <= offset <= TOLERANCE_MS:
            max_slew = elapsed_ms * _SLEW
            if offset > max_slew:
                offset = max_slew
            elif offset < -max_slew:
                offset = -max_slew
            self._ms += offset

    def read(self, last_entry_ms: int) -> int:
        """Return the timestamp for an entry that follows one with ``last_entry_ms``."""
        if self._ms is None or -_NOISE_MS <= self._wall_ms - self._ms <= TOLERANCE_MS:
            return max(self._wall_ms, last_entry_ms)
        return max(int(self._ms), last_entry_ms)

    def peek(self, now: float, wall_ms: int, last_entry_ms: int) -> int:
        """Return the timestamp that a new entry would get at these clock readings, without changing state.

        The result is exactly what `read` would return after `tick` with the same readings.
        """
        if now == self._now and wall_ms == self._wall_ms:
            return self.read(last_entry_ms)
        # The leader of a `Machine` peeks for each batch. Undoing the tick costs much less than a copy.
        before = self._now, self._wall_ms, self._ms, self._elapsed_ms, self._advanced_ms
        self.tick(now, wall_ms)
        time_ms = self.read(last_entry_ms)
        self._now, self._wall_ms, self._ms, self._elapsed_ms, self._advanced_ms = before
        return time_ms

    def estimate(self, now: float, last_entry_ms: int) -> int:
        """Estimate the timestamp that a new entry would get at the monotonic time ``now``."""
        return self.read(last_entry_ms) + int((now - self._now) * 1000)

    def measure(self, now: float, wall_ms: int, lease_now: float, last_entry_ms: int) -> int:
        """Return the log time at these clock readings, including any time that the system was suspended.

        It changes no state. The result is what `read` would return after `tick` and `check`.
        """
        clock = copy(self)
        clock.tick(now, wall_ms)
        clock.check(lease_now)
        return clock.read(last_entry_ms)

    def has_missed_time(self, now: float, lease_now: float) -> bool:
        """Return True if ``now`` has missed a stall since the last `check`, such as a system suspension.

        ``lease_now`` is from a clock that keeps running during a suspension, so the two then drift apart.
        """
        return (lease_now - now - self._lease_lead) * 1000 > TOLERANCE_MS

    def follow(self, leader_ms: int, *, first: bool) -> None:
        """Adopt the log time in a leader's message; 0 means that it sent none.

        After the leader's `first` message the clock only moves forward, because a message may be delayed.
        """
        self._ahead_since = inf
        if not leader_ms:
            return
        gain = 0.0 if self._ms is None else leader_ms - self._ms
        if gain > TOLERANCE_MS:
            self._advanced_ms += gain
        if first or self._ms is None:
            self._doubt_ms, self._doubted_at = self._possible_delay(leader_ms), self._now
            self._ms = leader_ms
        elif self._doubt_ms:
            self._review_doubt(gain)
        if gain > 0:
            self._ms = leader_ms
        self._heard_ms = leader_ms

    def _possible_delay(self, leader_ms: int) -> float:
        """Return the milliseconds for which a leader's first message may have been delayed on its way here.

        That is how far the log time in the message is behind this replica's. Return 0 if the difference is
        small, or too large for a delay to explain it.
        """
        if self._ms is None:
            own_ms = float(self._wall_ms)
            earliest_ms = own_ms - (self._now - self._started_at) * 1000
        else:
            own_ms, earliest_ms = self._ms + self._doubt_ms, self._heard_ms
        is_delay = earliest_ms - TOLERANCE_MS <= leader_ms < own_ms - TOLERANCE_MS / 2
        return own_ms - leader_ms if is_delay else 0.0

    def _review_doubt(self, gain: float) -> None:
        """Lower the estimate of how far log time is behind because the leader's first message was delayed.

        ``gain`` is the milliseconds by which a later message has moved log time forward. The estimate drops
        to 0 once messages have arrived at an even pace for a while.
        """
        self._doubt_ms = max(0.0, self._doubt_ms - max(0.0, gain))
        if abs(gain) > TOLERANCE_MS / 2:
            self._doubted_at = self._now
        elif self._now >= self._doubted_at + self.report_lifetime:
            self._doubt_ms = 0.0

    def record_wall_clock(self, voter: Replica, wall_ms: int) -> None:
        """Record a voter's wall clock. A voter that reports none (0) counts as agreeing with this replica."""
        if voter not in self._reports:
            self._reports = self._recent_reports()
        self._reports[voter] = (wall_ms or self._wall_ms, self._now)

    def on_elected(self, me: Replica, voters: Collection[Replica], last_entry_ms: int) -> None:
        """Set the clock of a new leader whose last entry has the timestamp ``last_entry_ms``."""
        self._ahead_since = inf
        majority_ms: float = self._majority_ms(me, voters)
        if majority_ms and self._elapsed_ms > TOLERANCE_MS:
            majority_ms = min(self._wall_ms, majority_ms + self._elapsed_ms)
        if self._ms is None:
            # The votes that bootstrap a group carry no clocks.
            self._ms = majority_ms or self._wall_ms
        self._ms = max(self._ms, min(self._ms + self._doubt_ms, majority_ms), last_entry_ms)
        self._doubt_ms, self._heard_ms = 0.0, int(self._ms)

    def step_forward(self, me: Replica, voters: Collection[Replica]) -> str | None:
        """At the leader, jump log time to the wall clock, if most voters' clocks have long been ahead of it.

        Return a message to log if it stepped.
        """
        assert self._ms is not None
        majority_ms = self._majority_ms(me, voters)
        if not majority_ms:
            return None  # A majority has not reported recently, for example after quiescence.
        ahead = majority_ms - self._ms
        if ahead <= TOLERANCE_MS:
            self._ahead_since = inf
            return None
        self._ahead_since = min(self._ahead_since, self._now)
        if self._now < self.step_due:
            return None
        self._ms += ahead
        self._offset_ms, self._ahead_since = self._wall_ms - self._ms, inf
        return (
            f"log time steps forward by {_duration(ahead)}: the wall clocks of a majority of the voters "
            f"have been ahead of it for {STEP_AFTER:g} s"
        )

    def check(self, lease_now: float) -> str | None:
        """Compare log time with the wall clock, and return a message to log if they have jumped or drifted.

        Call it at the end of each `Consensus.step`. It also adds any time that only ``lease_now`` has
        counted, as during a system suspension. That is not done in `tick`, so that `peek` stays exact.
        """
        previous_lead, self._lease_lead = self._lease_lead, lease_now - self._now
        lag_ms = (self._lease_lead - previous_lead) * 1000
        if lag_ms > TOLERANCE_MS:
            self._advanced_ms += lag_ms  # An election or a message may have included it.
        if self._ms is None:
            return None
        offset = self._wall_ms - self._ms
        if offset > TOLERANCE_MS:
            missed_ms = min(offset, lag_ms)
            if missed_ms > _NOISE_MS and offset - missed_ms - self._doubt_ms <= TOLERANCE_MS:
                self._ms += missed_ms
                self._advanced_ms += missed_ms
            offset = max(0.0, self._wall_ms - self._ms - self._doubt_ms)
        previous, self._offset_ms = self._offset_ms, offset
        if not self._wrong and -TOLERANCE_MS <= offset <= TOLERANCE_MS:
            return None
        jumped = abs(offset - previous) > TOLERANCE_MS
        if abs(offset) <= TOLERANCE_MS:
            if jumped or abs(offset) < TOLERANCE_MS / 2:
                self._wrong = False
            return "this node's wall clock agrees with log time again" if jumped else None
        if self._wrong and not jumped:
            return None
        self._wrong = True
        direction = "ahead of" if offset > 0 else "behind"
        return (
            f"this node's wall clock is {_duration(offset)} {direction} log time. "
            "Log time keeps advancing by elapsed time; check the clocks of all nodes"
        )

    def _recent_reports(self) -> dict[Replica, tuple[int, float]]:
        since = self._now - self.report_lifetime
        return {voter: report for voter, report in self._reports.items() if report[1] >= since}

    def _majority_ms(self, me: Replica, voters: Collection[Replica]) -> int:
        """Return the latest wall-clock time that both this replica and a majority of voters have reached.

        Return 0 if too few voters have reported their clocks recently.
        """
        clocks = {
            voter: wall_ms + int((self._now - reported) * 1000)
            for voter, (wall_ms, reported) in self._recent_reports().items()
        }
        return min(self._wall_ms, committed_index(voters, {**clocks, me: self._wall_ms}))


def _duration(ms: float) -> str:
    seconds = abs(ms) / 1000
    if seconds >= 86400:
        return f"{seconds / 86400:.1f} days"
    return f"{seconds:.1f} s"
