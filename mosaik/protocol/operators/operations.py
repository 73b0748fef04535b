"""The operations that a member carries out for an operator: one class each, listed in `Operation`.

The fields are encoded by position, and the tag identifies the class on the wire.

These are only the messages, which an operator loads without a replica. `handlers` carries them out.
"""

from typing import Annotated, ClassVar, Final, Literal, Protocol

import msgspec

from mosaik.errors import ConfigError
from mosaik.primitives.ids import PeerId
from mosaik.protocol.identity.credential import CallerName
from mosaik.protocol.operators.row_messages import Condition
from mosaik.protocol.reports.tasks import TaskFilter

#: The most conditions of a search. A member tests each on every row.
MAX_CONDITIONS: Final = 64

_Code = Annotated[str, msgspec.Meta(max_length=64)]


class _Operation(msgspec.Struct, frozen=True, array_like=True):
    #: The member refuses it with `Offline` unless an entry could be committed now.
    needs_quorum: ClassVar[bool] = True
    #: True if the operation changes nothing, so a lost answer leaves no outcome in doubt.
    is_read: ClassVar[bool] = False


class GetStatus(_Operation, frozen=True, tag=0):
    """Report the member's view of the group."""

    is_read: ClassVar[bool] = True
    #: Always True. An operator that leaves it out runs mosaik 0.13, and is refused.
    knows_notices: bool = False
    #: Only a member that speaks version 8 reads these two. It withholds the problems that they do not name.
    knows_ephemeral_store: bool = True
    known_notices: Annotated[tuple[_Code, ...], msgspec.Meta(max_length=256)] = (
        "stranded_peer",
        "voters_dropped",
    )


class RemoveMember(_Operation, frozen=True, tag=1):
    """Remove a member that has stopped.

    One of two voters cannot be stopped first, because the other has no quorum alone. It is sent this
    operation itself, and leaves.
    """

    peer: PeerId


class TransferLeader(_Operation, frozen=True, tag=2):
    """Transfer leadership to a voter, or for None to the best one. The result is the new leader."""

    peer: PeerId | None


class TakeSnapshot(_Operation, frozen=True, tag=3):
    """Take a snapshot on the member."""

    needs_quorum: ClassVar[bool] = False


class Upgrade(_Operation, frozen=True, tag=4):
    """Switch the group to the newest machine version and schema that all members run."""


class Reconfigure(_Operation, frozen=True, tag=5):
    """Change settings of the group. The result has the values of all settings afterwards."""

    changes: Annotated[dict[str, int | float], msgspec.Meta(max_length=64)]


class TakeBackup(_Operation, frozen=True, tag=6):
    """Send a backup of the member's snapshot and committed entries; see `Group.backup`."""

    history: bool = False

    # The backup confirms the commit index itself, except in a cluster that has lost its log.
    needs_quorum: ClassVar[bool] = False


class ListTimers(_Operation, frozen=True, tag=7):
    """List the next ``limit`` timers (scheduled commands) of a `Machine`, in firing order."""

    limit: int

    is_read: ClassVar[bool] = True


class CancelTimer(_Operation, frozen=True, tag=8):
    """Remove the timer (scheduled command) with this key. The result says whether there was one."""

    key: str


class RetryTimer(_Operation, frozen=True, tag=10):
    """Make a timer whose command has failed fire again. The result says whether there was such a timer."""

    key: str


class GetSchema(_Operation, frozen=True, tag=9):
    """Report the machine's current schema, and the timers and tasks that would run one of ``commands``."""

    commands: tuple[str, ...] = ()

    is_read: ClassVar[bool] = True


class CheckRows(_Operation, frozen=True, tag=40):
    """Describe a stored row that the application's code with the schema ``declaration`` could not read."""

    declaration: bytes

    is_read: ClassVar[bool] = True


class ReadRow(_Operation, frozen=True, tag=41):
    """Send one row of a `Machine`. It needs the same rights as `TakeBackup`, which holds that row too."""

    attribute: str
    key: str

    is_read: ClassVar[bool] = True
    # The read confirms the commit index itself.
    needs_quorum: ClassVar[bool] = False

    def __repr__(self) -> str:  # It is logged, and a key may be personal data or a secret.
        return f"ReadRow({self.attribute!r})"


