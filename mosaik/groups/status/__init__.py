"""The status of a group, as `Group.inspect`, the command line, the dashboard and the metrics show it.

A report is built from memory, so it is available while the store is closed or hung. It contains no
key, ticket or application data. For that reason it names the class of an error and never its text.

* `reports` defines the reports, and `build` fills them in.
* `problems` says what is wrong and what to do.
* `roster` lists the groups of a node and sums their counters.
"""

from mosaik.groups.runtime.activity import ActivityReport, Counters, EventReport, Histogram
from mosaik.groups.status.build import build_report, inspect_group, snapshot_report
from mosaik.groups.status.reports import (
    GroupReport,
    LogReport,
    MemberReport,
    Problem,
    SnapshotReport,
    TransferReport,
)

__all__ = [
    "ActivityReport",
    "Counters",
    "EventReport",
    "GroupReport",
    "Histogram",
    "LogReport",
    "MemberReport",
    "Problem",
    "SnapshotReport",
    "TransferReport",
    "build_report",
    "inspect_group",
    "snapshot_report",
]
