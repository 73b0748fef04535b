"""`Gaps`: the indices that a backup should be able to restore, but cannot. No I/O."""

from typing import Final

from mosaik.services.backup.shipping.listing import Listing
from mosaik.services.backup.shipping.schedule import LogFacts, Schedule

#: For how long a gap is a problem. Nothing can close it, so the status should not stay degraded.
_REPORTED_MS: Final = 86_400_000


class Gaps:
    """Finds the missing ranges of log entries in one cluster's backup, from successive lists of its objects.

    One listing shows the gaps between its objects. Only a comparison with earlier listings shows that the
    oldest objects have vanished before their time, as when a bucket is emptied or a mount is lost.
    """

    def __init__(self) -> None:
        #: The oldest index that should be restorable, once a listing has had a base.
        self._oldest: int | None = None
        #: By each gap's first index: the log time at which it was noticed, and its last index.
        self._gaps: dict[int, tuple[int, int]] = {}

    def update(self, listing: Listing, schedule: Schedule, log: LogFacts) -> None:
        # A gap ends with a base, which can be restored, or else with the newest run.
        found = {
            before.index + 1: end.index - (end.index <= listing.recovery_index)
            for before, end in listing.own.gaps
        }
        if listing.own.ranges:
            start = listing.own.ranges[0].first
            # The leader's estimate of the log time may be a little ahead.
            cutoff_ms = log.now_ms - 1000 * (schedule.retention - schedule.interval)
            oldest = self._oldest
            if oldest is None or oldest < log.erase_index or start.time_ms <= cutoff_ms:
                oldest = start.index
            self._oldest = min(oldest, start.index)
            if self._oldest < start.index:
                found[max(self._oldest, 1)] = start.index - 1
        self._gaps = {
            first: (self._gaps.get(first, (log.now_ms, 0))[0], last)
            for first, last in found.items()
            if first <= last
        }

    def latest(self, now_ms: int) -> tuple[int, int] | None:
        """Return the first and last index of the gap that was noticed last, if that was within a day."""
        noticed = [(at_ms, first, last) for first, (at_ms, last) in self._gaps.items()]
        at_ms, first, last = max(noticed, default=(0, 0, 0))
        return (first, last) if noticed and now_ms - at_ms < _REPORTED_MS else None
