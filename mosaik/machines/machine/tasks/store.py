"""The tasks of a `Machine` as rows. Nothing here knows a class of the application.

Three collections hold them. One has the state of each task in the order of enqueueing, and finds it by id.
One has the encoded calls, so that a change of state does not log the arguments again. The third is an index,
whose places are a function of the states; see `_index_rows`.
"""

from collections.abc import Iterator
from enum import IntEnum
from typing import Any, Final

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
from mosaik.state_machine.protocol.error_site import ErrorSite

STATES: Final = "@tasks"
CALLS: Final = "@task_calls"
_INDEX: Final = "@task_index"
_HELD: Final = "@tasks_held"
#: What a task counts for besides its cells.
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
#: No UTF-8 text has this byte, so it ends one in a place.
_END_OF_TEXT: Final = b"\xfe"
#: It is above whatever may follow a prefix.
_BEYOND: Final = b"\xff"

#: A task whose last so many runs were lost is suspected of killing its process.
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


class TaskState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One task without its arguments. Times are log times.

    Attributes:
        place: Its position in the order of enqueueing.
        due_ms: When it may start. While it runs, when it started, and once it has failed, when that was.
        first_due_ms: When it was first due.
        every_ms: The period, or 0.
        runs: The runs that have started. With the id, it names the current one.
        term: That of the leader which started the last run.
        failures: The runs that raised or timed out.
        lost_runs: The consecutive runs whose leader vanished.
        error: The last error, as "Class: text".
        site: Where that was raised.
    """

    id: str
    place: int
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

    @property
    def is_running(self) -> bool:
        return self.phase in (Phase.RUNNING, Phase.CANCELLING)

    @property
    def is_suspect(self) -> bool:
        return self.lost_runs >= SUSPECT_RUNS


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(TaskState).decode


def _text(text: str) -> bytes:
    return text.encode() + _END_OF_TEXT


def _index_rows(task: TaskState | None) -> dict[bytes, int]:
    """Return a task's places in the index, with the values there. Their key is its id."""
    if task is None:
        return {}
    name = _text(task.name)
    prefixes: dict[bytes, int] = {_PERIODIC: 0} if task.every_ms else {}
    if task.phase is Phase.READY:
        part = _SUSPECT_READY if task.is_suspect else _READY
        prefixes[part + name + task.due_ms.to_bytes(8)] = 0
    elif task.is_running:
        prefixes[_RUNNING + name] = task.runs if task.phase is Phase.RUNNING else -task.runs
        if task.is_suspect:
            prefixes[_SUSPECT_RUNNING] = 0
    if task.phase is Phase.FAILED:
        prefixes[_FAILED] = 0
    else:
        if task.queue is not None:
            prefixes[_QUEUED + _text(task.queue)] = 0
        if task.key is not None:
            part = _KEY_STARTED if task.runs else _KEY_UNSTARTED
            prefixes[part + name + _text(task.key)] = 0
    return {prefix + task.place.to_bytes(8): value for prefix, value in prefixes.items()}


def has_had_tasks(rows: Rows) -> bool:
    """Return True if a task was ever enqueued."""
    return STATES in rows.heads


