"""The *clock offset*: by how many milliseconds log time is ahead of a wall clock, or behind if negative.

Log time never decreases, so it stays ahead once a wrong clock has moved it. A point in real time then
selects the wrong entries. A member therefore writes its offset into each backup file, base and run.

An offset only refuses a time, and never corrects it. It does not say since when it has existed, or which
of the two clocks is wrong.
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
    """Return the offset of the current log time from this host's clock. It is 0 without a log time."""
    return largest_offset([log_ms - time.time_ns() // 1_000_000]) if log_ms else 0


def infer_offset(entry_ms: int, seen_ms: int) -> int:
    """Return the least offset that explains an entry's log time, if it existed at the time ``seen_ms``."""
    return largest_offset([max(0, entry_ms - seen_ms)])


def largest_offset(offsets: Iterable[int | None]) -> int:
    """Return the offset that is furthest from 0, or 0 if all are tolerable or unknown."""
    largest = max(filter(None, offsets), key=abs, default=0)
    return largest if abs(largest) > _TOLERANCE_MS else 0


def has_passed(offset_ms: int, end: Moment, point: datetime) -> bool:
    """Return True if log time was behind at ``end``, as after a paused host, but not as late as ``point``."""
    caught_up = end._replace(time_ms=end.time_ms - offset_ms + _CATCH_UP_MS)
    return offset_ms < 0 and caught_up.is_before(point)


def format_offset(offset_ms: int) -> str:
    """Return the words between "log time is" and the name of a clock."""
    return f"{abs(offset_ms) / 1000:,.0f} s {'ahead of' if offset_ms > 0 else 'behind'}"


def require_real_time(point: Point, offset_ms: int | None, first: Moment, last: Moment) -> None:
    """Raise `NotRetained` for a time, if the history from ``first`` to ``last`` shows an offset."""
    if offset_ms and not isinstance(point, int):
        raise NotRetained(
            f"cannot tell which entries precede {format_point(point)}, because the backup's log time "
            f"was {format_offset(offset_ms)} a host's clock. Name an index instead: `mosaik log restore "
            "--until INDEX --dry-run` prints its log time, and for a Machine, `mosaik state history` "
            "lists the index of each change",
            first=first.index,
            last=last.index,
        )
