"""The status of a group, as `Group.inspect`, the command line, the dashboard and the metrics show it.

A report is built from memory, so it is available while the store is closed or hung. It contains no
key, ticket or application data. For that reason it names the class of an error and never its text.

* `reports` defines the reports, and `build` fills them in. Only the reports are imported here, because an
  operator reads them without a replica.
* `problems/` says what is wrong and what to do, with one file for each feature.
* `limits` describes the limits that fill up over time.
* `roster` lists the groups of a node and sums their counters.
"""

from mosaik.replica.telemetry.activity import ActivityReport as ActivityReport
from mosaik.replica.telemetry.activity import Counters as Counters
from mosaik.replica.telemetry.activity import EventReport as EventReport
from mosaik.replica.telemetry.activity import Histogram as Histogram
from mosaik.replica.telemetry.expiry_reports import ExpiryReport as ExpiryReport
from mosaik.replica.telemetry.limits import LimitReport as LimitReport
from mosaik.replica.telemetry.resource_reports import ResourceReport as ResourceReport
from mosaik.services.status.reports import AttributeSize as AttributeSize
from mosaik.services.status.reports import GroupReport as GroupReport
from mosaik.services.status.reports import LogReport as LogReport
from mosaik.services.status.reports import MemberReport as MemberReport
from mosaik.services.status.reports import Problem as Problem
from mosaik.services.status.reports import SnapshotReport as SnapshotReport
from mosaik.services.status.reports import TransferReport as TransferReport
