"""The reports that `Group.inspect` returns."""

from collections.abc import Mapping
from typing import Literal

import msgspec

from mosaik.protocol.reports.activity import ActivityReport, EventReport
from mosaik.protocol.reports.backup import BackupReport
from mosaik.protocol.reports.expiries import ExpiryReport
from mosaik.protocol.reports.limits import LimitReport
from mosaik.protocol.reports.sweeps import SweepReport
from mosaik.protocol.reports.tasks import TaskCounts
from mosaik.state_machine.protocol.call_health import CallReport


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """Something that is wrong, and what to do about it.

    Attributes:
        code: A stable name, such as ``"no_quorum"``. Later releases may add names.
        severity: ``"critical"`` if this node cannot serve correctly, otherwise ``"warning"``.
        message: One sentence that says what is wrong.
        remedy: What the operator should do.
        peer: The member concerned, in hex, or None.
        is_background: True if the problem does not mean ill health, and so is no reason to put off a
            restart. ``mosaik status --wait`` waits only for the other problems to end.
        is_local: True if the problem is this node's own, and not that of another member or of the group.
    """

    code: str
    severity: str
    message: str
    remedy: str
    peer: str | None = None
    is_background: bool = False
    is_local: bool = False


class MemberReport(msgspec.Struct, frozen=True, kw_only=True):
    """The status of one member of the group, as this node sees it.

    Attributes:
        peer: The member's peer id, in hex.
        store: The id of its store, in hex.
        incarnation: The number of times that the member has erased its log on purpose. Peer, store and
            incarnation together identify a replica.
        role: ``"voter"``, or ``"learner"`` for a member without a vote.
        volatile: True if the member loses its log when its process ends.
        bonded: True if the member is this node, or is connected to it and not silent.
        is_leader: True if this node considers the member the leader.
        machine_version: The version of its code, or None if it is not connected.
        name: The member's last known name, or empty.
        zone: The member's last known zone, or empty.
        addresses: The member's last known addresses.
        version: The member's version of mosaik, or None if the member has not reported it.
        match_index: The highest index that the leader knows to be durable on it, or None if unknown.
        lag: The number of committed entries that it lacks, or None if unknown.
        applied: The index of the last entry that it has applied, or None if it has not said.
        read_lease: Whether it may serve linearizable reads without asking the leader: ``"held"``,
            ``"withheld"`` because it has delayed commits, or None. Only the leader knows that of other
            members.
        key: The fingerprint, in hex, of the newest group key that it has proved to this node, or None
            if it is not connected.
        backend: The scheme of its store's URL, such as ``"lmdb"``, or else the name of its `Storage`
            class. None if it has not said, or if its store is closed.
        log_bytes: The member's `LogReport.size`, or None if unknown.
        unconnected: The peer ids, in hex, of the voters to which it has no connection, even if only for a
            moment. Empty if it has not said.
        is_foreign: True if its node now holds the log of another cluster, so that it does not count for
            this one.
    """

    peer: str
    store: str
    incarnation: int
    role: str
    volatile: bool = False
    bonded: bool
    is_leader: bool
    machine_version: int | None = None
    name: str = ""
    zone: str = ""
    addresses: tuple[str, ...] = ()
    version: str | None = None
    match_index: int | None = None
    lag: int | None = None
    applied: int | None = None
    key: str | None = None
    read_lease: str | None = None
    backend: str | None = None
    log_bytes: int | None = None
    unconnected: tuple[str, ...] = ()
    is_foreign: bool = False


class LogReport(msgspec.Struct, frozen=True, kw_only=True):
    """The group's log and the store that holds it.

    Attributes:
        url: The store's URL.
        engine: The name of the storage engine.
        capabilities: The store's capabilities, such as the failures that it survives.
        settings: The engine's effective settings, as read back from it.
        pruned_index: The index of the last entry that was deleted after a snapshot, or 0.
        last_index: The index of the last entry.
        suspect: The first and last index of the unreadable entries at the end of the log, or None. These
            entries may have been acknowledged.
        unserved: The ids, in hex, of up to 100 other groups that have commands in this store and do
            not run on this node.
        shared_with: The ids, in hex, of the other members whose logs are on the same server. They
            fail together with this one.
        size: The bytes that the store took when it was last measured, for all groups that share it. None
            if it cannot tell, or has only just opened.
    """

    url: str
    engine: str
    capabilities: tuple[str, ...]
    settings: Mapping[str, str]
    pruned_index: int
    last_index: int
    suspect: tuple[int, int] | None
    unserved: tuple[str, ...] = ()
    shared_with: tuple[str, ...] = ()
    size: int | None = None


