"""The errors that mosaik raises.

```text
MosaikError
├── ConfigError                   a setting, an argument, a handle or the node's key cannot be used
│   └── InvalidIdempotencyKey     the idempotency key or its scope is missing, too long or no text
├── CodecError                    bytes cannot be decoded, or a value cannot be encoded
│   └── FrameTooLarge             a message or value exceeds its size limit
├── StorageError                  a storage operation failed
│   ├── StorageUnavailable        a driver, permission, directory or server is missing
│   ├── InvalidBatch              the batch does not continue the log; nothing was written
│   ├── CorruptEntry              an acknowledged entry is corrupt or missing
│   ├── StorageFull               the disk is full; nothing was written
│   ├── StorageLocked             the store is already open
│   ├── StorageMismatch           the store has another owner, other parameters or another format
│   │   └── UnexpectedStore       the data directory records a different store
│   ├── StoragePoisoned           a write or sync failed; the store must be reopened
│   │   └── StorageLost           the connection to the database server was lost
│   ├── SnapshotUnavailable       a snapshot is missing, or its store cannot be used
│   ├── InvalidSnapshot           a snapshot is corrupt, truncated, foreign or too new
│   ├── NotRetained               an index or a time is outside the retained history
│   └── StorageClosed             the store was used after close()
├── NetworkError                  communication failed, or the listen address is unavailable
│   ├── DialError                 a connection could not be established
│   ├── LinkClosed                the connection was closed
│   └── ProtocolViolation         the peer sent an invalid message
├── InvalidTicket                 a peer's ticket was rejected
├── StreamClosed                  the producer or consumer of a stream is closed
├── GroupError                    an operation on a group failed or was refused
│   ├── Offline                   the request was not applied; retrying is safe
│   │   └── TooManyKeys           the share of idempotency keys is used up; repeats still work
│   ├── OutcomeUnknown            the request may have been applied
│   ├── BatchRejected             a batch was applied, and the machine rejected some of it
│   ├── ImportStopped             an import ended early; it says which rows were applied
│   ├── ResultUnavailable         the command was applied, but its result is no longer known
│   ├── QueryOffline              the query timed out; retrying is safe
│   ├── Compacted                 the events after a revision are no longer kept
│   ├── PurgeIncomplete           the purge that a task called has not erased everything
│   ├── LockUnavailable           the lock was not acquired in time
│   ├── LeaseLost                 the lease has ended, or may have
│   ├── VersionNotInForce         the request needs a newer machine version; it was not applied
│   │   └── AdditionNotInForce    it needs what not every member has; also a CommandFailed
│   ├── ApplyError                the state machine raised an exception
│   ├── GroupMismatch             the parameters, validators or machine differ from the group's
│   ├── WrongKey                  no group on the member has the client's key
│   ├── AdminDisabled             the member accepts no changes from operators
│   ├── UnknownMember             no member has this id or address
│   ├── ClusterLost               a volatile majority lost its log, or the store was rolled back
│   └── GroupTerminated           the group has stopped on this node
├── Rejected                      the state machine refused a command or query; the group continues
│   ├── DuplicateKey              two records would have the same key in a unique index
│   ├── IdempotencyConflict       the idempotency key was used for a different command
│   ├── RejectionUnavailable      the command was rejected, but its error is no longer known
│   ├── PermissionDenied          the caller's credential is insufficient, expired or revoked
│   └── InvalidRequest            a built-in machine or a collection refused the request
│       └── OutOfRange            a collection has no such index, or nothing to pop
├── CommandFailed                 the command raised an exception; it had no effect
│   └── TimeLimitExceeded         the command or query took too long
└── InternalError                 an invariant is broken: a bug in mosaik
```

A class exists only where a caller handles it differently. Messages state the condition, where it
occurred, and the remedy. If the application's code has raised on a member, the error's `__cause__` is a
`RemoteTraceback`.
"""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, Final

