"""An embedded Raft library with pluggable log storage.

The names below are imported on first use, so that `import mosaik` is fast.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from mosaik._util.lazy import import_lazily
from mosaik._version import __version__

if TYPE_CHECKING:
    from mosaik.client import Client as Client
    from mosaik.client.operator import Operator as Operator
    from mosaik.errors import ApplyError as ApplyError
    from mosaik.errors import BatchRejected as BatchRejected
    from mosaik.errors import ConfigError as ConfigError
    from mosaik.errors import GroupMismatch as GroupMismatch
    from mosaik.errors import GroupTerminated as GroupTerminated
    from mosaik.errors import MosaikError as MosaikError
    from mosaik.errors import NetworkError as NetworkError
    from mosaik.errors import Offline as Offline
    from mosaik.errors import OutcomeUnknown as OutcomeUnknown
    from mosaik.errors import QueryOffline as QueryOffline
    from mosaik.errors import Rejected as Rejected
    from mosaik.errors import SequenceConflict as SequenceConflict
    from mosaik.errors import SessionExpired as SessionExpired
    from mosaik.errors import StorageError as StorageError
    from mosaik.errors import UnexpectedStore as UnexpectedStore
    from mosaik.groups import ConsensusConfig as ConsensusConfig
    from mosaik.groups import Consistency as Consistency
    from mosaik.groups import Group as Group
    from mosaik.groups import GroupKey as GroupKey
    from mosaik.groups import SnapshotPolicy as SnapshotPolicy
    from mosaik.machines import Machine as Machine
    from mosaik.machines import command as command
    from mosaik.machines import query as query
    from mosaik.network import Network as Network
    from mosaik.primitives.encoding.since import Since as Since
    from mosaik.primitives.ids import Digest as Digest
    from mosaik.primitives.ids import PeerId as PeerId
    from mosaik.primitives.position import Applied as Applied
    from mosaik.primitives.position import Cursor as Cursor
    from mosaik.primitives.position import Index as Index
    from mosaik.primitives.position import IndexRange as IndexRange
    from mosaik.primitives.position import Term as Term

__all__ = [
    "Applied",
    "ApplyError",
    "BatchRejected",
    "Client",
    "ConfigError",
    "ConsensusConfig",
    "Consistency",
    "Cursor",
    "Digest",
    "Group",
    "GroupKey",
    "GroupMismatch",
    "GroupTerminated",
    "Index",
    "IndexRange",
    "Machine",
    "MosaikError",
    "Network",
    "NetworkError",
    "Offline",
    "Operator",
    "OutcomeUnknown",
    "PeerId",
    "QueryOffline",
    "Rejected",
    "SequenceConflict",
    "SessionExpired",
    "Since",
    "SnapshotPolicy",
    "StorageError",
    "Term",
    "UnexpectedStore",
    "__version__",
    "command",
    "query",
]


_CURSOR = "mosaik.primitives.position"
_DIGEST = "mosaik.primitives.ids"
_ERRORS = "mosaik.errors"
_GROUPS = "mosaik.groups"
_MACHINES = "mosaik.machines"
_HOMES = {
    "Applied": _CURSOR,
    "ApplyError": _ERRORS,
    "BatchRejected": _ERRORS,
    "Client": "mosaik.client",
    "ConfigError": _ERRORS,
    "ConsensusConfig": _GROUPS,
    "Consistency": _GROUPS,
    "Cursor": _CURSOR,
    "Digest": _DIGEST,
    "Group": _GROUPS,
    "GroupKey": _GROUPS,
    "GroupMismatch": _ERRORS,
    "GroupTerminated": _ERRORS,
    "Index": _CURSOR,
    "IndexRange": _CURSOR,
    "Machine": _MACHINES,
    "MosaikError": _ERRORS,
    "Network": "mosaik.network",
    "NetworkError": _ERRORS,
    "SequenceConflict": _ERRORS,
    "Offline": _ERRORS,
    "Operator": "mosaik.client.operator",
    "OutcomeUnknown": _ERRORS,
    "PeerId": _DIGEST,
    "QueryOffline": _ERRORS,
    "Rejected": _ERRORS,
    "SessionExpired": _ERRORS,
    "Since": "mosaik.primitives.encoding.since",
    "SnapshotPolicy": _GROUPS,
    "StorageError": _ERRORS,
    "Term": _CURSOR,
    "UnexpectedStore": _ERRORS,
    "command": _MACHINES,
    "query": _MACHINES,
}


def __getattr__(name: str) -> Any:
    return import_lazily(__name__, _HOMES, name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