class SnapshotReport(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of this node.

    Attributes:
        index: The index of the last entry that it includes.
        term: The term of that entry.
        size: The snapshot's stored size in bytes.
        name: The snapshot's name in the snapshot store.
        url: The URL of the snapshot store. Empty if the node has none.
    """

    index: int
    term: int
    size: int
    name: str
    url: str


class TransferReport(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot that this node is receiving or sending.

    Attributes:
        direction: ``"download"`` or ``"upload"``.
        peer: The id of the other node, in hex.
        index: The index of the last entry that the snapshot includes.
        size: The snapshot's stored size in bytes.
        transferred: The bytes that have been transferred.
    """

    direction: Literal["download", "upload"]
    peer: str
    index: int
    size: int
    transferred: int


class AttributeSize(msgspec.Struct, frozen=True):
    """How much one attribute of a `Machine` holds.

    Attributes:
        name: The attribute's name.
        rows: The number of its rows.
        size: The approximate bytes of its encoded keys and values. They take more in memory.
    """

    name: str
    rows: int
    size: int


class GroupReport(msgspec.Struct, frozen=True, kw_only=True):
    """This node's view of a group at one moment.

    Attributes:
        group: The group id, in hex.
        name: The NAME of a `[groups.NAME]` section, the name of a collection, or another name that was
            passed to `GroupKey.derive`, escaped and cut to 64 bytes. Empty for another group.
        peer: This node's id, in hex.
        machine: The name of the state machine's class.
        time: When the report was built, in seconds since 1970.
        components: The inputs of the group id other than the key; see `GroupConfig`. The monitoring
            endpoint shows only the first ten digits of a validator's signature, and of a key's fingerprint.
        settings: The values in force of the parameters that `Group.reconfigure` changes. Durations
            are in seconds.
        cluster_id: The id of the cluster, in hex. A group gets a new cluster each time that it is created
            anew. Empty until this node belongs to one.
        bootstrapped: True once the cluster's bootstrap is complete, so that it accepts commands.
        online: True if a leader is known and this node has caught up; see `When.online`.
        has_quorum: True if a leader is known, and is connected to a majority of the voters. A voter
            that is known to accept no writes is not counted.
        ended: True if the group has ended on this node.
        cluster_lost: True if a majority of an in-memory group lost the log. Writes are then refused.
        quarantined: True if this node's store was rolled back. The node then takes no part in the
            group.
        role: ``"follower"``, ``"pre-candidate"``, ``"candidate"`` or ``"leader"``.
        leader: The leader's peer id in hex, or None if no leader is known.
        term: The current term.
        commit_index: The highest index known to be committed.
        applied: The index of the last applied entry.
        apply_lag_seconds: For how long the oldest unapplied entry has been committed and stored on this
            node. It is sampled about once per heartbeat, so a shorter lag may show as 0.
        last_index: The index of the last entry in the log, committed or not.
        machine_version: The machine version in force after the last applied entry.
        pending_changes: Up to 100 changes of this node's `Machine` that are not in force, in the words
            of ``mosaik schema check``. They are no problem.
        pending_reason: What keeps those, or the changes of another member, from being recorded, such as
            a row that the leader has found not to fit. Empty if nothing does. While the members differ, it
            also says whose code runs the commands.
        kind: ``"durable"``, or ``"volatile"`` for a group in memory, as decided when the cluster was created.
            None until this node has a configuration.
        members: The members of the latest configuration.
        bonds: The ids of the connected peers, in hex.
        refused: The number of connections to peers that this node refused or ended, by close reason; see
            `Bonds.refused`.
        log: The log and its store, or None while the store is not open.
        snapshot: The newest snapshot that the log records, or None.
        bytes_since_snapshot: The size of the entries that were applied after the newest snapshot.
        restoring: True while the state machine is being restored from a snapshot.
        transfers: The snapshots that this node is receiving or sending.
        diverged: The members whose state differed from this node's when the two were last compared:
            the log index of that comparison, by peer id in hex. See `StateMachine.state_digest`.
        pending: The number of commands submitted through this node that have no outcome yet.
        clients: The number of clients that are connected to this node.
        client_names: The number of connected clients with each name, for the 100 most frequent names.
        keys: The fingerprints, in hex, of the group keys that this node accepts, the newest first.
        old_key_clients: The number of its clients that use the older of two keys, or a credential of
            that key, by name as in ``client_names``.
        watchers: The number of watch requests that wait on this node.
        leases: The number of leases, or None unless the machine is a `KeyValue`.
        state_bytes: The size of a `KeyValue` store, or None for another machine.
        quota_bytes: The size from which that store refuses to grow, or 0 if there is no limit.
        attributes: The attributes that a `Machine` has stored, by name. Empty for another machine, and
            while a snapshot is restored.
        row_memory_bytes: The estimated memory that the rows of a `Machine` and their decoded values take.
            None for another machine, and while a snapshot is restored.
        page_file_bytes: The size of the file for rows and idempotency keys, or None if this node keeps
            them all in memory.
        idempotency_keys: The number of idempotency keys that the group remembers. ``settings`` has the limit.
        idempotency_result_bytes: The room that the compressed results of those keys take on this node.
        idempotency_result_budget_bytes: The room from which this node drops the oldest results. A node's
            groups share a tenth of its data volume. A group without a page file has 64 MiB of memory.
        idempotency_results_dropped: True while a key is remembered whose result was dropped for that.
        tasks: The tasks of a `Machine`. None if it uses none, and while its state cannot be read.
        calls: The methods that are close to a limit on this node, or keep failing here; up to 8 of each.
            ``problems`` also has those of the other members.
        sweeps: Up to 100 index builds, backfills and other work on all rows of a `Machine`.
        limits: How much is used of each limit of the group or of this node that fills up over time.
        expiries: The end dates of the members' tickets, of up to 100 credentials of this node's clients, and
            of its etcd port's certificates, the earliest first.
        backup: The continuous backup, or None if this node has none.
        events: The newest events, oldest first.
        activity: Cumulative counters and latencies.
        problems: What is wrong, the critical problems first. Empty if the group is healthy.
    """

    group: str
    peer: str = ""
    machine: str = ""
    time: float = 0.0
    components: Mapping[str, str]
    settings: Mapping[str, int | float] = {}
    cluster_id: str
    bootstrapped: bool
    online: bool
    has_quorum: bool = False
    ended: bool = False
    cluster_lost: bool
    quarantined: bool
    role: str
    leader: str | None
    term: int
    commit_index: int
    applied: int
    last_index: int
    machine_version: int = 1
    pending_changes: tuple[str, ...] = ()
    pending_reason: str = ""
    kind: Literal["durable", "volatile"] | None = None
    members: tuple[MemberReport, ...]
    bonds: tuple[str, ...]
    refused: Mapping[str, int]
    log: LogReport | None
    snapshot: SnapshotReport | None = None
    bytes_since_snapshot: int = 0
    restoring: bool = False
    transfers: tuple[TransferReport, ...] = ()
    diverged: Mapping[str, int] = {}
    pending: int = 0
    clients: int = 0
    client_names: Mapping[str, int] = {}
    keys: tuple[str, ...] = ()
    old_key_clients: Mapping[str, int] = {}
    watchers: int = 0
    leases: int | None = None
    state_bytes: int | None = None
    quota_bytes: int | None = None
    attributes: tuple[AttributeSize, ...] = ()
    idempotency_keys: int = 0
    tasks: TaskCounts | None = None
    events: tuple[EventReport, ...] = ()
    activity: ActivityReport = ActivityReport()
    problems: tuple[Problem, ...] = ()
    sweeps: tuple[SweepReport, ...] = ()
    calls: tuple[CallReport, ...] = ()
    row_memory_bytes: int | None = None
    page_file_bytes: int | None = None
    expiries: tuple[ExpiryReport, ...] = ()
    backup: BackupReport | None = None
    idempotency_result_bytes: int = 0
    idempotency_result_budget_bytes: int = 0
    idempotency_results_dropped: bool = False
    limits: tuple[LimitReport, ...] = ()
    apply_lag_seconds: float = 0.0
    name: str = ""