__all__ = [
    "AdminDisabled",
    "ApplyError",
    "BatchRejected",
    "ClusterLost",
    "CodecError",
    "CommandFailed",
    "TimeLimitExceeded",
    "AdditionNotInForce",
    "Compacted",
    "ConfigError",
    "CorruptEntry",
    "DialCause",
    "DialError",
    "FrameTooLarge",
    "GroupError",
    "GroupMismatch",
    "GroupTerminated",
    "IdempotencyConflict",
    "ImportStopped",
    "InternalError",
    "InvalidBatch",
    "InvalidIdempotencyKey",
    "InvalidRequest",
    "InvalidSnapshot",
    "InvalidTicket",
    "LeaseLost",
    "LinkClosed",
    "LockUnavailable",
    "MosaikError",
    "NetworkError",
    "NotRetained",
    "Offline",
    "OutOfRange",
    "OutcomeUnknown",
    "PermissionDenied",
    "ProtocolViolation",
    "PurgeIncomplete",
    "QueryOffline",
    "Rejected",
    "RejectionUnavailable",
    "RemoteTraceback",
    "DuplicateKey",
    "ResultUnavailable",
    "SnapshotUnavailable",
    "StorageClosed",
    "StorageError",
    "StorageFull",
    "StorageLocked",
    "StorageLost",
    "StorageMismatch",
    "StoragePoisoned",
    "StorageUnavailable",
    "StreamClosed",
    "TooManyKeys",
    "UnexpectedStore",
    "UnknownMember",
    "VersionNotInForce",
    "WrongKey",
]


class MosaikError(Exception):
    """The base class of all errors that mosaik raises."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle, (type(self), self.args), self.__dict__


def _unpickle(of: type[MosaikError], args: tuple[Any, ...]) -> MosaikError:
    """Rebuild an unpickled error without `__init__`, which would format the message a second time."""
    return of.__new__(of, *args)


class ConfigError(MosaikError, ValueError):
    """A setting or an argument cannot be used, and repeating the call will not help.

    The message names the setting or argument. The error is also raised for a key file or data directory
    that is missing, readable by other users or owned by another node, and a handle that is used outside its
    thread, event loop or process.
    """


class InvalidIdempotencyKey(ConfigError):
    """The idempotency key or its scope cannot be used. The command was not sent.

    A key has a scope if it is passed as the pair ``(scope, key)``. The key and the scope must each be a
    string of 1 to 1,024 characters, an `int` or a `UUID`.
    """


class CodecError(MosaikError, ValueError):
    """Bytes cannot be decoded as the expected type, or a value cannot be encoded."""


class FrameTooLarge(CodecError):
    """A message or an encoded value exceeds its size limit."""


class StorageError(MosaikError):
    """A storage operation failed.

    Attributes:
        url: The store's URL with its secrets masked, or empty if it is unknown.
        is_transient: True if the cause is known to be temporary. Even a group that is starting then waits
            and retries, instead of failing.
    """

    def __init__(self, message: str, *, url: str = "", is_transient: bool = False) -> None:
        suffix = f" [{url}]"  # A message that quotes another error may have it already.
        super().__init__(str(message).replace(suffix, "") + suffix if url else message)
        self.url = url
        self.is_transient = is_transient


class StorageUnavailable(StorageError):
    """The store cannot be opened because a driver, permission, directory or server is missing."""


class InvalidBatch(StorageError, ValueError):
    """A write to a store does not continue the log, as when it would leave a gap. Nothing was written."""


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

    It is also raised for a store whose format this version of mosaik does not read, and for a new group in
    a store that has reached its limit of logs.

    Attributes:
        part: The parameter that differs, among those that make up the group id, or empty if the whole store
            does not fit.
    """

    def __init__(self, message: str, *, part: str = "", url: str = "") -> None:
        super().__init__(message, url=url)
        self.part = part


