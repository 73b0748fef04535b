"""The Prometheus metrics of a node. This module needs the ``metrics`` extra.

The metrics are a rendering of `NodeStatus`, computed when they are collected. A scrape sends nothing
to other members. `make docs` writes the help texts into docs/reference/metrics.md.

A node may run a thousand groups, so the number of series is bounded. Most counters and histograms are
sums over all groups. Series with a ``group`` label are exported for a limited number of groups.
``mosaik_problems`` covers all groups, so an alert on it misses none.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from math import inf
from typing import Final

from mosaik.encoding.digest import short
from mosaik.errors import ConfigError
from mosaik.monitoring.monitor import Monitor, NodeStatus
from mosaik.protocol.reports.activity import TASK_BOUNDS, Histogram, Latencies
from mosaik.protocol.reports.backup import BackupReport
from mosaik.protocol.reports.group import GroupReport, MemberReport
from mosaik.services.status.limits import NODE_LIMITS
from mosaik.services.status.problems.catalog import CATALOG
from mosaik.state_machine.protocol.call_health import MAX_REPORTS
from mosaik.streams import StreamStats

try:
    from prometheus_client.core import (
        CounterMetricFamily,
        GaugeMetricFamily,
        HistogramMetricFamily,
        Metric,
    )
    from prometheus_client.registry import Collector
except ImportError as error:
    raise ConfigError(
        "metrics need prometheus_client; install it with: pip install 'mosaik-raft[metrics]'"
    ) from error

__all__ = ["MetricsCollector"]

#: Seconds for which a collection waits for the node's event loop.
_TIMEOUT: Final = 2.0
#: The most members of one group that get series of their own. Voters come first.
_MAX_MEMBERS: Final = 32
#: The most combinations of stream and role that get series.
_MAX_STREAMS: Final = 256
#: The most volumes and LMDB maps that get series.
_MAX_VOLUMES: Final = 100
_ROLES: Final = ("follower", "pre-candidate", "candidate", "leader")

#: The value of a metric for each combination of its labels.
type _Samples = Iterable[tuple[Sequence[str], float]]

#: The gauges with only a ``group`` label: their help and their value. None omits the series.
_GROUP_GAUGES: Final[Mapping[str, tuple[str, Callable[[GroupReport], float | None]]]] = {
    "has_leader": ("1 if this node knows a leader.", lambda group: group.leader is not None),
    "has_quorum": (
        "1 if a leader is known and is connected to a majority of the voters.",
        lambda group: group.has_quorum,
    ),
    "online": ("1 if this node has a leader and has caught up.", lambda group: group.online),
    "term": ("The current Raft term.", lambda group: group.term),
    "last_index": ("The index of the last entry in the log.", lambda group: group.last_index),
    "commit_index": (
        "The highest index known to be committed. Its rate is the throughput in log entries.",
        lambda group: group.commit_index,
    ),
    "applied_index": ("The index of the last applied entry.", lambda group: group.applied),
    "apply_lag_seconds": (
        "How long the oldest entry that is committed and stored here has waited to be applied.",
        lambda group: group.apply_lag_seconds,
    ),
    "machine_version": ("The machine's active version.", lambda group: group.machine_version),
    "log_entries": (
        "Entries in the log that are not pruned. Absent while the store is closed.",
        lambda group: group.log.last_index - group.log.pruned_index if group.log else None,
    ),
    "log_bytes": (
        "The size of the log's whole store, which other groups may share. Absent if it is not known.",
        lambda group: group.log.size if group.log else None,
    ),
    "log_since_snapshot_bytes": (
        "The size of the entries that were applied after the newest snapshot. The store also holds those "
        "since the oldest snapshot that is kept.",
        lambda group: group.bytes_since_snapshot,
    ),
    "snapshot_index": (
        "The index of the last entry that the newest snapshot covers, or 0.",
        lambda group: group.snapshot.index if group.snapshot else 0,
    ),
    "snapshot_size_bytes": (
        "The stored size of the newest snapshot, or 0.",
        lambda group: group.snapshot.size if group.snapshot else 0,
    ),
    "proposals_pending": (
        "Commands submitted through this node that have no outcome yet.",
        lambda group: group.pending,
    ),
    "bonds": ("Connections to other members.", lambda group: len(group.bonds)),
    "clients": ("Clients connected to this node.", lambda group: group.clients),
    "watchers": ("Watch requests waiting on this node.", lambda group: group.watchers),
    "leases": ("Leases in a KeyValue store.", lambda group: group.leases),
    "state_bytes": ("The size of a KeyValue store.", lambda group: group.state_bytes),
    "quota_bytes": (
        "The size at which a KeyValue store refuses to grow, or 0.",
        lambda group: group.quota_bytes,
    ),
    "row_memory_bytes": (
        "An estimate of the memory of a Machine's rows, including their decoded values.",
        lambda group: group.row_memory_bytes,
    ),
    "page_file_bytes": (
        "The size of the file that keeps idempotency keys and rows on disk, or 0.",
        lambda group: group.page_file_bytes or 0,
    ),
    "idempotency_keys": ("Idempotency keys remembered.", lambda group: group.idempotency_keys),
    "max_idempotency_keys": (
        "The most idempotency keys that the group can remember.",
        lambda group: group.settings.get("max_idempotency_keys"),
    ),
    "idempotency_result_bytes": (
        "The compressed size of the results that this node keeps for idempotency keys.",
        lambda group: group.idempotency_result_bytes,
    ),
    "idempotency_result_budget_bytes": (
        "The size from which this node drops the oldest results of idempotency keys.",
        lambda group: group.idempotency_result_budget_bytes,
    ),
    "tasks_held": (
        "1 while no task may start because the cluster was restored or recovered.",
        lambda group: group.tasks.held if group.tasks else None,
    ),
    "tasks_overdue_seconds": (
        "The longest time that a due task has waited for a free slot, or directly behind the running task of "
        "its queue.",
        lambda group: group.tasks.overdue_seconds if group.tasks else None,
    ),
    "tasks_bytes": (
        "The size of the pending and failed tasks, which counts towards their limit.",
        lambda group: group.tasks.size if group.tasks else None,
    ),
}

#: The gauges of a continuous backup: their help and their value.
_BACKUP_GAUGES: Final[Mapping[str, tuple[str, Callable[[BackupReport], float]]]] = {
    "lag_seconds": (
        "The age of the oldest applied entry that the backup lacks, or 0. A follower lists the backup once a "
        "minute, so its value can be a minute too high.",
        lambda it: it.lag,
    ),
    "recovery_index": ("The newest restorable index, or 0.", lambda it: it.recovery_index or 0),
    "recovery_timestamp_seconds": (
        "The log time of the newest restorable state, in seconds since 1970, or 0.",
        lambda it: it.recovery_time or 0,
    ),
    "oldest_timestamp_seconds": (
        "The log time from which every later point is restorable. It is 0 if the backup reaches back to the "
        "beginning of the log, or if nothing is restorable.",
        lambda it: it.ranges[-1].first_time if it.ranges else 0,
    ),
}

#: The gauges of memory and disks: their help, the kinds of resource that they show, and the field.
_RESOURCE_GAUGES: Final = {
    "memory_limit_bytes": (
        "The machine's memory, the limit of the node's control group or of an ancestor, or ulimit -v, "
        "whichever is closest to being reached.",
        {"memory"},
        "size",
    ),
    "memory_available_bytes": (
        "Memory that all processes under the limit have left. The page cache counts, and swap does not.",
        {"memory"},
        "available",
    ),
    "memory_snapshot_bytes": (
        "Memory that snapshots may need: a copy of each group's state, and the snapshot itself if snapshots "
        "are kept in memory.",
        {"memory"},
        "snapshot_room",
    ),
    "disk_size_bytes": (
        "The size of a volume, less what is reserved for root, or an LMDB store's max_map_size.",
        {"disk", "map"},
        "size",
    ),
    "disk_available_bytes": ("The free space of a volume or map.", {"disk", "map"}, "available"),
    "disk_snapshot_bytes": (
        "Space that snapshots may need: the size of the last snapshots and of the log entries since.",
        {"disk", "map"},
        "snapshot_room",
    ),
    "disk_inodes": ("The number of files that a volume can hold, if limited.", {"inodes"}, "size"),
    "disk_inodes_available": ("The free inodes of a volume.", {"inodes"}, "available"),
}

#: The counters without labels, by the name of their field in the node's activity.
_COUNTERS: Final = {
    "entries_applied": "Log entries applied, including those that are replayed at a start.",
    "commands_failed": "Commands of a Machine that failed with CommandFailed while this node led.",
    "queries_witnessed": (
        "Strong queries of worker processes that this node, as the leader, served as witness reads, without "
        "a round of messages to the other voters."
    ),
    "elections": "Terms in which this node was a candidate. Pre-votes do not count.",
    "leader_changes": "Times that this node learned of a leader.",
    "store_failures": "Failures after which a store was reopened.",
    "snapshots_taken": "Snapshots taken.",
    "snapshots_restored": "Snapshots restored.",
    "snapshot_failures": "Failed attempts to take or download a snapshot.",
}

_HISTOGRAMS: Final[Mapping[str, tuple[str, Callable[[NodeStatus], Histogram]]]] = {
    "queue_duration": (
        "Time that a batch of commands waits on this node until it is sent to the leader.",
        lambda node: node.activity.queue_latency,
    ),
    "commit_duration": (
        "Time from appending a batch of entries to committing it. Only a leader measures it.",
        lambda node: node.activity.commit_latency,
    ),
    "sync_duration": (
        "Time from submitting a write to the store until it is durable.",
        lambda node: node.activity.sync_latency,
    ),
    "apply_duration": (
        "Time from a batch of entries being committed and durable here until it is applied.",
        lambda node: node.activity.apply_latency,
    ),
    "event_loop_delay": (
        "How late the event loop runs a timer that is due ten times per second.",
        lambda node: node.loop_delay,
    ),
}

#: The metrics of streams: their help and their value. Those that end in ``_total`` are counters.
_STREAM_METRICS: Final[Mapping[str, tuple[str, Callable[[StreamStats], float]]]] = {
    "items_total": ("Items that the application sent or took.", lambda it: it.items),
    "bytes_total": ("Encoded bytes that the application sent or took.", lambda it: it.size),
    "missed_items_total": ("Items lost in gaps, over all channels.", lambda it: it.missed),
    "channel_errors_total": (
        "Channels that were refused or failed. The node's log has the reasons.",
        lambda it: it.errors,
    ),
    "buffered_bytes": (
        "Bytes in the stream's buffer. A full buffer at a producer is normal, because it keeps items for "
        "consumers that reconnect.",
        lambda it: it.buffered,
    ),
    "channels": (
        "Connections between one producer and one consumer. /status lists them.",
        lambda it: sum(each.is_connected for each in it.channels),
    ),
}


class MetricsCollector(Collector):
    """A node's metrics, for a ``prometheus_client`` registry. Any thread may collect them.

    Register it with ``REGISTRY.register(MetricsCollector(network.monitor()))``.

    Args:
        monitor: The node's monitor.
        max_groups: The most groups that get series with a ``group`` label, in the order of joining.

    Raises:
        ConfigError: ``max_groups`` is negative.
    """

    def __init__(self, monitor: Monitor, *, max_groups: int = 100) -> None:
        if max_groups < 0:
            raise ConfigError(f"max_groups is {max_groups}; it must be 0 or more")
        self._monitor = monitor
        self._max_groups = max_groups

    def describe(self) -> list[Metric]:
        """Return the metric families, so that registering does not wait for the node."""
        empty = NodeStatus(peer="", network="", version="", addresses=(), time=0, started_at=0)
        return self._render(empty)

    def collect(self) -> list[Metric]:
        """Return the current metrics, or the previous ones if the node stalls for two seconds."""
        return self._render(self._monitor.status(_TIMEOUT, ask_members=False))

    def _render(self, status: NodeStatus) -> list[Metric]:
        labelled = [(_short(each.group), each) for each in status.groups[: self._max_groups]]
        return [
            *_node_gauges(status, omitted=len(status.groups) - len(labelled)),
            *_resource_gauges(status),
            *_counters(status),
            *_histograms(status),
            *_group_gauges(labelled),
            *_limit_gauges(labelled),
            _commands(labelled),
            *_calls(labelled),
            *_task_functions(labelled),
            *_backup_gauges(labelled),
            *_member_gauges(labelled),
            *_streams(status.streams),
        ]


def _node_gauges(status: NodeStatus, omitted: int) -> Iterator[Metric]:
    identity = (_short(status.peer), status.network, status.version)
    labels = ("peer", "network", "version")
    yield _gauge("node_info", "Always 1. The labels identify the node.", labels, [(identity, 1)])
    yield _gauge("groups", "Groups on this node.", (), [((), len(status.groups))])
    yield _gauge("groups_omitted", "Groups that get no series of their own.", (), [((), omitted)])
    yield _gauge("discovery_peers", "Other nodes discovered.", (), [((), status.known_peers)])
    found = Counter(each.code for each in status.problems)
    for group in status.groups:
        found.update({each.code for each in group.problems})
    yield _gauge(
        "problems",
        "Groups that have this problem; 1 for a problem of the node itself.",
        ("code", "severity"),
        [((code, severity), found[code]) for code, (severity, _, _) in CATALOG.items()],
    )


def _resource_gauges(status: NodeStatus) -> Iterator[Metric]:
    for name, (help_text, kinds, field) in _RESOURCE_GAUGES.items():
        labels = () if "memory" in kinds else ("volume",)
        found = [each for each in status.resources if each.kind in kinds][:_MAX_VOLUMES]
        samples = [([each.name] if labels else [], getattr(each, field)) for each in found]
        yield _gauge(name, help_text, labels, samples)


def _counters(status: NodeStatus) -> Iterator[Metric]:
    counters = status.activity.counters
    for name, help_text in _COUNTERS.items():
        yield CounterMetricFamily(f"mosaik_{name}_total", help_text, value=getattr(counters, name))
    outcomes = ("applied", "refused", "repeated", "rejected", "unknown")
    counts = {outcome: getattr(counters, f"proposals_{outcome}") for outcome in outcomes}
    yield _counter(
        "proposals", "Commands submitted through this node, by outcome.", "outcome", counts
    )
    reasons = ("expired", "foreign", "insufficient", "revoked")
    denied = {reason: getattr(counters, f"denied_{reason}") for reason in reasons}
    yield _counter(
        "clients_denied",
        "Client connections and requests that were refused, because their credential was expired, revoked, "
        "foreign or insufficient.",
        "reason",
        denied,
    )
    yield _counter(
        "snapshot_transfer_bytes",
        "Bytes of snapshots exchanged with other members.",
        "direction",
        {"download": counters.snapshot_bytes_received, "upload": counters.snapshot_bytes_sent},
    )
    yield _counter(
        "bonds_refused",
        "Connections with members that were refused or ended, by close code. One that names no group counts "
        "once for each group of the node.",
        "reason",
        status.refused,
    )


def _histograms(status: NodeStatus) -> Iterator[Metric]:
    for name, (help_text, read) in _HISTOGRAMS.items():
        histogram = read(status)
        yield HistogramMetricFamily(
            f"mosaik_{name}_seconds", help_text, _buckets(histogram), histogram.sum
        )


def _buckets(histogram: Histogram) -> list[tuple[str, int]]:
    bounds = [*map(str, histogram.bounds), "+Inf"]
    return list(zip(bounds, accumulate(histogram.counts), strict=True))


def _group_gauges(groups: Sequence[tuple[str, GroupReport]]) -> Iterator[Metric]:
    yield _gauge(
        "group_info",
        "Always 1. The labels describe the group.",
        ("group", "machine", "engine"),
        [((name, each.machine, each.log.engine if each.log else ""), 1) for name, each in groups],
    )
    yield _gauge(
        "group_role",
        "1 for this node's role (follower, pre-candidate, candidate or leader), 0 for the others.",
        ("group", "role"),
        [((name, role), each.role == role) for name, each in groups for role in _ROLES],
    )
    for metric, (help_text, read) in _GROUP_GAUGES.items():
        values = [((name,), value) for name, each in groups if (value := read(each)) is not None]
        yield _gauge(f"group_{metric}", help_text, ("group",), values)
    yield _gauge(
        "group_members",
        "Voters and learners in the latest configuration.",
        ("group", "role"),
        [
            ((name, role), sum(member.role == role for member in each.members))
            for name, each in groups
            for role in ("voter", "learner")
        ],
    )
    yield _gauge(
        "group_expiry_seconds",
        "Time until this node's ticket, or the first credential or certificate, expires. It is negative "
        "after the expiry, and +Inf if nothing of that kind expires.",
        ("group", "kind"),
        [
            ((name, kind), _time_left(each, kind))
            for name, each in groups
            for kind in ("ticket", "credential", "certificate")
        ],
    )
    yield _gauge(
        "group_tasks",
        "Tasks of a Machine that are waiting, running or failed.",
        ("group", "state"),
        [
            ((name, state), getattr(each.tasks, state))
            for name, each in groups
            if each.tasks is not None
            for state in ("waiting", "running", "failed")
        ],
    )
    yield _gauge(
        "group_snapshot_transfers",
        "Snapshot downloads and uploads in progress.",
        ("group", "direction"),
        [
            ((name, direction), sum(transfer.direction == direction for transfer in each.transfers))
            for name, each in groups
            for direction in ("download", "upload")
        ],
    )


def _limit_gauges(groups: Sequence[tuple[str, GroupReport]]) -> Iterator[Metric]:
    """Yield gauges for the maximum and the current use of each limit, such as the number of connections.

    A limit of the whole node gets an empty ``group`` label.
    """
    limits = {
        ("" if each.name in NODE_LIMITS else name, each.name): each
        for name, group in groups
        for each in group.limits
    }
    labels = ("group", "limit")
    used = [(names, each.used) for names, each in limits.items()]
    yield _gauge("limit_used", "How much of a limit is used.", labels, used)
    most = [(names, each.limit) for names, each in limits.items()]
    yield _gauge("limit_max", "The value of a limit that fills up over time.", labels, most)


def _backup_gauges(groups: Sequence[tuple[str, GroupReport]]) -> Iterator[Metric]:
    for metric, (help_text, read) in _BACKUP_GAUGES.items():
        values = [((name,), read(each.backup)) for name, each in groups if each.backup]
        yield _gauge(f"backup_{metric}", help_text, ("group",), values)


def _time_left(group: GroupReport, kind: str) -> float:
    own = (each for each in group.expiries if each.kind != "ticket" or each.name == group.peer)
    return min((each.expires_at for each in own if each.kind == kind), default=inf) - group.time


def _commands(groups: Sequence[tuple[str, GroupReport]]) -> Metric:
    labels = ("group", "command", "outcome")
    help_text = "Commands that this node has applied, including those replayed at its start."
    family = CounterMetricFamily("mosaik_group_commands_total", help_text, labels=labels)
    for name, group in groups:
        for command, outcomes in group.activity.commands.items():
            for outcome, count in outcomes.items():
                family.add_metric((name, command, outcome), count)
    return family


def _calls(groups: Sequence[tuple[str, GroupReport]]) -> Iterator[Metric]:
    labels = ("group", "kind", "method")
    calls = [((name, it.kind, it.method), it) for name, group in groups for it in group.calls]
    yield _gauge(
        "call_limit_used_ratio",
        "The fraction of a limit that a method with the problem call_near_limit has recently used on this "
        f"node. Only the {MAX_REPORTS} highest values are shown.",
        (*labels, "limit"),
        [((*names, each.limit), each.used) for names, each in calls if each.limit],
    )
    yield _gauge(
        "call_failures",
        "The failures on this node of a method with the problem call_failing. Only the "
        f"{MAX_REPORTS} highest values are shown.",
        labels,
        [(names, each.count) for names, each in calls if not each.limit],
    )


def _task_functions(groups: Sequence[tuple[str, GroupReport]]) -> Iterator[Metric]:
    labels = ("group", "function")
    functions = [
        ((name, each.name), each)
        for name, group in groups
        if group.tasks
        for each in group.tasks.functions
    ]
    yield _gauge(
        "task_calls",
        "Tasks of one function that are waiting, running or failed.",
        (*labels, "state"),
        [
            ((*names, state), getattr(each, state))
            for names, each in functions
            for state in ("waiting", "running", "failed")
        ],
    )
    paused = [(names, bool(each.paused)) for names, each in functions]
    yield _gauge("task_paused", "1 while a task function is paused.", labels, paused)
    overdue = [(names, each.overdue_seconds) for names, each in functions]
    yield _gauge(
        "task_overdue_seconds",
        "The age of a function's oldest due task, even if the function is paused or the tasks are held.",
        labels,
        overdue,
    )
    durations = HistogramMetricFamily(
        "mosaik_task_duration_seconds",
        "Time that a task ran on this node, whatever the outcome.",
        labels=labels,
    )
    for name, group in groups:
        for each in group.tasks.functions if group.tasks else ():
            # A series that began with its first run would hide that run from `rate`.
            histogram = (
                group.activity.task_durations.get(each.name) or Latencies(TASK_BOUNDS).report()
            )
            durations.add_metric((name, each.name), _buckets(histogram), histogram.sum)
    yield durations


def _member_gauges(groups: Sequence[tuple[str, GroupReport]]) -> Iterator[Metric]:
    """Yield gauges for each member's connection and lag, in the groups that this node leads.

    If every node exported them for every member, the number of series would grow quadratically.
    """
    members: list[tuple[Sequence[str], MemberReport]] = [
        ((name, _short(member.peer)), member)
        for name, group in groups
        if group.role == "leader"
        for member in sorted(group.members, key=lambda each: each.role != "voter")[:_MAX_MEMBERS]
    ]
    labels = ("group", "member")
    yield _gauge(
        "member_connected",
        "1 if the member is connected to the leader.",
        labels,
        [(names, member.bonded) for names, member in members],
    )
    yield _gauge(
        "member_lag_entries",
        "Committed entries that the member lacks. Absent until it has replied to this leader.",
        labels,
        [(names, member.lag) for names, member in members if member.lag is not None],
    )


def _streams(streams: Sequence[StreamStats]) -> Iterator[Metric]:
    for name, (help_text, read) in _STREAM_METRICS.items():
        kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
        family = kind(f"mosaik_stream_{name}", help_text, labels=("stream", "role"))
        sums: dict[tuple[str, str], float] = {}  # A node may consume a stream more than once.
        for each in streams:
            sums[each.name, each.role] = sums.get((each.name, each.role), 0) + read(each)
        for labels, value in list(sums.items())[:_MAX_STREAMS]:
            family.add_metric(labels, value)
        yield family


def _gauge(name: str, help_text: str, labels: Sequence[str], samples: _Samples) -> Metric:
    family = GaugeMetricFamily(f"mosaik_{name}", help_text, labels=labels)
    for values, value in samples:
        family.add_metric(values, float(value))
    return family


def _counter(name: str, help_text: str, label: str, samples: Mapping[str, int]) -> Metric:
    family = CounterMetricFamily(f"mosaik_{name}_total", help_text, labels=[label])
    for value, count in samples.items():
        family.add_metric([value], count)
    return family


def _short(identifier: str) -> str:
    """Shorten an id in hex as log lines do."""
    return short(bytes.fromhex(identifier))
