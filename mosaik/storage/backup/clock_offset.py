"""The *clock offset*: how many milliseconds the timestamps of log entries (log time) are ahead of a clock.

It is negative if log time is behind. Log time never decreases, so it stays ahead once a wrong clock has moved
it. Restoring to a point in real time would then select the wrong entries. A member therefore writes its
offset into each backup file, including every file of a continuous backup.

An offset is used only to refuse a requested time, and never to correct it. It does not say since when it has
existed, or which of the two clocks is wrong.
"""

import time
from collections.abc import Iterable
from datetime import datetime
from typing import Final

from mosaik.errors import NotRetained
from mosaik.storage.backup.point import Moment, Point, format_point

#: An offset up to this counts as none. Delays and synchronized clocks stay far below it.
_TOLERANCE_MS: Final = 10_000
#: Log time that is behind steps forward after a minute, and a run is shipped within another.
_CATCH_UP_MS: Final = 120_000


def measure_offset(log_ms: int) -> int:
    """Return by how many milliseconds the current log time, ``log_ms``, is ahead of this host's clock.

    The result is 0 if ``log_ms`` is 0, or if the difference is negligible.
    """
    return largest_offset([log_ms - time.time_ns() // 1_000_000]) if log_ms else 0


def infer_offset(entry_ms: int, seen_ms: int) -> int:
    """Estimate the clock offset from an entry that existed already at the wall-clock time ``seen_ms``.

    If its timestamp ``entry_ms`` is later than that, log time was ahead by at least the difference.
    """
    return largest_offset([max(0, entry_ms - seen_ms)])


def largest_offset(offsets: Iterable[int | None]) -> int:
    """Return the offset that is furthest from 0, or 0 if all are unknown or within ten seconds."""
    largest = max(filter(None, offsets), key=abs, default=0)
    return largest if abs(largest) > _TOLERANCE_MS else 0


def has_passed(offset_ms: int, end: Moment, point: datetime) -> bool:
    """Return True if log time was behind at the entry ``end``, but has caught up before ``point``.

    Log time falls behind when a host is paused, for example, and steps forward soon afterwards.
    """
    caught_up = end._replace(time_ms=end.time_ms - offset_ms + _CATCH_UP_MS)
    return offset_ms < 0 and caught_up.is_before(point)


def format_offset(offset_ms: int) -> str:
    """Format a clock offset for a message, such as "30 s ahead of" or "30 s behind"."""
    return f"{abs(offset_ms) / 1000:,.0f} s {'ahead of' if offset_ms > 0 else 'behind'}"


def require_real_time(point: Point, offset_ms: int | None, first: Moment, last: Moment) -> None:
    """Raise `NotRetained` if a restore is to stop at a time, but the backup has a clock offset.

    The timestamps would then select the wrong entries. A ``point`` that is an index is always accepted.
    ``first`` and ``last`` are the ends of the backup's range, for the error.
    """
    if offset_ms and not isinstance(point, int):
        raise NotRetained(
            f"cannot tell which entries precede {format_point(point)}, because the backup's log time "
            f"was {format_offset(offset_ms)} a host's clock. Name an index instead: `mosaik log restore "
            "--until INDEX --dry-run` prints its log time, and for a Machine, `mosaik state history` "
            "lists the index of each change",
            first=first.index,
            last=last.index,
        )