class UnexpectedStore(StorageMismatch):
    """The store is missing, empty, or not the one that holds this node's log. No entry was written.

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


class StoragePoisoned(StorageError):
    """A write or sync failed. The contents of the disk are unknown until the store is reopened."""


class StorageLost(StoragePoisoned):
    """The connection to a database server was lost, or the server failed a write.

    The write's outcome is unknown.

    The store itself is not known to be faulty. A running node also reopens a store with this error
    after one of its files was deleted or replaced.
    """


class SnapshotUnavailable(StorageError):
    """A snapshot does not exist, or the snapshot store cannot be read or written."""


class InvalidSnapshot(StorageError):
    """A snapshot is corrupt, truncated, from another group, or in a newer format. It was not used."""


class NotRetained(StorageError):
    """The state at the requested log index or time is not among those that a member or a backup keeps.

    Attributes:
        first: The lowest index whose state is retained.
        last: The highest index whose state is retained.
    """

    def __init__(self, message: str, *, first: int = 0, last: int = 0) -> None:
        super().__init__(message)
        self.first = first
        self.last = last


class StorageClosed(StorageError):
    """The store was used after it was closed."""


class NetworkError(MosaikError):
    """Communication between two nodes failed, or the listen address is in use or not local."""


class DialCause(StrEnum):
    """The reason why a connection attempt failed.

    Attributes:
        DNS: Check the host name and the resolver.
        REFUSED: Check that the peer runs, and check its `listen` address and port.
        UNREACHABLE: Check the routes, and the peer's `advertise` address.
        TIMEOUT: Check the firewalls, and whether the host is down or stalled.
        TLS: Check whether another service uses the port, or a proxy terminates TLS.
        OTHER_NETWORK: Check the network name on both nodes.
        WRONG_PEER: Check whether another node has taken over the address, which is expected after a
            replacement. For a client, check whether the node belongs to another cluster.
        SELF: The address belongs to the dialing node itself. Check the peer's `advertise` address, unless
            this node has replaced that peer.
        OTHER: Read the error's message.
    """

    DNS = "dns"
    REFUSED = "refused"
    UNREACHABLE = "unreachable"
    TIMEOUT = "timeout"
    TLS = "tls"
    OTHER_NETWORK = "other network"
    WRONG_PEER = "wrong peer"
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
    """A ticket (the credential by which a group admits a node) was rejected, or a peer has no valid one.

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


class StreamClosed(MosaikError):
    """The producer or consumer of a stream is closed, or its node is."""


class GroupError(MosaikError):
    """An operation on a consensus group failed or was refused."""


class Offline(GroupError):
    """The commands, or an operator's change, were not applied and never will be. Retrying is safe.

    Attributes:
        commands: The commands as the caller submitted them.
    """

    def __init__(self, message: str, commands: Sequence[Any] = ()) -> None:
        super().__init__(message)
        self.commands = list(commands)


class TooManyKeys(Offline):
    """The command was not applied, because its idempotency key is new and there is no room for it.

    A group remembers a limited number of idempotency keys. The message says which limit was reached: that of
    the scope in a ``(scope, key)`` pair, that of the caller's credential, or that of the whole group. The key
    stays unused, and a retry succeeds once older keys have expired. A retry with a key that is already in use
    never raises this error.
    """


class OutcomeUnknown(GroupError):
    """The commands may or may not have been applied.

    The commands timed out, or the group dropped its record of the sender's commands (its session) while they
    were in flight, or the leader failed during `Group.feed`. A retry can apply them twice, unless it repeats
    an ``idempotency_key``.

    Attributes:
        commands: The commands as the caller submitted them.
    """

    def __init__(self, message: str, commands: Sequence[Any] = ()) -> None:
        super().__init__(message)
        self.commands = list(commands)


