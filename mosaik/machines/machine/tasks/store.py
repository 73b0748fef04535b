"""Store a `Machine`'s tasks in its replicated `Rows`, without using the application's classes.

Three collections hold them. One has the state of each task in the order of enqueueing, and finds it by id.
One has the encoded calls, so that a change of state does not log the arguments again. The third is an index,
whose sort keys are a function of the states; see `_index_rows`.

Three more hold the commands that tasks have returned and that wait for a retry, the paused functions, and the
leases of former leaders. Each collection is defined when it gets its first row.
"""

from bisect import bisect_left
from collections.abc import Iterator
from datetime import UTC, datetime
from enum import IntEnum
from typing import Any, Final, NamedTuple
from weakref import ref
from zoneinfo import ZoneInfo

import msgspec

from mosaik.machines.machine.rows.collection import Collection, Columns
from mosaik.machines.machine.rows.store import (
    DEFINE,
    DELETE,
    DROP,
    INDEXED,
    PUT,
    SORTED,
    VALUE,
    Change,
    Rows,
)
from mosaik.machines.machine.tasks.cron import Cron
from mosaik.state_machine.protocol.error_site import ErrorSite

STATES: Final = "@tasks"
CALLS: Final = "@task_calls"
_INDEX: Final = "@task_index"
_HELD: Final = "@tasks_held"
_COMMANDS: Final = "@task_commands"
_PAUSED: Final = "@tasks_paused"
_LEASES: Final = "@task_leases"
#: The bytes that each task counts towards the limit, in addition to its cells.
_OVERHEAD: Final = 256
_NO_ROWS: Final = Collection(is_indexed=True)

# The first byte of each part of the index. These are part of the log format.
_READY: Final = b"d"
_RUNNING: Final = b"r"
_SUSPECT_READY: Final = b"D"
_SUSPECT_RUNNING: Final = b"R"
_FAILED: Final = b"f"
_PERIODIC: Final = b"p"
_QUEUED: Final = b"q"
_KEY_UNSTARTED: Final = b"k"
_KEY_STARTED: Final = b"K"
_KEY_REPLACED: Final = b"S"
_NAME_FAILED: Final = b"F"
_NAME_BLOCKED: Final = b"b"
#: Terminates a text within a sort key. UTF-8 never uses this byte.
_END_OF_TEXT: Final = b"\xfe"
#: Greater than any byte that can follow a prefix, so it ends the range of a scan.
_BEYOND: Final = b"\xff"
#: The due time and the position, which follow the name of a ready task.
_ORDER_BYTES: Final = 16

#: A task that has lost this many runs in a row is suspected of killing its process.
SUSPECT_RUNS: Final = 2


class Phase(IntEnum):
    """Where a task is in its life. A finished task has no rows. The numbers are part of the log format."""

    #: It may start from its due time on.
    READY = 0
    #: An earlier task of its queue has not ended.
    BLOCKED = 1
    RUNNING = 2
    #: It is running, and was asked to stop.
    CANCELLING = 3
    FAILED = 4


class Pause(IntEnum):
    """Why the tasks of a function are paused. The numbers are part of the log format."""

    OPERATOR = 0
    #: One of its tasks has killed the leaders that ran it.
    CRASHES = 1
    #: The commands that it returns fail, and there is no room to keep more.
    FULL = 2


