"""The progress of background work on all rows of a `Machine`'s attribute, such as building an index."""

from typing import Final

import msgspec

_SUBJECTS: Final = {
    "index": "the build of the index {}",
    "deletion": "the deletion of retired values in {}",
    "backfill": "the backfill {}",
    "check": "the check of the rows",
}


class SweepReport(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of background work on all rows of an attribute, such as building an index.

    The leader does this work in short slices between commands.

    Attributes:
        kind: ``"index"``, ``"backfill"``, ``"deletion"`` of retired values, or ``"check"`` of the rows
            against a new schema. Only the leader reports a check. Later releases may add kinds.
        name: The name of the index or backfill. For a deletion, the name of the attribute.
        done: The rows that it has visited.
        total: The rows that it expects to visit. Commands may add and remove some meanwhile.
        fault: Why the work has stopped, or an empty string while it runs. The text has the key of
            the row at fault, which the monitoring endpoint withholds.
    """

    kind: str
    name: str
    done: int
    total: int
    fault: str = ""


def describe_sweep(sweep: SweepReport) -> str:
    """Return the name of a piece of background work for messages, such as "the build of the index by_day"."""
    return _SUBJECTS.get(sweep.kind, "the work on {}").format(sweep.name)


def describe_stop(sweep: SweepReport) -> str:
    """Return a message which says that this background work has stopped, and why."""
    return f"{describe_sweep(sweep)} is stopped: {sweep.fault}"
