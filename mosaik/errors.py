"""The errors that mosaik raises.

```text
MosaikError
├── ConfigError                   a setting is missing, misspelled or out of range
├── WrongEventLoop                a handle was used from another thread or event loop
├── WrongProcess                  a forked child used a blocking handle of its parent
├── CodecError                    bytes cannot be decoded, or a value cannot be encoded
│   └── FrameTooLarge             a message or value exceeds its size limit
├── StorageError
│   ├── UnknownScheme             no backend is installed for the URL's scheme
│   ├── StorageUnavailable        a driver, permission, directory or server is missing
│   ├── InvalidBatch              the batch does not continue the log; nothing was written
│   ├── CorruptEntry              an acknowledged entry is corrupt or missing
│   ├── StorageFull               the disk is full; nothing was written
│   ├── StorageLocked             the store is already open
│   ├── StorageMismatch           the store belongs to another node, group or parameters
│   │   └── UnexpectedStore       the data directory records a different store
│   ├── StorageFormatTooNew       a newer version of mosaik wrote the store
│   ├── StoragePoisoned           a write or sync failed; the store must be reopened
│   │   └── StorageLost           the connection to the database server was lost
│   ├── SnapshotUnavailable       a snapshot is missing, or its store cannot be used
│   ├── InvalidSnapshot           a snapshot is corrupt, truncated, foreign or too new
│   └── StorageClosed             the store was used after close()
├── NetworkError
│   ├── BindError                 the listen address is in use or not local
│   ├── DialError                 a connection could not be established
│   ├── LinkClosed                the connection was closed
│   └── ProtocolViolation         the peer sent an invalid message
├── InvalidTicket                 a peer's ticket was rejected
├── IdentityError                 the node's key or data directory cannot be used
├── GroupError
│   ├── CommandError
│   │   ├── NoCommands            the batch of commands is empty
│   │   ├── Offline               the commands were not applied; retrying is safe
│   │   └── OutcomeUnknown        the commands may have been applied
│   ├── BatchRejected             a batch was applied, and the machine rejected some of it
│   ├── SequenceConflict          the sequence number was used for another command
│   ├── SessionExpired            the group no longer knows the session
│   ├── SessionFull               the session has too many unanswered commands
│   ├── QueryError
│   │   └── QueryOffline          the query timed out; retrying is safe
│   ├── Compacted                 the events after a revision are no longer kept
│   ├── LockUnavailable           the lock was not acquired in time
│   ├── LeaseLost                 the lease has ended, or may have
│   ├── VersionNotInForce         the request needs a newer machine version; it was not applied
│   ├── UpgradeBlocked            a member does not run the newer machine version yet
│   ├── MachineTooOld             this node's code is older than the machine version in force
│   ├── SchemaMismatch            the commands changed without a new machine version
│   ├── ApplyError                the state machine raised an exception
│   ├── JoinConflict              the group already runs here with another store or machine
│   ├── TooManyGroups             the node cannot run another group
│   ├── GroupMismatch             a peer uses other parameters or validators
│   ├── WrongKey                  no group on the member has the client's key
│   ├── MachineMismatch           the client's machine differs from the members'
│   ├── AdminDisabled             the member accepts no changes from operators
│   ├── UnknownMember             no member has this id or address
│   ├── NoQuorum                  an operator's change needs a quorum; nothing was changed
│   ├── LastVoter                 the only voter tried to leave
│   ├── ClusterLost               a volatile majority lost its log, or the store was rolled back
│   └── GroupTerminated           the group has stopped on this node
├── Rejected                      the state machine refused a command or query; the group continues
│   ├── OutOfRange                a collection has no such index, or nothing to pop
│   └── InvalidArgument           an argument of a collection's write is invalid
└── InternalError                 an invariant is broken: a bug in mosaik
```

Messages state the condition, where it occurred, and the remedy.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any

__all__ = [
    "AdminDisabled",
    "ApplyError",
    "BatchRejected",
    "BindError",
    "ClusterLost",
    "CodecError",
    "CommandError",
    "Compacted",
    "ConfigError",
    "CorruptEntry",
    "DialCause",
    "DialError",
    "FrameTooLarge",
    "GroupError",
    "GroupMismatch",
    "GroupTerminated",
    "IdentityError",
    "InternalError",
    "InvalidArgument",
    "InvalidBatch",
    "InvalidSnapshot",
    "InvalidTicket",
    "JoinConflict",
    "LastVoter",
    "LeaseLost",
    "LinkClosed",
    "LockUnavailable",
    "MachineMismatch",
    "MachineTooOld",
    "MosaikError",
    "NetworkError",
    "NoCommands",
    "NoQuorum",
    "Offline",
    "OutOfRange",
    "OutcomeUnknown",
    "ProtocolViolation",
    "QueryError",
    "QueryOffline",
    "Rejected",
    "ResultUnavailable",
    "SchemaMismatch",
    "SequenceConflict",
    "SessionExpired",
    "SessionFull",
    "SnapshotUnavailable",
    "StorageClosed",
    "StorageError",
    "StorageFormatTooNew",
    "StorageFull",
    "StorageLocked",
    "StorageLost",
    "StorageMismatch",
    "StoragePoisoned",
    "StorageUnavailable",
    "TooManyGroups",
    "UnexpectedStore",
    "UnknownMember",
    "UnknownScheme",
    "UpgradeBlocked",
    "VersionNotInForce",
    "WrongEventLoop",
    "WrongKey",
    "WrongProcess",
]


class MosaikError(Exception):
    """The base class of all errors that mosaik raises."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle, (type(self), self.args), self.__dict__


