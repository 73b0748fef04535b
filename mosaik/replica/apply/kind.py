"""`MachineKind`: all that the replica knows about how a state machine is replicated.

Theory of operation
-------------------
There are two kinds. A `StateMachine` is *replayed*: the log holds its commands, and every member runs them
(`replay`). A `Machine` replicates *effects*: the leader runs a command, and the log holds what it changed
(`mosaik.machines.machine.replication`). They differ in three parts, which the kind supplies:

=================  =====================================================================================
`MachineCode`      compares this node's code with the specs in the log.
`ReplicaExecutor`  applies committed entries on every member.
`Leader`           appends commands and versions, and runs timers and tasks, while this node is the leader.
=================  =====================================================================================

`MachineHost` gets the kind once, when the group starts. Sessions, events, snapshots and the activation of
versions are the same for both kinds, and are not behind this interface.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, NamedTuple, Protocol

from mosaik.consensus import Consensus, Submit
from mosaik.errors import ApplyError
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.replica.apply.applier import Applier, ReplicaParts
from mosaik.replica.apply.row_storage import Paging
from mosaik.replica.apply.sweep_reports import SweepReport
from mosaik.replica.apply.task_reports import TaskFilter, TaskHealth, TaskReport
from mosaik.replica.port import CorePort, Reply
from mosaik.state_machine.protocol.context import ApplyContext

#: Submits a command as a caller on this node would. It raises `Offline`.
Propose = Callable[[Any], asyncio.Future[Any]]


class Hindrance(NamedTuple):
    """Why the leader's code cannot run a command that worked before. The reason quotes no data.

    Attributes:
        is_unreadable: It has met a row that the code cannot read.
        is_for_other_code: It waits only if a voter with better code can lead, and otherwise just fails.
    """

    reason: str
    is_unreadable: bool = False
    is_for_other_code: bool = False


#: Gets a hindrance and whether the command can wait, and returns True if it must; see `versions.deferral`.
Defer = Callable[[Hindrance, bool], bool]


class TaskRunner(Protocol):
    """The functions of tasks that run on this node."""

    def has_runs(self) -> bool:
        """Return True if a task is running, or if its start has been proposed."""
        ...

    def holding_starts(self) -> AbstractContextManager[None]:
        """Start no task within this block."""
        ...

    def leasing_runs(self) -> AbstractAsyncContextManager[None]:
        """Start no task within this block, and go on with the runs if the leadership ends in it."""
        ...

    def stop(self) -> None:
        """Cancel all runs, because the group has ended on this node."""
        ...

    async def wait_until_idle(self, timeout: float) -> None:
        """Wait up to so many seconds for the runs to end, unless this node cannot serve as the leader."""
        ...

    async def drain(self, timeout: float) -> None:
        """Do `wait_until_idle`, and then hand over the remaining runs. Starts must be held."""
        ...

    async def close(self, timeout: float) -> None:
        """Start no task ever again, and `drain`."""
        ...

    def hung_functions(self) -> dict[str, int]:
        """Count by name the functions that were told to stop a while ago, and still run."""
        ...

    def waiting_functions(self) -> dict[str, str]:
        """Return the functions whose processes would run another release, each with a file that differs."""
        ...

    def delaying_functions(self) -> list[str]:
        """Return the names of the functions that ran on threads while the event loop was late."""
        ...


class Upgrade(NamedTuple):
    """A machine version for the leader to put in force, with the callbacks that report the outcome.

    Attributes:
        spec: The payload of the ``VERSION`` entry.
        on_refused: Called if the core did not append that entry.
        on_failed: Called if the leader's migration raised.
        confirm: Called at the end of the leader's migration, which is discarded if it returns False.
    """

    version: int
    spec: bytes
    on_refused: Callable[[], None]
    on_failed: Callable[[ApplyError], None]
    confirm: Callable[[], bool]


class Obstacle(NamedTuple):
    """Why a spec has to wait, although all members agree on it."""

    reason: str
    needs_operator: bool = False


class Leader(Protocol):
    """Turns commands and upgrades into log entries while this node leads. It is idle otherwise."""

    @property
    def runs_migrations(self) -> bool:
        """True if `upgrade` converts the state before it appends the version, which may take long."""
        ...

    def submit(
        self, payloads: Sequence[bytes], reply: Callable[[Reply], None], *, is_forwarded: bool
    ) -> None:
        """Append valid commands. ``reply`` gets one answer for each part of them, in order."""
        ...

    def on_client_commands(self) -> None:
        """Note that the next commands include those of clients. This affects speed only."""
        ...

    def prepare_for(self, spec: MachineSpec) -> Obstacle | None:
        """Start or continue the work that precedes a spec while commands go on, and end any other.

        Return None once `upgrade` may follow.
        """
        ...

    def sweeps(self) -> list[SweepReport]:
        """Return the work on all rows, mosaik's own first. Any member can, while its state is readable."""
        ...

    def upgrade(self, upgrade: Upgrade) -> None:
        """Append a version, unless the leadership ends first."""
        ...

    def evaluate(self, core: Consensus, now: float, wall_ms: int) -> Submit | None:
        """Return an input that must come first in the core's step with these clocks, if there is one."""
        ...

    def follow_leadership(self) -> None:
        """Start or stop leading as the port's view says. Call it whenever that may have changed."""
        ...

    def schedule_work(self) -> None:
        """Propose the timers and tasks that are due, and request the turns that are needed."""
        ...

    def on_applied(self) -> None:
        """Do `schedule_work` after entries were applied."""
        ...

    @property
    def task_runner(self) -> TaskRunner | None:
        """None if the machine declares no task."""
        ...

    def on_state_replaced(self) -> None:
        """Discard all that was derived from the applied state."""
        ...


