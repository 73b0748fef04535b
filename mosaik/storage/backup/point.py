"""A point in a log's history, named by an index or by a time.

The state at a point is the state after the last entry that the point includes. Log time never
decreases, so a point includes a prefix of the log.
"""

from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from mosaik.errors import ConfigError, NotRetained

#: A log index, or a time with a time zone.
type Point = int | datetime

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


class Moment(NamedTuple):
    """The index of a log entry, and its timestamp in Unix milliseconds."""

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    time_ms: int

    @property
    def time(self) -> datetime:
        return _EPOCH + self.time_ms * _MILLISECOND

    def is_after(self, point: Point) -> bool:
        """Return True if this entry comes after ``point``, which is an index or a time."""
        return self.index > point if isinstance(point, int) else self.time > point

    def is_before(self, point: Point) -> bool:
        """Return True if ``point`` is a later index, or in a later millisecond."""
        return self.index < point if isinstance(point, int) else self.time + _MILLISECOND <= point

    def __str__(self) -> str:
        return f"index {self.index} ({format_time(self.time)})" if self.index else "the beginning"


def format_time(time: datetime) -> str:
    """Return a time in a form that `parse_point` accepts."""
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_point(point: Point) -> str:
    """Format a log index or a time for an error message."""
    return f"index {point}" if isinstance(point, int) else format_time(point)


def parse_point(value: object) -> Point:
    """Convert a log index, a `datetime` with a time zone, or the text of either to a `Point`.

    Raise `ConfigError` for any other value.
    """
    point = value
    if isinstance(value, str):
        try:
            point = int(value) if value.isdecimal() else datetime.fromisoformat(value)
        except ValueError:
            point = None
    if isinstance(point, datetime):
        if point.utcoffset() is None:
            raise ConfigError(
                f"the time {value} has no time zone; write {point.isoformat()}Z for UTC, or add an "
                "offset such as +02:00"
            )
        return point
    if isinstance(point, bool) or not isinstance(point, int) or point < 0:
        raise ConfigError(
            f"{value!r:.80} is neither a log index nor a time; use a form such as 1042 or "
            "2026-03-01T14:30:00Z"
        )
    return point


def require_retained(point: Point, first: Moment, last: Moment, current_ms: int = 0) -> None:
    """Raise `NotRetained` unless ``point`` lies within the stored entries from ``first`` to ``last``.

    ``current_ms`` is a time at which ``last`` was known to be the newest entry, so a time up to then is
    accepted too. After that, the group may have had commands that were not stored.
    """
    if first.is_after(point):
        remedy = "use a backup that is older or was made with --history, or a continuous backup"
    elif last._replace(time_ms=max(last.time_ms, current_ms)).is_before(point):
        remedy = "name none for the newest state, or use a newer backup"
    else:
        return
    raise NotRetained(
        f"{format_point(point)} is outside the retained history, which reaches from {first} to {last}; "
        f"choose a point in that range, or {remedy}",
        first=first.index,
        last=last.index,
    )