def _unpickle(of: type[MosaikError], args: tuple[Any, ...]) -> MosaikError:
    """Rebuild an unpickled error without `__init__`, which would format the message a second time."""
    return of.__new__(of, *args)


class ConfigError(MosaikError, ValueError):
    """A setting is missing, misspelled or out of range. The message names the setting."""


class WrongEventLoop(MosaikError, RuntimeError):
    """A handle was used from another thread or event loop than the one that opened it."""


class WrongProcess(MosaikError, RuntimeError):
    """A forked child used a blocking handle that belongs to its parent, such as an embedded node."""


class CodecError(MosaikError, ValueError):
    """Bytes cannot be decoded as the expected type, or a value cannot be encoded."""


class FrameTooLarge(CodecError):
    """A message or an encoded value exceeds its size limit."""


class StorageError(MosaikError):
    """A storage operation failed.

    Attributes:
        url: The store's URL with any password hidden, or empty if it is unknown.
    """

    def __init__(self, message: str, *, url: str = "") -> None:
        super().__init__(f"{message} [{url}]" if url else message)
        self.url = url


class UnknownScheme(StorageError, ValueError):
    """No installed backend handles the scheme of a storage URL."""


class StorageUnavailable(StorageError):
    """The store cannot be opened because a driver, permission, directory or server is missing."""


class InvalidBatch(StorageError, ValueError):
    """A batch does not continue the log that it was written to. Nothing was written."""


class CorruptEntry(StorageError):
    """An acknowledged entry is corrupt or missing.

    Attributes:
        index: The log index of the first corrupt entry, or 0 if the store itself is corrupt and the
            affected entries are unknown.
        reason: The check that failed.
    """

    def __init__(self, index: int, reason: str, *, url: str = "") -> None:
        what = f"entry {index}" if index else "the store"
        super().__init__(f"{what} is corrupt: {reason}", url=url)
        self.index = index
        self.reason = reason


class StorageFull(StorageError):
    """The disk, quota or LMDB map is full. Nothing was written, and the write may be retried."""


class StorageLocked(StorageError):
    """The store is already open in this or another process."""


class StorageMismatch(StorageError):
    """The store belongs to another node, another group, or the same group with other parameters.

    Attributes:
        part: The component of the group id that differs, or empty if the whole store belongs to
            another node.
    """

    def __init__(self, message: str, *, part: str = "", url: str = "") -> None:
        super().__init__(message, url=url)
        self.part = part


class UnexpectedStore(StorageMismatch):
    """The store is missing, empty, or not the one that holds this node's log. No log was created.

    Attributes:
        expected: The URL of the store that holds the log, without secrets, or empty if it is
            unknown.
        found: A description of what was found instead.
    """

    def __init__(
        self, message: str, *, expected: str = "", found: str = "", part: str = "store"
    ) -> None:
        super().__init__(message, part=part)
        self.expected = expected
        self.found = found


class StorageFormatTooNew(StorageError):
    """A newer version of mosaik wrote the store."""


class StoragePoisoned(StorageError):
    """A write or sync failed. The contents of the disk are unknown until the store is reopened."""


