"""The status problem that the clock that timestamps log entries is far from this node's clock."""

from collections.abc import Iterator
from typing import Final

from mosaik.protocol.reports.group import Problem
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.status.problems.texts import describe
from mosaik.storage.backup.clock_offset import format_offset, measure_offset

TEXTS: Final = {
    "log_time_offset": (
        "warning",
        "Log time is {offset} this node's clock.",
        "Check the clocks of all members. Log time never goes back, so a lead of over ten minutes shrinks "
        "only while all members are stopped. Until then, restore to an index instead of a time.",
    ),
}

MEANINGS: Final = {
    "log_time_offset": "Log time is more than 10 seconds from this node's clock.",
}


def offset_problems(running: RunningGroup) -> Iterator[Problem]:
    """Yield a problem if the log's timestamps are more than a few seconds off this node's wall clock.

    A backup from this node could then not be restored to a given time.
    """
    if offset_ms := measure_offset(running.log_time()):
        yield describe(TEXTS, "log_time_offset", offset=format_offset(offset_ms))