class ListedTimer(NamedTuple):
    """The fields of a `TimerReport`."""

    key: str
    due_ms: int
    command: str
    failures: int
    error: str


class Schedule(Protocol):
    """The timers that an operator can list, retry and cancel."""

    def timers(self) -> Iterable[ListedTimer]:
        """Return the timers in firing order."""
        ...

    async def find_holders(self, commands: Collection[str]) -> dict[str, str]:
        """Return a timer's key or an enqueued task's id for each of these calls that one of them holds."""
        ...

    def cancellation(self, key: str) -> object:
        """Return the command that removes a timer. Raise `ConfigError` for an invalid key."""
        ...

    def retry(self, key: str) -> object:
        """Return the command that makes a failed timer due. Raise `ConfigError` for an invalid key."""
        ...

    def stopped_schema_work(self) -> list[str]:
        """Return the keys of the failed timers that build an index or delete retired values."""
        ...


class TaskAccess(Protocol):
    """The applied tasks, for an operator. Call a method before the next entry is applied.

    Each command's result is the number of tasks concerned.
    Where there is nothing to change, there is no command, so a group without tasks logs nothing new.
    """

    async def reports(self, wanted: TaskFilter, limit: int) -> list[TaskReport]:
        """Return the first tasks that match, in the order of enqueueing."""
        ...

    def health(self) -> TaskHealth | None:
        """Sum the tasks up without reading them all. Return None if the machine has never had any."""
        ...

    async def retries(self, wanted: TaskFilter) -> list[object]:
        """Return the commands that retry failed tasks."""
        ...

    async def cancellations(self, wanted: TaskFilter) -> list[object]:
        """Return the commands that cancel tasks."""
        ...

    def pause(self, function: str, *, is_paused: bool) -> list[object]:
        """Return the commands that pause or resume a function."""
        ...

    def release(self) -> list[object]:
        """Return the commands that end the hold after a restore."""
        ...


class UnfinishedWork(NamedTuple):
    """What a purge must know about sweeps, timers and tasks.

    Attributes:
        commands: They drop the keys and errors that the work does not need.
        failures: The failed timers and tasks, in words that quote no data and with their remedies.
    """

    commands: list[object]
    failures: list[str]


class MachineKind(ReplicaParts, Protocol):
    """One state machine, with the parts that replicate it."""

    @property
    def paging(self) -> Paging | None:
        """The machine's rows, or None if this kind has none."""
        ...

    @property
    def log_weight(self) -> int:
        """How many times the bytes of a small entry count towards the next snapshot."""
        ...

    def join(
        self,
        port: CorePort,
        applier: Applier,
        propose: Propose,
        query_context: Callable[[], ApplyContext],
        defer: Defer,
    ) -> Leader:
        """Connect the machine to its group. Call it once."""
        ...

    def schedule(self) -> Schedule:
        """Return the machine's named timers. Raise `ConfigError` if this kind has none."""
        ...

    def failed_timers(self) -> Iterable[ListedTimer]:
        """Return the timers that wait for another attempt, in firing order, without those of sweeps."""
        ...

    async def unfinished_work(self) -> UnfinishedWork:
        """Search the applied state, which must be readable, before a purge."""
        ...

    def tasks(self, now_ms: int, *, is_safe_mode: bool) -> TaskAccess | None:
        """Return the machine's tasks at a log time, or None if this kind has none."""
        ...
