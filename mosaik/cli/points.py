"""Formats the index and the time of the last entry that a backup holds for each group."""

from collections.abc import Mapping

from mosaik.encoding.digest import short
from mosaik.storage.backup.point import Moment, format_time


def point_lines(points: Mapping[bytes, Moment]) -> list[str]:
    """Return one line for each group, with the index and the time of its last entry in the backup."""
    return [f"group {short(group)}: up to {point}" for group, point in points.items()]


def points_as_json(points: Mapping[bytes, Moment]) -> list[dict[str, object]]:
    """Return one JSON object for each group, with the index and the time of its last entry in the backup."""
    return [
        {"group": group.hex(), "index": point.index, "time": format_time(point.time)}
        for group, point in points.items()
    ]
