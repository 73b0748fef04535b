"""Every error mosaik raises, in one tree.

::

    MosaikError
    ├── ConfigError                   a setting is missing, misspelt or out of range
    ├── CodecError                    bytes that do not decode, a value that does not encode
    │   └── FrameTooLarge             longer than the limit of the place it arrived at
    ├── StorageError                  carries ``url``, the store it happened in
    │   ├── UnknownScheme             no backend is registered for the URL's scheme
    │   ├── StorageUnavailable        missing driver, permission, directory or server
    │   ├── InvalidBatch              the batch does not fit the log; nothing was written
    │   ├── CorruptEntry              an entry is damaged or missing; carries ``index``, ``reason``
    │   ├── StorageFull               refused before anything was written; may be retried
    │   ├── StorageLocked             another opener holds the store
    │   ├── StorageMismatch           the store belongs to another node, group or parameters
    │   │   └── UnexpectedStore       it is not the store that the data directory records
    │   ├── StorageFormatTooNew       written by a newer mosaik
    │   ├── StoragePoisoned           a write or sync failed; this opening acknowledges nothing more
    │   │   └── StorageLost           the connection to a store on a server was lost
    │   └── StorageClosed             used after ``close()``
    ├── NetworkError
    │   ├── BindError                 the address is in use or not ours
    │   ├── DialError                 no link was established; carries ``cause``
    │   ├── LinkClosed                the other side closed; carries ``reason``
    │   └── ProtocolViolation         the peer sent what the protocol does not allow
    ├── InvalidTicket                 a peer's ticket is not accepted; carries ``reason``, ``retry_at``
    ├── IdentityError                 the node's key or data directory cannot be used
    ├── GroupError
    │   ├── CommandError              carries ``commands``, as they were given
    │   │   ├── NoCommands            an empty batch
    │   │   ├── Offline               certainly not done; may be sent again
    │   │   └── OutcomeUnknown        done or not done; nobody here can tell
    │   ├── SequenceConflict               a session's number has been another command's; this one is not applied
    │   ├── SessionExpired            the replicas forgot the session; nothing of it is applied now
    │   ├── SessionFull               a number reserved long before has to be given first; not done
    │   ├── QueryError                carries ``query``
    │   │   └── QueryOffline          not answered; may be asked again
    │   ├── ApplyError                the state machine's handler raised
    │   ├── JoinConflict              this group is running here with other parts
    │   ├── GroupMismatch             a peer has other parameters or validators; carries ``differences``
    │   ├── LastVoter                 leaving would end the history
    │   ├── ClusterLost               a majority of a volatile group forgot, or this store was rolled back
    │   └── GroupTerminated           the group has ended; ``__cause__`` says why
    └── InternalError                 a broken invariant: a bug in mosaik, please report it

A message names what happened, where, and the cure. Nothing here is raised for control flow.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any

__all__ = [
    "ApplyError",
    "BindError",
    "ClusterLost",
    "CodecError",
    "CommandError",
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
    "InvalidBatch",
    "InvalidTicket",
    "JoinConflict",
    "LastVoter",
    "LinkClosed",
    "MosaikError",
    "NetworkError",
    "NoCommands",
    "Offline",
    "OutcomeUnknown",
    "ProtocolViolation",
    "QueryError",
    "QueryOffline",
    "SequenceConflict",
    "SessionExpired",
    "SessionFull",
    "StorageClosed",
    "StorageError",
    "StorageFormatTooNew",
    "StorageFull",
    "StorageLocked",
    "StorageLost",
    "StorageMismatch",
    "StoragePoisoned",
    "StorageUnavailable",
    "UnexpectedStore",
    "UnknownScheme",
]


class MosaikError(Exception):
    """The root of every error that mosaik raises on purpose."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _again, (type(self), self.args), self.__dict__


def _again(of: type[MosaikError], args: tuple[Any, ...]) -> MosaikError:
    """An error from a pickle, not initialised: that makes the message of what is not in ``args``."""
    return of.__new__(of, *args)


class ConfigError(MosaikError, ValueError):
    """A setting is missing, misspelt or out of range; the message names it and the nearest right one."""


class CodecError(MosaikError, ValueError):
    """Bytes that do not decode into what was expected, or a value that does not encode."""


class FrameTooLarge(CodecError):
    """A message is longer than the place it arrived at allows."""


class StorageError(MosaikError):
    """Something went wrong in or with a store.

    Attributes:
        url: the store, with any password hidden; empty where it is not known.
    """

    def __init__(self, message: str, *, url: str = "") -> None:
        super().__init__(f"{message} [{url}]" if url else message)
        self.url = url


class UnknownScheme(StorageError, ValueError):
    """No installed backend answers to the scheme of a storage URL."""


class StorageUnavailable(StorageError):
    """The store cannot be reached: a driver, permission, directory or server is missing."""


class InvalidBatch(StorageError, ValueError):
    """A batch does not fit the log it was written to. Nothing was written."""


class CorruptEntry(StorageError):
    """An acknowledged entry is damaged or missing.

    Attributes:
        index: the log index of the first entry that is not what was written; 0 when the store itself is
            damaged and nobody can tell which entries are.
        reason: what is wrong with it.
    """

    def __init__(self, index: int, reason: str, *, url: str = "") -> None:
        what = f"entry {index}" if index else "the store"
        super().__init__(f"{what} is damaged: {reason}", url=url)
        self.index = index
        self.reason = reason


class StorageFull(StorageError):
    """The disk, quota or map is full. Refused before anything was written; the write may be retried."""


class StorageLocked(StorageError):
    """Another process, or another opening in this one, holds the store."""


