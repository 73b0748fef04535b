"""How the commands print the point that each group of a backup reaches."""

from collections.abc import Mapping

from mosaik.encoding.digest import short
from mosaik.storage.backup.point import Moment, format_time


def point_lines(points: Mapping[bytes, Moment]) -> list[str]:
    """Return one line for each group id."""
    return [f"group {short(group)}: up to {point}" for group, point in points.items()]


def points_as_json(points: Mapping[bytes, Moment]) -> list[dict[str, object]]:
    """Return one JSON object for each group id."""
    return [
        {"group": group.hex(), "index": point.index, "time": format_time(point.time)}
        for group, point in points.items()
    ]
