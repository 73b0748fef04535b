"""The progress of the work that a `Machine` does on all rows of an attribute."""

from typing import Final

import msgspec

_SUBJECTS: Final = {
    "index": "the build of the index {}",
    "deletion": "the deletion of retired values in {}",
    "backfill": "the backfill {}",
    "check": "the check of the rows",
}


class SweepReport(msgspec.Struct, frozen=True, kw_only=True):
    """Work on all rows of an attribute, which the leader does in slices between commands.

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
    """Return a text such as "the backfill anonymize"."""
    return _SUBJECTS.get(sweep.kind, "the work on {}").format(sweep.name)


def describe_stop(sweep: SweepReport) -> str:
    """Say that a sweep is stopped, and why."""
    return f"{describe_sweep(sweep)} is stopped: {sweep.fault}"
