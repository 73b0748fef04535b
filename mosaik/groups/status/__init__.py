"""The status of a group, as `Group.inspect`, the command line, the dashboard and the metrics show it.

A report is built from memory, so it is available while the store is closed or hung. It contains no
key, ticket or application data. For that reason it names the class of an error and never its text.

* `reports` defines the reports, and `build` fills them in.
* `problems` says what is wrong and what to do, with `backup_problems` for the backup and
  `call_problems` for single methods.
* `limits` describes the limits that fill up over time.
* `roster` lists the groups of a node and sums their counters.
"""

from mosaik.groups.runtime.activity import ActivityReport as ActivityReport
from mosaik.groups.runtime.activity import Counters as Counters
from mosaik.groups.runtime.activity import EventReport as EventReport
from mosaik.groups.runtime.activity import Histogram as Histogram
from mosaik.groups.runtime.expiries import ExpiryReport as ExpiryReport
from mosaik.groups.runtime.limits import LimitReport as LimitReport
from mosaik.groups.runtime.resource_reports import ResourceReport as ResourceReport
from mosaik.groups.status.build import build_report as build_report
from mosaik.groups.status.build import inspect_group as inspect_group
from mosaik.groups.status.build import snapshot_report as snapshot_report
from mosaik.groups.status.reports import AttributeSize as AttributeSize
from mosaik.groups.status.reports import GroupReport as GroupReport
from mosaik.groups.status.reports import LogReport as LogReport
from mosaik.groups.status.reports import MemberReport as MemberReport
from mosaik.groups.status.reports import Problem as Problem
from mosaik.groups.status.reports import SnapshotReport as SnapshotReport
from mosaik.groups.status.reports import TransferReport as TransferReport