class StorageLost(StoragePoisoned):
    """The connection to a database server was lost, so the outcome of the current write is unknown.

    The store itself is not known to be faulty.
    """


class SnapshotUnavailable(StorageError):
    """A snapshot does not exist, or the snapshot store cannot be read or written."""


class InvalidSnapshot(StorageError):
    """A snapshot is corrupt, truncated, from another group, or in a newer format. It was not used."""


class StorageClosed(StorageError):
    """The store was used after it was closed."""


class NetworkError(MosaikError):
    """Communication between two nodes failed."""


class BindError(NetworkError):
    """The listen address is in use or does not belong to this machine."""


class DialCause(StrEnum):
    """The reason why a connection attempt failed."""

    DNS = "dns"
    REFUSED = "refused"
    UNREACHABLE = "unreachable"
    TIMEOUT = "timeout"
    TLS = "tls"
    OTHER_NETWORK = "other network"
    WRONG_PEER = "wrong peer"
    #: The address belongs to the dialing node itself.
    SELF = "self"
    OTHER = "other"


class DialError(NetworkError):
    """No peer answered at an address in time, or an unexpected peer answered.

    Attributes:
        cause: The kind of failure. If a name resolves to several hosts, it describes one of them.
    """

    def __init__(self, message: str, cause: DialCause = DialCause.OTHER) -> None:
        super().__init__(message)
        self.cause = cause


class LinkClosed(NetworkError):
    """A connection to a peer was closed.

    Attributes:
        code: The numeric `mosaik.transport.CloseReason`.
        reason: The explanation from the side that closed the connection.
    """

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(f"the link closed: {reason} ({code})")
        self.code = code
        self.reason = reason


class ProtocolViolation(NetworkError):
    """A peer sent a message that the protocol does not allow. Its connection is closed."""


class InvalidTicket(MosaikError):
    """A ticket was rejected, or a peer has no acceptable ticket.

    Attributes:
        reason: The check that failed. It is logged locally and never sent to the peer, which could
            use it to probe the validator.
        retry_at: The Unix time in seconds at which the ticket may become valid, or None if it never
            will.
    """

    def __init__(self, reason: str, *, retry_at: float | None = None) -> None:
        super().__init__(reason)
        self.reason = reason
        self.retry_at = retry_at


class IdentityError(MosaikError):
    """The node's key or data directory is missing, readable by other users, or owned by another node."""


class GroupError(MosaikError):
    """An operation on a consensus group failed."""


class CommandError(GroupError):
    """Commands failed. The subclass tells whether they may have been applied.

    Attributes:
        commands: The commands as the caller submitted them.
    """

    def __init__(self, message: str, commands: Sequence[Any] = ()) -> None:
        super().__init__(message)
        self.commands = list(commands)


class NoCommands(CommandError, ValueError):
    """The batch of commands is empty."""


class Offline(CommandError):
    """The commands were not applied and never will be. Retrying is safe."""


class OutcomeUnknown(CommandError):
    """The commands may or may not have been applied.

    The leader changed or stopped responding while they were in flight. A retry can apply them
    twice, unless they are sent in a session.
    """


class BatchRejected(GroupError):
    """The state machine rejected some commands of a batch. All the others took effect.

    It is not a `Rejected`, which would say that nothing has changed. Its `__cause__` is the first
    rejection.

    Attributes:
        results: For each command in order, its result or its `Rejected`.
    """

    def __init__(self, message: str, *, results: Sequence[Any]) -> None:
        super().__init__(message)
        self.results = list(results)


class SequenceConflict(GroupError):
    """The session already used this sequence number for another command. This command was not applied."""


class SessionExpired(GroupError):
    """The group no longer knows the session. It applies no further commands of that session.

    Attributes:
        may_have_applied: False if the command that raised this error was certainly not applied.
    """

    def __init__(self, message: str, *, may_have_applied: bool = True) -> None:
        super().__init__(message)
        self.may_have_applied = may_have_applied


class ResultUnavailable(GroupError):
    """A session's command was applied, but its cached result could not be restored from a snapshot.

    Attributes:
        index: The log index at which the command was applied.
    """

    def __init__(self, message: str, *, index: int) -> None:
        super().__init__(message)
        self.index = index


class SessionFull(GroupError):
    """The command's sequence number is too far ahead of one that was reserved and never submitted.

    The command was not applied.
    """