class StorageMismatch(StorageError):
    """The store belongs to another node, another group, or the same group under other parameters.

    Attributes:
        part: the named part that differs; empty when the whole store is somebody else's.
    """

    def __init__(self, message: str, *, part: str = "", url: str = "") -> None:
        super().__init__(message, url=url)
        self.part = part


class UnexpectedStore(StorageMismatch):
    """The store is missing, empty, or not the one that holds this node's log. No log was created.

    Attributes:
        expected: the URL of the store that holds the log, without secrets; empty if it is not known.
        found: what was found instead.
    """

    def __init__(
        self, message: str, *, expected: str = "", found: str = "", part: str = "store"
    ) -> None:
        super().__init__(message, part=part)
        self.expected = expected
        self.found = found


class StorageFormatTooNew(StorageError):
    """The store was written by a newer version of mosaik than this one."""


class StoragePoisoned(StorageError):
    """A write or a sync failed, so what the disk holds is unknown until the store is opened again."""


class StorageLost(StoragePoisoned):
    """The connection to a store was lost, and with it the outcome of what was under way. Nothing says that
    anything is wrong with the store itself."""


class StorageClosed(StorageError):
    """The store was used after it was closed."""


class NetworkError(MosaikError):
    """Something went wrong between two nodes."""


class BindError(NetworkError):
    """The address to listen on is in use, or does not belong to this machine."""


class DialCause(StrEnum):
    """Why a dial failed."""

    DNS = "dns"
    REFUSED = "refused"
    UNREACHABLE = "unreachable"
    TIMEOUT = "timeout"
    TLS = "tls"
    OTHER_NETWORK = "other network"
    WRONG_PEER = "wrong peer"
    #: The address leads to the dialling node itself.
    SELF = "self"
    OTHER = "other"


class DialError(NetworkError):
    """No peer answered at an address in time, or a peer other than the expected one did.

    Attributes:
        cause: the kind of failure. For a name with several hosts it is that of one of them.
    """

    def __init__(self, message: str, cause: DialCause = DialCause.OTHER) -> None:
        super().__init__(message)
        self.cause = cause


class LinkClosed(NetworkError):
    """A link has ended.

    Attributes:
        code: the close reason's number (see ``mosaik.transport.CloseReason``).
        reason: what the side that closed it said.
    """

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(f"the link closed: {reason} ({code})")
        self.code = code
        self.reason = reason


class ProtocolViolation(NetworkError):
    """A peer sent something that the protocol does not allow; its link is closed."""


class InvalidTicket(MosaikError):
    """A ticket is not accepted, or a peer has none that is.

    Attributes:
        reason: what is wrong, for our own log. The peer is never told: it could search for a way in.
        retry_at: when the same ticket may become valid, in seconds since 1970; None if it never will.
    """

    def __init__(self, reason: str, *, retry_at: float | None = None) -> None:
        super().__init__(reason)
        self.reason = reason
        self.retry_at = retry_at


class IdentityError(MosaikError):
    """The node's key or data directory is missing, readable by others, or belongs to another node."""


class GroupError(MosaikError):
    """Something went wrong in a consensus group."""


class CommandError(GroupError):
    """Commands did not succeed.

    Attributes:
        commands: what was given, so that the caller may send it again.
    """

    def __init__(self, message: str, commands: Sequence[Any] = ()) -> None:
        super().__init__(message)
        self.commands = list(commands)


class NoCommands(CommandError, ValueError):
    """An empty batch of commands was given."""


class Offline(CommandError):
    """The commands were certainly not done and will not be; they may be sent again."""


class OutcomeUnknown(CommandError):
    """The leader changed or fell silent in flight: the commands may or may not have been applied."""


class SequenceConflict(GroupError):
    """The number that a session's command was given under has been another command's; it was not applied."""


class SessionExpired(GroupError):
    """The replicas have forgotten a session; a command that was given in it now is not applied."""


class SessionFull(GroupError):
    """A session's command is too far ahead of one whose number was reserved and that was not given yet.

    It was certainly not done.
    """


class QueryError(GroupError):
    """A query was not answered.

    Attributes:
        query: the question as it was given.
    """

    def __init__(self, message: str, query: Any = None) -> None:
        super().__init__(message)
        self.query = query


class QueryOffline(QueryError):
    """No answer with the asked consistency could be had in time; the query may be repeated."""


class ApplyError(GroupError):
    """The state machine's own code raised while it applied a committed command.

    Attributes:
        index: the log index of the command.
    """

    def __init__(self, message: str, *, index: int) -> None:
        super().__init__(message)
        self.index = index


class JoinConflict(GroupError):
    """The group is already running on this node with another store or another state machine."""


class GroupMismatch(GroupError):
    """This node has no log, and a peer runs its machine under its key with other parameters or validators.

    Attributes:
        peer: the peer's id.
        differences: for each differing component of the group id, the value on this node and on the peer.
            Empty if the peer withheld its values because this node lacks a ticket that it requires.
    """

    def __init__(
        self, message: str, *, peer: bytes, differences: Mapping[str, tuple[str, str]] | None = None
    ) -> None:
        super().__init__(message)
        self.peer = peer
        self.differences = dict(differences or {})


class LastVoter(GroupError):
    """The only voter cannot leave: that would end the history. See ``leave(end_cluster=True)``."""


class ClusterLost(GroupError):
    """This node takes no more commands, as a history is lost: a majority of a volatile group forgot what had
    been acknowledged, or this node's own store was rolled back."""


class GroupTerminated(GroupError):
    """The group has ended on this node; ``__cause__`` holds the error that ended it, if one did."""


class InternalError(MosaikError, AssertionError):
    """An invariant of mosaik itself is broken. This is a bug; please report it with the message."""
