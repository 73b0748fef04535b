"""An embedded Raft library with pluggable log storage.

The packages form five layers. Each package imports only those that are listed before it:

**Base**

* `errors`: the exception hierarchy.
* `_system`: the calls that differ between Linux, macOS and Windows.
* `_util`: helpers for files, threads, event loops and retries.
* `encoding`: the MessagePack codec for typed values.
* `primitives`: value types, such as ids, log entries and configurations.
* `config`: the settings from a file, the environment and arguments.

**Core**, which replicates a `StateMachine`

* `storage`: the `Storage` protocol, its backends, and the formats of snapshots and backups.
* `state_machine`: the base class `StateMachine`, and the encoding of states and results.
* `consensus`: the Raft algorithm, without any I/O.
* `transport`: authenticated connections between nodes.
* `tickets`: the tickets that admit a node, and their validators.
* `discovery`: the gossip by which nodes find each other.
* `protocol`: the keys, messages and reports that a member and its callers share.
* `replica`: one running member, which connects consensus to its store, its peers and its state machine.
* `services`: the status, the server for clients, the backup and the other services of a replica.
* `groups`: the builder and the `Group` handle that an application holds.

**On the core**

* `machines`: `Machine` and its schema, and the built-in `Counter`, `Map` and `KeyValue`.
* `admin`: the offline tools for stores, backups and the state that a backup holds.
* `coordination`: leases, locks, elections and watches on a `KeyValue` group.
* `streams`: typed messages from producers to consumers, without consensus.
* `monitoring`: the metrics, the health checks and the dashboard.
* `etcd`: a server for etcd's v3 protocol.

**Entry points**

* `network`: `Network`, which assembles one node.
* `client`: `Client` and `Operator`, for a process that has no replica.
* `collections`: replicated maps, sets and other collections.
* `web`: helpers for web applications.
* `blocking`: the API for programs that do not use ``await``.

**Tools**

* `testing`: clusters for crash tests, and the conformance kit for stores.
* `cli`: the ``mosaik`` command.
* `pytest_plugin`: the fixtures for an application's tests.
* `__pyinstaller`: the hook with which PyInstaller freezes a program.

The directory ``migrations`` holds the Alembic scripts of the SQL backends.

design/architecture.md has a picture. docs/glossary.md defines the terms.

The names below, except the errors, are imported on first use, so that `import mosaik` is fast.
"""

from typing import TYPE_CHECKING, Any

from mosaik._util.lazy import import_lazily
from mosaik._version import __version__
from mosaik.errors import (
    ApplyError,
    BatchRejected,
    CommandFailed,
    ConfigError,
    DuplicateKey,
    GroupMismatch,
    GroupTerminated,
    IdempotencyConflict,
    ImportStopped,
    MosaikError,
    NetworkError,
    Offline,
    OutcomeUnknown,
    PermissionDenied,
    QueryOffline,
    Rejected,
    StorageError,
    TimeLimitExceeded,
    TooManyKeys,
    UnexpectedStore,
)

if TYPE_CHECKING:
    from mosaik.client import Client
    from mosaik.client.operator import Operator
    from mosaik.encoding.records import Retired, Since, StoredAs
    from mosaik.groups import (
        ConsensusConfig,
        Consistency,
        Credential,
        Group,
        GroupKey,
        SnapshotPolicy,
    )
    from mosaik.machines import (
        IndexOf,
        Local,
        Machine,
        Retry,
        Table,
        TaskRun,
        backfill,
        command,
        query,
        task,
    )
    from mosaik.network import Network
    from mosaik.primitives.encryption import EncryptionKey
    from mosaik.primitives.ids import Digest, PeerId
    from mosaik.primitives.position import Applied, Cursor, Index, IndexRange, Term
    from mosaik.state_machine.noop import NoOp
    from mosaik.state_machine.protocol.state_machine import StateMachine
    from mosaik.state_machine.values.unknown import Unknown
    from mosaik.storage import (
        AsyncStorage,
        Batch,
        InMemoryLogStore,
        LmdbLogStore,
        RocksDbLogStore,
        SqliteLogStore,
        Storage,
    )

__all__ = [
    "Applied",
    "ApplyError",
    "BatchRejected",
    "Client",
    "CommandFailed",
    "TimeLimitExceeded",
    "TooManyKeys",
    "ConfigError",
    "ConsensusConfig",
    "Consistency",
    "Cursor",
    "Digest",
    "DuplicateKey",
    "EncryptionKey",
    "Group",
    "GroupKey",
    "Credential",
    "GroupMismatch",
    "GroupTerminated",
    "Index",
    "IndexOf",
    "IndexRange",
    "Local",
    "Machine",
    "MosaikError",
    "Network",
    "NetworkError",
    "NoOp",
    "Offline",
    "Operator",
    "OutcomeUnknown",
    "PeerId",
    "QueryOffline",
    "PermissionDenied",
    "Rejected",
    "IdempotencyConflict",
    "ImportStopped",
    "Retired",
    "Retry",
    "Since",
    "StoredAs",
    "Table",
    "SnapshotPolicy",
    "StateMachine",
    "StorageError",
    "TaskRun",
    "Term",
    "UnexpectedStore",
    "Unknown",
    "AsyncStorage",
    "Batch",
    "InMemoryLogStore",
    "LmdbLogStore",
    "RocksDbLogStore",
    "SqliteLogStore",
    "Storage",
    "__version__",
    "backfill",
    "command",
    "query",
    "task",
]


_CURSOR = "mosaik.primitives.position"
_DIGEST = "mosaik.primitives.ids"
_GROUPS = "mosaik.groups"
_MACHINES = "mosaik.machines"
_STORAGE = "mosaik.storage"
_HOMES = {
    "Applied": _CURSOR,
    "Client": "mosaik.client",
    "ConsensusConfig": _GROUPS,
    "Consistency": _GROUPS,
    "Cursor": _CURSOR,
    "Digest": _DIGEST,
    "EncryptionKey": "mosaik.primitives.encryption",
    "Group": _GROUPS,
    "GroupKey": _GROUPS,
    "Credential": _GROUPS,
    "Index": _CURSOR,
    "IndexOf": _MACHINES,
    "IndexRange": _CURSOR,
    "Local": _MACHINES,
    "Machine": _MACHINES,
    "Table": _MACHINES,
    "Network": "mosaik.network",
    "NoOp": "mosaik.state_machine.noop",
    "Operator": "mosaik.client.operator",
    "PeerId": _DIGEST,
    "Retired": "mosaik.encoding.records",
    "Since": "mosaik.encoding.records",
    "StoredAs": "mosaik.encoding.records",
    "SnapshotPolicy": _GROUPS,
    "StateMachine": "mosaik.state_machine.protocol.state_machine",
    "Term": _CURSOR,
    "Unknown": "mosaik.state_machine.values.unknown",
    "backfill": _MACHINES,
    "command": _MACHINES,
    "query": _MACHINES,
    "task": _MACHINES,
    "Retry": _MACHINES,
    "TaskRun": _MACHINES,
    "AsyncStorage": _STORAGE,
    "Batch": _STORAGE,
    "InMemoryLogStore": _STORAGE,
    "LmdbLogStore": _STORAGE,
    "RocksDbLogStore": _STORAGE,
    "SqliteLogStore": _STORAGE,
    "Storage": _STORAGE,
}


def __getattr__(name: str) -> Any:
    return import_lazily(__name__, _HOMES, name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
