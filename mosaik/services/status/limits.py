"""The limits that fill up over time, such as the number of clients, and their descriptions for the status.

They share one problem code, one pair of metrics and one alert.

To add one, measure it where it is enforced: in `group_limits`, in a machine's `StateSize`, or in a source of
`NodeLimits`. Then describe it here, and give it a row in the manual, as ``tests/docs/tables/limits.py`` says.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from msgspec.msgpack import encode

from mosaik.primitives.access import MAX_REVOKED
from mosaik.primitives.machine_spec import MAX_MACHINE_VERSION, MAX_SPEC_BYTES, MachineSpec
from mosaik.protocol.reports.limits import LimitReport
from mosaik.protocol.reports.tasks import TaskHealth
from mosaik.replica.lifecycle import RunningGroup
from mosaik.state_machine.protocol.internals import StateSize

#: The part of a limit from which the status warns.
NEARLY_FULL: Final = 0.8

#: For each limit of a node: what it counts, what happens beyond it, and the remedy.
NODE_LIMITS: Final = {
    "clients": (
        "This node's clients",
        "it refers new ones to the other members",
        "Raise [clients] max_clients and `ulimit -n`, add a member, or share one Client in each process.",
    ),
    "identity_connections": (
        "The connections of clients that share one identity",
        "this node refuses further ones",
        "Give the clients several identity files, each with its own ticket.",
    ),
    "client_watches": (
        "The watches of one client",
        "its new watches raise ConfigError",
        "Watch a prefix instead of many keys, or raise [clients] max_requests.",
    ),
    #: Limit: The open files and sockets of the process
    #: Value: `ulimit -n`, which `mosaik node` raises to the hard limit
    #: Beyond it: The node can open no connection and take no snapshot.
    #: Warning: `limit_nearly_reached`, except on Windows
    #: Metric: `open_files`
    "open_files": (
        "The open files and sockets of this process",
        "it can open no connection and take no snapshot",
        "Raise `ulimit -n`, or LimitNOFILE under systemd. If the number keeps rising, look for a leak.",
    ),
    "groups": (
        "This node's groups and collections",
        "it joins no further one",
        "Close those that are not in use, or spread them over more nodes.",
    ),
    "etcd_connections": (
        "The connections to the etcd port",
        "it refuses new ones",
        "Spread the clients over all members, or let each share one connection.",
    ),
    "etcd_watches": (
        "The watches on the etcd port",
        "it refuses new ones",
        "Watch a prefix instead of many keys, or spread the clients over all members.",
    ),
}

#: All limits by name: `NODE_LIMITS`, and the limits of a group's replicated state.
LIMITS: Final = {
    "timer_bytes": (
        "The bytes of all timers",
        "a command that sets one fails",
        "See `mosaik timer list`. Cancel timers that are no longer needed, and pass ids instead of large "
        "arguments. To expire many rows, use one periodic command with Table.delete_range.",
    ),
    "task_bytes": (
        "The bytes of the pending and failed tasks",
        "a command that enqueues one fails",
        "See why they pile up with `mosaik task list`, and release, retry or cancel them.",
    ),
    "backfills": (
        "The running backfills",
        "a command that starts one fails",
        "See `mosaik timer list`. Retry or cancel those that have stopped, or let one do the work of many.",
    ),
    #: Limit: The size of the store
    #: Value: The store's [quota](docs/how-to/use-the-key-value-store.md#limit-the-size). Unless you set a
    #:     quota, `mosaik node` sets one that fits the memory.
    #: Beyond it: `KeyValueRejected` for a write that makes the store grow
    #: Warning: `limit_nearly_reached`, then `quota_reached`
    #: Metric: `quota_bytes`
    "quota_bytes": (
        "The bytes of the store",
        "it refuses to grow",
        "Delete keys, or raise the quota: the default one with more memory, any with `mosaik kv quota`.",
    ),
    "schema_bytes": (
        "The bytes of the machine's schema",
        "new code cannot be deployed",
        "Put new commands into another machine. In a Machine, you can also retire the commands, queries "
        "and fields that are no longer used.",
    ),
    "machine_versions": (
        "The machine's versions",
        "code with a new version cannot be deployed",
        "Raise the version only for a change that needs it. An addition to a Machine needs none.",
    ),
    "revoked_names": (
        "The revoked names",
        "no further one can be revoked",
        "Issue credentials that expire instead of revoking them. A rotation of the group key ends them all.",
    ),
    **NODE_LIMITS,
}


def group_limits(
    running: RunningGroup, size: StateSize, tasks: TaskHealth | None
) -> Iterator[LimitReport]:
    """Yield how much is used of each limit on a group's replicated state.

    Every member that has caught up reports the same values.
    """
    applier = running.host.applier
    for each in size.limits:
        yield LimitReport(*each)
    if tasks is not None:
        yield LimitReport("task_bytes", tasks.counts.size, tasks.counts.max_size)
    if size.quota_bytes:
        yield LimitReport("quota_bytes", size.state_bytes or 0, size.quota_bytes)
    yield LimitReport("schema_bytes", _size_of(applier.machine_spec), MAX_SPEC_BYTES)
    yield LimitReport("machine_versions", applier.version, MAX_MACHINE_VERSION)
    yield LimitReport("revoked_names", len(applier.sessions.access.revoked), MAX_REVOKED)


@lru_cache(maxsize=16)
def _size_of(spec: MachineSpec) -> int:
    return len(encode(spec))


def is_nearly_reached(report: LimitReport) -> bool:
    """Return True if so much of a limit is used that the status must warn.

    A limit of 0 turns its feature off, and never causes a warning.
    """
    return report.used >= NEARLY_FULL * report.limit > 0