class FindRows(_Operation, frozen=True, tag=44):
    """Send the first rows of a `Machine`'s attribute that meet all conditions, with the rights of `ReadRow`.

    The blocks of the answer hold an `Excerpt` without rows, and then each `RowPage`. Each of these is a pair
    like the result of `ReadRow`, after its length. A member that has an encryption key searches only if one
    of ``proofs`` is made with it, because an error, or the size of the answer, tells something of the rows.
    """

    attribute: str
    conditions: tuple[Condition, ...] = ()
    limit: int | None = None
    send: Literal["rows", "ids", "count"] = "rows"
    proofs: Annotated[tuple[bytes, ...], msgspec.Meta(max_length=256)] = ()

    is_read: ClassVar[bool] = True
    needs_quorum: ClassVar[bool] = False

    def __post_init__(self) -> None:
        if len(self.conditions) > MAX_CONDITIONS:
            raise ConfigError(f"a search takes at most {MAX_CONDITIONS} conditions; give fewer")
        if self.limit is not None and not (type(self.limit) is int and 0 <= self.limit < 2**63):
            raise ConfigError(
                f"limit is {self.limit!r:.100}; give a number of rows, or None for all"
            )

    def __repr__(self) -> str:  # It is logged, and a value may be personal data.
        return f"FindRows({self.attribute!r})"


class Correction(_Operation, frozen=True):
    """The base class of the operations that need the right to correct rows. The member sets ``caller``."""

    edits: str
    caller: str = ""

    def __repr__(self) -> str:  # It is logged, and the edits may hold secrets.
        return f"{type(self).__name__}({getattr(self, 'reason', '')!r})"


class PreviewCorrection(Correction, frozen=True, tag=42):
    """Send the changes that some edits of a `Machine`'s rows would make."""

    is_read: ClassVar[bool] = True


class ApplyCorrection(Correction, frozen=True, tag=43):
    """Make the edits if their changes still have the hash of the preview. The result is the log index.

    ``key`` is an idempotency key. The hash alone would let a repeat through after the rows were changed back.
    """

    reason: str = ""
    expected: int = 0
    key: str = ""


class PreviewStep(PreviewCorrection, frozen=True, tag=46):
    """Send the first changes of one step of a bulk correction. ``edits`` is a `Step`, as JSON."""


class ApplyStep(ApplyCorrection, frozen=True, tag=47):
    """Make one step of a bulk correction. The result is the log index and the packed `StepResult`."""


class ListTasks(_Operation, frozen=True, tag=24):
    """List the first tasks of a `Machine` that match."""

    limit: int
    wanted: TaskFilter

    is_read: ClassVar[bool] = True


class RetryTasks(_Operation, frozen=True, tag=25):
    """Retry the failed tasks that match. The result is their number."""

    wanted: TaskFilter


class CancelTasks(_Operation, frozen=True, tag=26):
    """Cancel the tasks that match. The result is their number."""

    wanted: TaskFilter


class ReleaseTasks(_Operation, frozen=True, tag=27):
    """Let tasks run again in a restored group, where they wait because they may have run before.

    The result says whether they were waiting for that.
    """


class PauseTasks(_Operation, frozen=True, tag=28):
    """Pause the tasks of one task function. The result is False if they were paused already."""

    function: str


class ResumeTasks(_Operation, frozen=True, tag=29):
    """Resume the paused tasks of one task function. The result is False if they were not paused."""

    function: str


class BeginPurge(_Operation, frozen=True, tag=32):
    """Begin a purge, which erases deleted data from all members' files. The result is its log index."""

    backups: bool = False


class GetPurge(_Operation, frozen=True, tag=33):
    """Report the progress of the latest purge, which erases deleted data from all members' files."""

    is_read: ClassVar[bool] = True


class ForgetMember(_Operation, frozen=True, tag=34):
    """Stop purges, which erase deleted data from all files, from waiting for a former member.

    If ``peer`` is None, it applies to all former members that a purge counts but does not list.
    """

    peer: PeerId | None


class FinishKeyRotation(_Operation, frozen=True, tag=20):
    """Stop accepting the group keys that are older than the operator's.

    The result lists the members that were removed because they lack the new key.
    """


class Revoke(_Operation, frozen=True, tag=16):
    """Revoke all client credentials that were issued with this ``name``."""

    name: CallerName


#: The operations of the role "operator". All others need the newest group key itself.
ForCredentials = (
    GetStatus
    | RemoveMember
    | TransferLeader
    | TakeSnapshot
    | Upgrade
    | Reconfigure
    | TakeBackup
    | BeginPurge
    | GetPurge
    | ForgetMember
    | ListTimers
    | CancelTimer
    | RetryTimer
    | GetSchema
    | CheckRows
    | ReadRow
    | FindRows
    | PreviewCorrection
    | ApplyCorrection
    | PreviewStep
    | ApplyStep
    | ListTasks
    | RetryTasks
    | CancelTasks
    | ReleaseTasks
    | PauseTasks
    | ResumeTasks
)
Operation = ForCredentials | Revoke | FinishKeyRotation


class Perform(Protocol):
    """A function that carries out an operation: on a `Group`'s own node, or on an `Operator`'s member."""

    async def __call__[T](self, operation: Operation, result: type[T], /) -> T:
        """Return the operation's result, which has the type ``result``."""
        ...