class BatchRejected(GroupError):
    """Some commands of a batch were rejected or failed. All the others took effect.

    This error is not a `Rejected`, because a `Rejected` means that nothing has changed. Its `__cause__` is
    the first error in `results`.

    Attributes:
        results: For each command in order, its result, its `Rejected` or its `CommandFailed`.
            A `ResultUnavailable` stands for a result that was not kept.
    """

    def __init__(self, message: str, *, results: Sequence[Any]) -> None:
        super().__init__(message)
        self.results = list(results)


class ImportStopped(GroupError):
    """A bulk import with ``execute_each`` has ended early. `__cause__` is the error that stopped it, if any.

    A row is an item of the iterable. Rows count from 1, including those that were skipped.

    Attributes:
        skip: The number to pass as ``skip`` to continue the import. Every row up to this number was
            applied, skipped or passed to ``on_rejected``, unless it is in `failed` or `in_doubt`. No later
            row was applied, unless it is in `in_doubt`.
        failed: The error of each row that was invalid, was rejected or has failed. These rows had no effect.
        in_doubt: The rows that may have been applied, or may still be, in ascending order.
    """

    def __init__(
        self, message: str, *, skip: int, failed: Mapping[int, Exception], in_doubt: Sequence[int]
    ) -> None:
        super().__init__(message)
        self.skip = skip
        self.failed = dict(failed)
        self.in_doubt = list(in_doubt)


class ResultUnavailable(GroupError):
    """The command was applied, but its result cannot be returned.

    Either the call is a retry and the group no longer has the first result, or the result cannot be sent or
    copied. A command that was rejected raises `RejectionUnavailable` instead.

    Attributes:
        index: The log index at or before which the command was applied.
    """

    def __init__(self, message: str, *, index: int) -> None:
        super().__init__(message)
        self.index = index


class QueryOffline(GroupError):
    """The query could not be served with the requested consistency in time. Retrying is safe.

    Attributes:
        query: The query as the caller submitted it.
    """

    def __init__(self, message: str, query: Any = None) -> None:
        super().__init__(message)
        self.query = query


class Compacted(GroupError):
    """A watch cannot continue, because the events after its revision (its position) are no longer kept.

    Get the current revision, read the state again, and watch from that revision.
    """


class PurgeIncomplete(GroupError):
    """A task called `purge` to erase deleted data from all logs and snapshots, and not all of it was erased.

    The message says why, with the remedies. Unless the task catches this error, the task fails without a
    retry, because each retry would delete the history of events again, and rewrite every store.
    """


class LockUnavailable(GroupError):
    """A lock or an election was not won within the timeout. The caller does not hold it."""


class LeaseLost(GroupError):
    """A lease has expired or was ended, or may have expired. Another process may now hold its lock."""


class VersionNotInForce(GroupError):
    """A command, query or argument needs a newer state machine version than the group uses.

    Nothing was applied. `Group.upgrade` raises this error while some members are not known to run the newer
    version, if `Machine.migrate` raises, and while the setting `safe_mode` is on. A client also gets it for a
    kind of request that the member's release of mosaik does not know.

    Attributes:
        is_retired: The call is known to use a command, argument or field that was removed from the machine,
            so no retry can help. A `Client` does not set this attribute for a query.
    """

    is_retired: bool = False


class ApplyError(GroupError):
    """The state machine raised an exception while it applied a command or restored a snapshot.

    The group ends on that node. A `Machine` causes this error only in ``on_new_cluster`` or ``migrate`` at
    the start of a cluster, or with its snapshot. An exception in a command of a `Machine` raises
    `CommandFailed` instead.

    Attributes:
        index: The log index of the command, or of the snapshot's last entry.
    """

    def __init__(self, message: str, *, index: int) -> None:
        super().__init__(message)
        self.index = index


#: Only a plain `StateMachine` meets this. The schema of a `Machine` gives a remedy for each change.
SCHEMA_REMEDY = (
    "Undo the change, because a StateMachine must still read the commands of that version. To add "
    "something, raise the version in the body of the class, as in `version = 2`, and mark the "
    "addition with that number: a field as in `note: Annotated[int, Since(2)] = 0`, a command or a "
    "Literal as in `Old | Annotated[New, Since(2)]`, and a member of an enum in `__since__`"
)