class TaskStore:
    """Reads and writes the tasks in some rows. Write nothing while an iterator is in use.

    A write takes effect at once, and is added to `changes`.
    """

    def __init__(self, rows: Rows) -> None:
        self._rows: Final = rows
        self.changes: list[Change] = []
        self._reversals: list[Change] = []

    def _collection(self, name: str) -> Collection:
        return self._rows.collections.get(name, _NO_ROWS)

    @property
    def count(self) -> int:
        return self._collection(STATES).count

    @property
    def size(self) -> int:
        """The bytes that count towards the limit."""
        cells = self._collection(STATES).length + self._collection(CALLS).length
        return cells + _OVERHEAD * self.count

    @property
    def is_held(self) -> bool:
        return _HELD in self._rows.heads

    @property
    def next_place(self) -> int:
        return int(self._collection(STATES).end(-1)) + 1 if self.count else 0

    def find(self, id: str) -> TaskState | None:
        states = self._collection(STATES)
        if (place := states.find(id)) is None:
            return None
        row: Any = states.get(place)
        return _decode(row[1])

    def call_of(self, task: TaskState) -> bytes:
        row: Any = self._collection(CALLS).get(task.place)
        return bytes(row[1])

    def all(self) -> Iterator[TaskState]:
        """Yield the tasks in the order of enqueueing."""
        for _, _, states in self._collection(STATES).scan():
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
        """Yield, for each name, the ready task that is due first among the suspects or the others."""
        part, start = _SUSPECT_READY if suspect else _READY, b""
        while (task := next(self._under(part, start), None)) is not None:
            yield task
            start = _text(task.name) + _BEYOND

    def running(self) -> Iterator[TaskState]:
        return self._under(_RUNNING)

    def run_stamps(self) -> dict[str, int]:
        """Return a number for the id of each running task, which a new run or a cancellation changes."""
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

    def count_failed(self) -> int:
        return self._count_under(_FAILED)

    def periodic(self) -> Iterator[TaskState]:
        return self._under(_PERIODIC)

    def in_queue(self, queue: str) -> Iterator[TaskState]:
        return self._under(_QUEUED + _text(queue))

    def head_of(self, queue: str) -> TaskState | None:
        return next(self.in_queue(queue), None)

    def with_key(self, name: str, key: str, *, started: bool) -> list[TaskState]:
        """Return the tasks with a key that have had a run, or those that have not. None has failed."""
        part = _KEY_STARTED if started else _KEY_UNSTARTED
        return [*self._under(part + _text(name) + _text(key))]

    # -- writes -------------------------------------------------------------------------------------

    def add(self, task: TaskState, call: bytes) -> None:
        if not has_had_tasks(self._rows):
            for name, kind in (STATES, INDEXED), (CALLS, SORTED), (_INDEX, SORTED):
                self._change_head((DEFINE, name, kind, None), (DROP, name))
        self._put(CALLS, task.place, None, call)
        self._put(STATES, task.place, task.id, _encode(task))
        self._reindex(task.id, None, task)

    def update(self, task: TaskState, **fields: Any) -> TaskState:
        """Change any fields of a stored task but its id and place, and return the result."""
        new = msgspec.structs.replace(task, **fields)
        self._put(STATES, task.place, task.id, _encode(new))
        self._reindex(task.id, task, new)
        return new

    def remove(self, task: TaskState) -> None:
        self._delete(CALLS, task.place)
        self._delete(STATES, task.place)
        self._reindex(task.id, task, None)

    def set_held(self, *, is_held: bool) -> None:
        hold, release = (DEFINE, _HELD, VALUE, True), (DROP, _HELD)
        if is_held and not self.is_held:
            self._change_head(hold, release)
        elif self.is_held and not is_held:
            self._change_head(release, hold)

    def undo(self) -> list[Change]:
        """Leave the rows as they were found, and return the changes that were taken back."""
        changes = self.changes
        self._rows.apply(reversed(self._reversals))
        self.changes = []
        self._reversals = []
        return changes

    def _reindex(self, id: str, old: TaskState | None, new: TaskState | None) -> None:
        before, after = _index_rows(old), _index_rows(new)
        for place in before:
            if place not in after:
                self._delete(_INDEX, place)
        for place, value in after.items():
            if before.get(place) != value:
                self._put(_INDEX, place, id, value)

    def _change_head(self, change: Change, reversal: Change) -> None:
        self._rows.apply([change])
        self.changes.append(change)
        self._reversals.append(reversal)

    def _put(self, name: str, place: int | bytes, key: str | None, value: int | bytes) -> None:
        old = self._rows.collections[name].put(place, key, value)
        self.changes.append((PUT, name, place, key, value))
        self._reversals.append((DELETE, name, place) if old is None else (PUT, name, place, *old))

    def _delete(self, name: str, place: int | bytes) -> None:
        old = self._rows.collections[name].delete(place)
        assert old is not None
        self.changes.append((DELETE, name, place))
        self._reversals.append((PUT, name, place, *old))