class QueryError(GroupError):
    """A query failed.

    Attributes:
        query: The query as the caller submitted it.
    """

    def __init__(self, message: str, query: Any = None) -> None:
        super().__init__(message)
        self.query = query


class QueryOffline(QueryError):
    """The query could not be served with the requested consistency in time. Retrying is safe."""


class Compacted(GroupError):
    """The events after the requested revision are not in the history, so a watch cannot continue.

    Get the current revision, read the state again, and watch from that revision.
    """


class LockUnavailable(GroupError):
    """A lock or an election was not won within the timeout. The caller does not hold it."""


class LeaseLost(GroupError):
    """A lease has ended, or may have. Another process may hold the lock that depended on it."""


class VersionNotInForce(GroupError):
    """A command, query or argument is newer than the machine version in force. Nothing was applied."""


class UpgradeBlocked(GroupError):
    """`Group.upgrade` found members that are not known to run a newer machine version.

    Attributes:
        lagging: The version of each such member by its peer id, or None if it is not connected.
    """

    def __init__(self, message: str, *, lagging: Mapping[Any, int | None] | None = None) -> None:
        super().__init__(message)
        self.lagging: dict[bytes, int | None] = dict(lagging or {})


class MachineTooOld(GroupError):
    """This node's code is older than the machine version in force. The group stops on this node."""


class SchemaMismatch(GroupError):
    """This node's commands or state defaults differ from the log's or a peer's, in one machine version."""

    @classmethod
    def at(cls, version: int, difference: str) -> SchemaMismatch:
        """Return the error for a difference between two schemas of ``version``."""
        return cls(
            f"the commands of machine version {version} were changed: {difference}. Undo the "
            "change, or raise the machine's version and mark each addition with Since or since="
        )


class ApplyError(GroupError):
    """The state machine raised an exception while it applied a command or restored a snapshot.

    Attributes:
        index: The log index of the command, or of the snapshot's last entry.
    """

    def __init__(self, message: str, *, index: int) -> None:
        super().__init__(message)
        self.index = index


class JoinConflict(GroupError):
    """The group is already running on this node with another store or another state machine."""


class TooManyGroups(GroupError):
    """The node runs as many groups as its discovery entry can list."""


class GroupMismatch(GroupError):
    """This node has no log, and a peer with the same key and machine has other parameters or
    validators.

    Attributes:
        peer: The peer's id.
        differences: For each differing component of the group id, the value on this node and on the
            peer. Empty if the peer withheld its values because this node lacks a required ticket.
    """

    def __init__(
        self, message: str, *, peer: bytes, differences: Mapping[str, tuple[str, str]] | None = None
    ) -> None:
        super().__init__(message)
        self.peer = peer
        self.differences = dict(differences or {})


class WrongKey(GroupError):
    """A member refused a client, because none of its groups has the client's key."""


class MachineMismatch(GroupError):
    """A client's state machine has another signature than the members' machine."""


class AdminDisabled(GroupError):
    """A member refused an operator's change, because it sets ``[clients] allow_admin = false``."""


class UnknownMember(GroupError):
    """No member of the group has the id or the address that an operator named."""


class NoQuorum(GroupError):
    """An operator's change was not attempted, because the group has no leader or no quorum."""


class LastVoter(GroupError):
    """The only voter cannot leave, because that would end the cluster. See `leave(end_cluster=True)`."""


class ClusterLost(GroupError):
    """Acknowledged entries were lost, so this node accepts no commands or a wait cannot end.

    Either a majority of a volatile group restarted and lost its log, or this node's store was
    rolled back, or an awaited position belongs to a cluster that another has replaced. If no member
    has an entry that this node has applied, the group ends with this error.
    """


class GroupTerminated(GroupError):
    """The group has stopped on this node. If an error stopped it, `__cause__` holds that error."""


class Rejected(MosaikError):
    """A state machine refused a command or query. The caller receives the error; the group continues.

    Raise it, or a subclass, before the command changes any state. The caller receives a copy with the
    same class, arguments and attributes. A client in another process must have imported the subclass;
    otherwise it receives the nearest base class that it knows.
    """


class OutOfRange(Rejected, IndexError):
    """A collection has no such index, or is empty and cannot be popped. Nothing was changed."""


class InvalidArgument(Rejected, ValueError):
    """An argument of a collection's write is of the right type but invalid. Nothing was changed."""


class InternalError(MosaikError, AssertionError):
    """An internal invariant is broken. This is a bug in mosaik; please report it with the message."""