class GroupMismatch(GroupError):
    """This node or client does not fit the group. Correct its settings or its code.

    Either a node without a log found a peer with the same key and machine but other parameters or ticket
    validators, or the state machine differs: it has another `signature`, it is older than the version that
    the group uses, or it has a change that must be marked in the code, such as a rename. `mosaik schema
    check` lists such changes.

    Attributes:
        peer: The id of the peer with other parameters or validators. Empty if the machine differs.
        differences: For each differing component of the group id, the value on this node and on the
            peer. Empty if the peer withheld its values because this node lacks a required ticket.
    """

    def __init__(
        self,
        message: str,
        *,
        peer: bytes = b"",
        differences: Mapping[str, tuple[str, str]] | None = None,
    ) -> None:
        super().__init__(message)
        self.peer = peer
        self.differences = dict(differences or {})

    @classmethod
    def at(cls, version: int, difference: str) -> GroupMismatch:
        """Return the error for a difference between two schemas of machine version ``version``."""
        return cls(
            f"the commands of machine version {version} were changed: {difference}. {SCHEMA_REMEDY}"
        )


class WrongKey(GroupError):
    """A member refused a client, because none of its groups has the client's key or issued its credential."""


class AdminDisabled(GroupError):
    """A member refused a change or a backup, because it sets ``[clients] allow_admin = false``."""


class UnknownMember(GroupError):
    """No member of the group has the id or the address that an operator named."""


class ClusterLost(GroupError):
    """Acknowledged entries were lost, so this node accepts no commands or a wait cannot end.

    There are three causes. A majority of a group that keeps its log only in memory restarted and lost the
    log. Or this node's store was rolled back to an earlier state. Or the caller waits for a position in a log
    that was replaced when the group started over with a new log. If no member has an entry that this node has
    applied, the group ends with this error.

    Attributes:
        is_in_doubt: The call may have taken effect. It is False for a query, a wait, and a command that was
            never sent.
    """

    is_in_doubt: bool = True


class GroupTerminated(GroupError):
    """The group has stopped on this node. If an error stopped it, `__cause__` holds that error.

    Attributes:
        is_in_doubt: The call may have taken effect. It is False for a query, a wait, and a command that was
            never sent.
    """

    is_in_doubt: bool = True


class Rejected(MosaikError):
    """A state machine refused a command or query. The caller receives the error; the group continues.

    Raise it or a subclass. A `Machine` then discards the command's changes, but a `StateMachine` must
    raise it before it changes any state. The caller receives a copy with the same class, arguments and
    attributes. A client in another process must have imported the subclass; otherwise it receives the
    nearest base class that it knows. A `Machine` lists each subclass that has attributes in ``rejections=``.
    """


class DuplicateKey(Rejected):
    """Two records would have the same key in a unique `IndexOf`. The command had no effect.

    Attributes:
        index: The name of the index's attribute.
        value: The field's value that both records have, or a tuple if the index has several fields.
        keys: The key of the record that is already in the index, and the key of the other record.
    """

    def __init__(
        self, message: str, *, index: str = "", value: Any = None, keys: tuple[Any, ...] = ()
    ) -> None:
        super().__init__(message)
        self.index = index
        self.value = value
        self.keys = keys


class IdempotencyConflict(Rejected):
    """The idempotency key was used for a different command. This command was not applied.

    Usually a retry has computed a new value for an argument. The message names the command's fields that
    have a default factory, such as `uuid4`.
    """


class RejectionUnavailable(Rejected):
    """The command was rejected or has failed, but its original error cannot be returned.

    Either the call is a retry and the group no longer has the first error, or that error cannot be read. The
    command had no effect. A command that was applied raises `ResultUnavailable` instead.
    """


