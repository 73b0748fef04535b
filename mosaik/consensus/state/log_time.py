"""Log time: the timestamp of new entries, which state machines read as ``context.time_ms``.

Theory of operation
-------------------
Log time never goes back, so one entry stamped by a wrong wall clock cannot be undone. Every replica therefore
keeps a log clock that advances by monotonic time, and trusts the wall clock only so far:

* While the two agree, entries carry the leader's wall clock.
* If the wall clock is behind, log time keeps advancing. Within `SLEW_LIMIT_MS` it runs 1% slow until the wall
  clock has caught up. A larger lead would take months to remove, so then it runs at the true rate.
* If the wall clock is ahead by more than `TOLERANCE_MS`, the leader follows it only after a majority of the
  voters has been ahead for `STEP_AFTER` seconds. Voters report their wall clocks in their replies. A
  quiescent group wakes at the end of that time, and compares the clocks again.

The leader sends its log time with every message, so its successor continues from there whatever its own wall
clock says. A leader that has heard no log time since it started cannot measure how long the group was down.
It begins with the latest time that both it and a majority of the voters have reached, or with the last
entry's time if that is later.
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
    """One replica's log time. It reads no clock itself.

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

    @property
    def step_due(self) -> float:
        """The monotonic time from which `step_forward` will step, if the wall clocks are still ahead."""
        return self._ahead_since + STEP_AFTER

    def tick(self, now: float, wall_ms: int) -> None:
        elapsed_ms = (now - self._now) * 1000
        self._now, self._wall_ms = now, wall_ms
        if self._ms is None:
            return
        self._ms += elapsed_ms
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
        """Return exactly what `read` would return after this tick."""
        if now == self._now and wall_ms == self._wall_ms:
            return self.read(last_entry_ms)
        clock = copy(self)
        clock.tick(now, wall_ms)
        return clock.read(last_entry_ms)

    def estimate(self, now: float, last_entry_ms: int) -> int:
        """Return about what `read` would return after a tick at ``now``."""
        return self.read(last_entry_ms) + int((now - self._now) * 1000)

    def follow(self, leader_ms: int, *, first: bool) -> None:
        """Adopt the log time in a leader's message; 0 means that it sent none.

        After the leader's `first` message the clock only moves forward, because a message may be delayed.
        """
        self._ahead_since = inf
        if leader_ms and (first or self._ms is None or leader_ms > self._ms):
            self._ms = leader_ms

    def record_wall_clock(self, voter: Replica, wall_ms: int) -> None:
        """Record a voter's wall clock. A voter that reports none (0) counts as agreeing with this replica."""
        if voter not in self._reports:
            self._reports = self._recent_reports()
        self._reports[voter] = (wall_ms or self._wall_ms, self._now)

    def on_elected(self, me: Replica, voters: Collection[Replica], last_entry_ms: int) -> None:
        """Set the clock of a new leader whose last entry has the timestamp ``last_entry_ms``."""
        self._ahead_since = inf
        if self._ms is None:
            # The votes that bootstrap a group carry no clocks.
            self._ms = self._majority_ms(me, voters) or self._wall_ms
        self._ms = max(self._ms, last_entry_ms)

    def step_forward(self, me: Replica, voters: Collection[Replica]) -> str | None:
        """Step a leader's log time to the wall clock if a majority has been ahead for long enough.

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

    def check(self) -> str | None:
        """Return a message to log if the wall clock has jumped or drifted from log time since the last
        call.
        """
        if self._ms is None:
            return None
        offset = self._wall_ms - self._ms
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
        """Return the latest time that both this replica and a majority have reached; 0 if unknown."""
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