class PurgeCall(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Notes that a task called `Group.purge` in its attempt number `run`, and is still waiting for it.

    A purge erases deleted data from the disks. Any purge that begins after the log `index` satisfies the
    call.
    """

    run: int
    index: int


class TaskState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The stored state of one task, without its arguments. Times are log times in Unix milliseconds.

    Attributes:
        position: Its position in the order of enqueueing.
        due_ms: When the task may start. For a running task, when it started, and for a failed task,
            when it failed.
        first_due_ms: When it was first due.
        every_ms: The period, or 0.
        runs: The number of runs that have started. With the id, it identifies the current run.
        term: The term in which the last run started.
        failures: The runs that raised or timed out.
        lost_runs: The consecutive runs whose leader vanished.
        error: The last error, as "Class: text".
        site: Where the last error was raised.
        cron: The calendar schedule, in place of a period.
        has_returned: The function has done its work. A further run only proposes the command that
            it returned.
        is_replaced: A later task was enqueued with the same key, so this one is removed if it fails for good.
        is_in_doubt: A run has timed out or was interrupted, and may have had its effect.
        has_company: The task is suspected of crashing its process, but other tasks ran during its
            last run, so it may not be the cause.
        final_error: The task's last error if its `on_failure` has failed, or "". A further run only
            repeats `on_failure`.
        handovers: The number of runs since the last failure that a stop or a leadership transfer
            has interrupted.
        purge_call: Lets the next run join the purge for which an interrupted run was waiting.
    """

    id: str
    position: int
    name: str
    phase: Phase
    due_ms: int
    first_due_ms: int
    key: str | None = None
    queue: str | None = None
    every_ms: int = 0
    runs: int = 0
    term: int = 0
    failures: int = 0
    lost_runs: int = 0
    error: str = ""
    site: ErrorSite | None = None
    cron: Cron | None = None
    has_returned: bool = False
    is_replaced: bool = False
    is_in_doubt: bool = False
    has_company: bool = False
    final_error: str = ""
    handovers: int = 0
    purge_call: PurgeCall | None = None

    @property
    def period(self) -> int | Cron:
        """The schedule of a periodic task, or 0."""
        return self.cron or self.every_ms

    @property
    def scheduled_at(self) -> datetime:
        zone = UTC if self.cron is None else ZoneInfo(self.cron.timezone)
        return datetime.fromtimestamp(self.first_due_ms / 1000, zone)

    @property
    def is_running(self) -> bool:
        return self.phase in (Phase.RUNNING, Phase.CANCELLING)

    @property
    def has_failed(self) -> bool:
        return self.phase is Phase.FAILED

    @property
    def owes_command(self) -> bool:
        """True if the function will not run again, but a final command still has to be applied.

        That is the command that the function returned, or the one from its `on_failure` handler.
        """
        return self.has_returned or bool(self.final_error)

    @property
    def awaits_replaced(self) -> bool:
        """True if the task's start was postponed until the tasks that it has replaced have ended."""
        return self.key is not None and not self.runs and self.due_ms > self.first_due_ms

    @property
    def own_due_ms(self) -> int:
        """The due time without the postponement of `awaits_replaced`."""
        return self.first_due_ms if self.awaits_replaced else self.due_ms

    @property
    def is_suspect(self) -> bool:
        return self.lost_runs >= SUSPECT_RUNS


class FinalFailure(NamedTuple):
    """A task that has failed for good, with the encoded call that its `on_failure` handler needs."""

    task: TaskState
    call: bytes

    @property
    def error(self) -> str:
        """The error to pass to the task's `on_failure` handler. A retry of the handler gets the same."""
        return self.task.final_error or self.task.error


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(TaskState).decode


def _text(text: str) -> bytes:
    return text.encode() + _END_OF_TEXT


def _index_rows(task: TaskState | None) -> dict[bytes, int]:
    """Return a task's entries in the index that finds tasks by phase, queue or key, as {sort key: value}.

    Each entry is stored with the task's id.
    """
    if task is None:
        return {}
    name = _text(task.name)
    # No command can replace or cancel a task with a final error, and thousands of them may share a key.
    key = None if task.final_error else task.key
    prefixes: dict[bytes, int] = {_PERIODIC: 0} if task.period else {}
    if task.phase is Phase.READY:
        part = _SUSPECT_READY if task.is_suspect else _READY
        prefixes[part + name + task.due_ms.to_bytes(8)] = 0
    elif task.is_running:
        prefixes[_RUNNING + name] = task.runs if task.phase is Phase.RUNNING else -task.runs
        if task.is_suspect:
            prefixes[_SUSPECT_RUNNING] = 0
    elif task.phase is Phase.BLOCKED:
        prefixes[_NAME_BLOCKED + name] = 0
    else:
        suffix = b"\0" if key is None else b"\1" + _text(key)
        prefixes[_NAME_FAILED + name + suffix] = 0
    if task.phase is Phase.FAILED:
        prefixes[_FAILED] = 0
    else:
        if task.queue is not None:
            prefixes[_QUEUED + _text(task.queue)] = 0
        if key is not None:
            part = _KEY_STARTED if task.runs else _KEY_UNSTARTED
            part = _KEY_REPLACED if task.is_replaced else part
            prefixes[part + name + _text(key)] = 0
    return {prefix + task.position.to_bytes(8): value for prefix, value in prefixes.items()}


def has_had_tasks(rows: Rows) -> bool:
    """Return True if a task was ever enqueued."""
    return STATES in rows.heads


def change_stamp(rows: Rows) -> object:
    """Return a token for detecting changes: it stays equal while no task is changed, paused or suspended."""
    states = rows.collections.get(STATES, _NO_ROWS)
    paused = rows.collections.get(_PAUSED, _NO_ROWS)
    return ref(states), states.writes, paused.writes, _HELD in rows.heads


def data_stamp(rows: Rows) -> object:
    """Return a token that changes whenever the stored data does, apart from the progress of tasks.

    Comparing two tokens tells whether anything else was written in between.
    """
    progress = STATES, _INDEX, _LEASES
    heads = {name: head for name, head in rows.heads.items() if name not in progress}
    collections = {name: it for name, it in rows.collections.items() if name not in progress}
    return heads, {name: (ref(it), it.writes) for name, it in collections.items()}


class TaskStore:
    """Reads and writes the tasks in a machine's state, `rows`. Write nothing while an iterator is in use.

    A write changes the rows at once, and is also added to `changes` for the log. `lifecycle` sets
    `final_failure` when a task has failed for the last time.
    """

    def __init__(self, rows: Rows) -> None:
        self._rows: Final = rows
        self.changes: list[Change] = []
        self._reversals: list[Change] = []
        self.final_failure: FinalFailure | None = None

    def _collection(self, name: str) -> Collection:
        return self._rows.collections.get(name, _NO_ROWS)

    @property
    def count(self) -> int:
        return self._collection(STATES).count

    @property
    def size(self) -> int:
        """The bytes that the tasks count towards their size limit."""
        cells = self._collection(STATES).length + self._collection(CALLS).length
        return cells + self._collection(_COMMANDS).length + _OVERHEAD * self.count

    @property
    def is_held(self) -> bool:
        return _HELD in self._rows.heads

    def paused(self) -> dict[str, Pause]:
        """Return the names of the task functions that are paused, each with the reason."""
        paused: dict[str, Pause] = {}
        for _, names, reasons in self._collection(_PAUSED).scan():
            paused.update(zip(names, map(Pause, reasons), strict=True))
        return paused

    def leases(self) -> dict[int, int]:
        """Return, by Raft term, the time until which that term's former leader may keep running its tasks.

        The times are timestamps of the log, in Unix milliseconds.
        """
        leases: dict[int, int] = {}
        for terms, _, expiries in self._collection(_LEASES).scan():
            leases.update(zip(terms, expiries, strict=True))
        return leases

    @property
    def next_position(self) -> int:
        return int(self._collection(STATES).end(-1)) + 1 if self.count else 0

    def find(self, id: str) -> TaskState | None:
        states = self._collection(STATES)
        if (position := states.find(id)) is None:
            return None
        row: Any = states.get(position)
        return _decode(row[1])

    def call_of(self, task: TaskState) -> bytes:
        row: Any = self._collection(CALLS).get(task.position)
        return bytes(row[1])

    def command_of(self, task: TaskState) -> bytes:
        """Return the stored command that a task's function has returned, or b"" if there is none."""
        row: Any = self._collection(_COMMANDS).get(task.position)
        return b"" if row is None else bytes(row[1])

    def kept_commands(self) -> Iterator[tuple[TaskState, bytes]]:
        """Yield each task whose returned command is still waiting to be applied, with that command."""
        for positions, _, commands in self._collection(_COMMANDS).scan():
            for position, command in zip(positions, commands, strict=True):
                yield next(self.all(position)), bytes(command)

    def all(self, start: int = 0) -> Iterator[TaskState]:
        """Yield the tasks in the order of enqueueing, from a position on."""
        for _, _, states in self._collection(STATES).scan(start):
            yield from map(_decode, states)

    # -- the index ----------------------------------------------------------------------------------

    def _scan(self, prefix: bytes, start: bytes = b"") -> Iterator[Columns]:
        return self._collection(_INDEX).scan(prefix + start, prefix + _BEYOND)

    def _under(self, prefix: bytes, start: bytes = b"") -> Iterator[TaskState]:
        for _, ids, _ in self._scan(prefix, start):
            yield from filter(None, map(self.find, ids))

    def _count_under(self, prefix: bytes) -> int:
        return self._collection(_INDEX).count_between(prefix, prefix + _BEYOND)

    def earliest_ready(self, *, suspect: bool) -> Iterator[TaskState]:
        """Yield the earliest ready task of each function, ordered by due time.

        With `suspect`, consider only the tasks that are suspected of crashing their process, and
        otherwise only the others.
        """
        part, start = _SUSPECT_READY if suspect else _READY, b""
        firsts: list[tuple[bytes, str]] = []
        while columns := next(self._scan(part, start), None):
            sort_keys, ids, _ = columns
            at = 0
            while at < len(sort_keys):
                start = sort_keys[at][1:-_ORDER_BYTES] + _BEYOND
                firsts.append((sort_keys[at][-_ORDER_BYTES:], ids[at]))
                at = bisect_left(sort_keys, part + start, at)
        return filter(None, (self.find(id) for _, id in sorted(firsts)))

    def due_after(self, name: str, time_ms: int) -> Iterator[TaskState]:
        """Yield the ready tasks of the function `name` that are due after `time_ms`, except suspects."""
        return self._under(_READY + _text(name), (time_ms + 1).to_bytes(8))

    def count_waiting(self, name: str) -> int:
        parts = _READY, _SUSPECT_READY, _NAME_BLOCKED
        return sum(self._count_under(part + _text(name)) for part in parts)

    def running(self) -> Iterator[TaskState]:
        return self._under(_RUNNING)

    def run_stamps(self) -> dict[str, int]:
        """Map each running task's id to a number that changes with each new run or cancellation."""
        stamps: dict[str, int] = {}
        for _, ids, values in self._scan(_RUNNING):
            stamps.update(zip(ids, values, strict=True))
        return stamps

    def count_running(self, name: str | None = None) -> int:
        return self._count_under(_RUNNING if name is None else _RUNNING + _text(name))

    def running_suspect(self) -> TaskState | None:
        return next(self._under(_SUSPECT_RUNNING), None)

    def failed(self) -> Iterator[TaskState]:
        return self._under(_FAILED)

    def count_failed(self, name: str | None = None) -> int:
        return self._count_under(_FAILED if name is None else _NAME_FAILED + _text(name))

    def periodic(self) -> Iterator[TaskState]:
        return self._under(_PERIODIC)

    def in_queue(self, queue: str) -> Iterator[TaskState]:
        return self._under(_QUEUED + _text(queue))

    def head_of(self, queue: str) -> TaskState | None:
        return next(self.in_queue(queue), None)

    def with_key(self, name: str, key: str, *, started: bool) -> list[TaskState]:
        """Return the tasks of the function `name` that have `key`, except failed or replaced ones.

        `started` selects the tasks that have run at least once, or else those that have not.
        """
        part = _KEY_STARTED if started else _KEY_UNSTARTED
        return [*self._under(part + _text(name) + _text(key))]

    def replaced_with_key(self, name: str, key: str) -> list[TaskState]:
        return [*self._under(_KEY_REPLACED + _text(name) + _text(key))]

    def has_replaced_before(self, task: TaskState) -> bool:
        """Return True if an earlier, replaced task with the function and key of `task` has not ended."""
        if task.key is None:
            return False
        first = next(self._under(_KEY_REPLACED + _text(task.name) + _text(task.key)), None)
        return first is not None and first.position < task.position

    def failed_with_key(self, name: str, key: str) -> list[TaskState]:
        return [*self._under(_NAME_FAILED + _text(name) + b"\1" + _text(key))]

    # -- writes -------------------------------------------------------------------------------------

    def add(self, task: TaskState, call: bytes) -> None:
        self._put(CALLS, task.position, None, call)
        self._put(STATES, task.position, task.id, _encode(task))
        self._reindex(task.id, None, task)

    def update(self, task: TaskState, **fields: Any) -> TaskState:
        """Change any fields of a stored task but its id and position, and return the result."""
        new = msgspec.structs.replace(task, **fields)
        self._put(STATES, task.position, task.id, _encode(new))
        self._reindex(task.id, task, new)
        return new

    def keep_command(self, task: TaskState, command: bytes) -> TaskState:
        """Store the command that a task has returned, and reset the task's count of failures."""
        self._put(_COMMANDS, task.position, None, command)
        return self.update(task, has_returned=True, failures=0)

    def pause(self, name: str, reason: Pause) -> None:
        self._put(_PAUSED, name.encode(), name, int(reason))

    def resume(self, name: str) -> None:
        self._delete(_PAUSED, name.encode())

    def set_lease(self, term: int, expiry_ms: int) -> None:
        self._put(_LEASES, term, None, expiry_ms)

    def remove_lease(self, term: int) -> None:
        self._delete(_LEASES, term)

    def remove(self, task: TaskState) -> None:
        if task.has_returned:
            self._delete(_COMMANDS, task.position)
        self._delete(CALLS, task.position)
        self._delete(STATES, task.position)
        self._reindex(task.id, task, None)

    def set_held(self, *, is_held: bool) -> None:
        hold, release = (DEFINE, _HELD, VALUE, True), (DROP, _HELD)
        if is_held and not self.is_held:
            self._change_head(hold, release)
        elif self.is_held and not is_held:
            self._change_head(release, hold)

    def undo(self) -> list[Change]:
        """Revert this store's writes to the rows, and return those writes as a list of changes."""
        changes = self.changes
        self._rows.apply(reversed(self._reversals))
        self.changes = []
        self._reversals = []
        return changes

    def _reindex(self, id: str, old: TaskState | None, new: TaskState | None) -> None:
        before = _index_rows(old)
        after = _index_rows(new)
        for sort_key in before:
            if sort_key not in after:
                self._delete(_INDEX, sort_key)
        for sort_key, value in after.items():
            if before.get(sort_key) != value:
                self._put(_INDEX, sort_key, id, value)

    def _change_head(self, change: Change, reversal: Change) -> None:
        self._rows.apply([change])
        self.changes.append(change)
        self._reversals.append(reversal)

    def _put(self, name: str, sort_key: int | bytes, key: str | None, value: int | bytes) -> None:
        if name not in self._rows.heads:
            kind = INDEXED if name == STATES else SORTED
            self._change_head((DEFINE, name, kind, None), (DROP, name))
        old = self._rows.collections[name].put(sort_key, key, value)
        self.changes.append((PUT, name, sort_key, key, value))
        self._reversals.append(
            (DELETE, name, sort_key) if old is None else (PUT, name, sort_key, *old)
        )

    def _delete(self, name: str, sort_key: int | bytes) -> None:
        old = self._rows.collections[name].delete(sort_key)
        assert old is not None
        self.changes.append((DELETE, name, sort_key))
        self._reversals.append((PUT, name, sort_key, *old))