class PermissionDenied(Rejected):
    """A member refused a client's credential or request. The request had no effect.

    A state machine may raise it too, after it has examined `ApplyContext.caller`.

    Attributes:
        reason: "insufficient" if the credential does not cover the request, "expired" or "revoked".
    """

    def __init__(self, message: str, reason: str = "insufficient") -> None:
        super().__init__(message)
        self.reason = reason


class RemoteTraceback(Exception):
    """The place on a member where a command or query raised an exception.

    A `RemoteTraceback` is never raised itself. It is the `__cause__` of the error that the caller gets.

    Attributes:
        node: The short id of the member that ran the code, and its name if it has one.
        index: The log index of the command, or of the state that the query read. None if there is none.
        frames: The traceback as text, in at most 4 KiB, without local variables and mosaik's own frames.
            It is empty for a caller with a `Credential`.
    """

    def __init__(self, node: str, index: int | None, frames: str) -> None:
        super().__init__(node, index, frames)
        self.node = node
        self.index = index
        self.frames = frames

    def __str__(self) -> str:
        position = "" if self.index is None else f", at log index {self.index}"
        return f"on node {self.node}{position}\n{self.frames}".rstrip()


class CommandFailed(MosaikError):
    """A command of a `Machine` raised an unexpected exception or exceeded a limit. It had no effect.

    This error is not a `Rejected`, because the machine did not decide to refuse the command: the command
    may succeed when it is sent again, also with the same idempotency key. The message has the exception's
    type and text, and `__cause__` is a `RemoteTraceback`. The leader logs the traceback too. The group
    continues.
    """

    def __setstate__(self, state: dict[str, Any] | None, /) -> None:
        # Only arguments and attributes are encoded, so a copy gets its cause from those.
        vars(self).update(state or {})
        if state and state.keys() >= {"_node", "_index", "_frames"}:
            self.__cause__ = RemoteTraceback(state["_node"], state["_index"], state["_frames"])


class TimeLimitExceeded(CommandFailed):
    """A command or query of a `Machine` would block its member for too long. It had no effect.

    A command may take a quarter of ``election_timeout`` in CPU time, and at least 0.1 seconds. Touch fewer
    rows per call, as with `Table.range`, or raise the timeout with `Group.reconfigure`. A query has that
    limit only if it touches a `Local` attribute. Otherwise it gets this error if it gathers too much.

    With any machine, a client also gets this error for a query that blocks the members for so long that
    they seem to be down.
    """


class AdditionNotInForce(VersionNotInForce, CommandFailed):
    """A command of a `Machine` uses new code that not every member runs yet. It had no effect.

    The message names what is missing: a command, an argument, an attribute, a field, or a member of an enum
    or a union. Send the command again after the rollout, also with the same idempotency key. Catch this
    error as `VersionNotInForce`. It is also raised for something that was removed or retired; in that case,
    update the caller.

    A call that the old code has too, and that merely stores something new or reads a new index, waits for the
    upgrade instead, unless an operator must start that upgrade.
    """

    @classmethod
    def of(cls, reason: str) -> AdditionNotInForce:
        """Return the error for a ``reason`` that names the addition, as in "it stores Order.note"."""
        return cls(
            f"not applied: {reason}, which is not in force yet. Once every member has the new code, "
            "`mosaik upgrade` or group.upgrade() puts it in force, or says what blocks it"
        )


#: The errors that take the place of a command's result: in a batch, a session, the log and a reply.
ErrorResult = Rejected | CommandFailed
ERROR_RESULTS: Final = (Rejected, CommandFailed)


class InvalidRequest(Rejected):
    """A built-in machine or a collection refused a request. Nothing was changed.

    Unlike the message of an application's `Rejected`, this error's message is not meant for end users.
    """


class OutOfRange(InvalidRequest, IndexError):
    """A collection has no such index, or is empty and cannot be popped. Nothing was changed."""


class InternalError(MosaikError, AssertionError):
    """An internal invariant is broken. This is a bug in mosaik; please report it with the message."""
