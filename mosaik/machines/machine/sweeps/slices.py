"""`Slice`: one step of a `Sweep`, which visits the next rows of an attribute between two commands."""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from msgspec.structs import replace

from mosaik.errors import AdditionNotInForce, ConfigError, DuplicateKey
from mosaik.machines.machine.declarations.schedule import (
    Timer,
    TimerChanges,
    TimerFailures,
    failures_of,
    find_timer,
    retry_changes,
)
from mosaik.machines.machine.evaluation.row_names import describe_row
from mosaik.machines.machine.evaluation.stale_rows import layouts_in, names_any
from mosaik.machines.machine.evaluation.transaction import Transaction
from mosaik.machines.machine.evaluation.workspace import Workspace
from mosaik.machines.machine.indexes.keeper import IndexScope, set_built_flag
from mosaik.machines.machine.indexes.tracker import Tracker
from mosaik.machines.machine.rows.collection import Cell, Collection, identity_of
from mosaik.machines.machine.rows.store import COPY_KEYS, DEFINE, PUT, SORTED, Change, Rows
from mosaik.machines.machine.sweeps.store import (
    FIRST_LIMIT,
    KEYS_PREFIX,
    Sweep,
    SweepKind,
    sweeps_in,
)
from mosaik.machines.machine.views.access import Access
from mosaik.machines.machine.views.elements import Elements
from mosaik.state_machine.protocol.calls import preview
from mosaik.state_machine.values.keys import AFTER, END

#: The target duration of a slice, and the time from one slice to the next. Commands run in between.
SLICE_SECONDS: Final = 0.015
PERIOD_MS: Final = 25
_MAX_LIMIT: Final = 4096
#: A slice that takes this many times as long as planned ends early.
_OVERRUN: Final = 3
#: A single copy may exceed this limit.
#: Limit: The keys that backfills over dicts have copied
#: Value: {_MAX_KEY_BYTES:size}
#: Beyond it: A further backfill waits until others have ended.
#: Warning: `backfill_stopped`, afterwards
#: Remedy: Use a `Table`, which needs no copy.
_MAX_KEY_BYTES: Final = 128 << 20


@dataclass(slots=True)
class Pace:
    """The limits of a sweep: the `seconds` that one step may take, and the `rows` that may still be visited.

    Only tests set `rows`.
    """

    seconds: float = SLICE_SECONDS
    rows: float = inf


class Slice:
    """One step of a background sweep, which visits the next rows of an attribute for a few milliseconds.

    Attributes:
        changes: The row changes that this slice makes outside its transaction.
    """

    def __init__(self, timer: Timer, sweep: Sweep, workspace: Workspace, pace: Pace) -> None:
        self.timer: Final = timer
        self.sweep: Final = sweep
        self.changes: Final[list[Change]] = []
        self._workspace = workspace
        self._pace = pace
        self._started = time.perf_counter()
        self._cpu_started = time.thread_time()
        self._cursor: Any = sweep.cursor
        self._end: Any = sweep.end
        self._count = 0
        self._is_last = False
        #: The sort key in the source of the row that was visited last.
        self._sort_key: Any = None

    @property
    def rows(self) -> int:
        """The number of rows that this slice has visited, counted as at least one."""
        return max(self._count, 1)

    def _take(self, rows: Iterator[tuple[Any, Cell, Cell]]) -> Iterator[tuple[Any, Cell, Cell]]:
        """Yield as many of `rows` as this step has time for, and remember the position of the last one."""
        limit, deadline = min(self.sweep.limit, self._pace.rows), inf
        for row in rows:
            if self._end is not None and row[0] > self._end:
                break
            if self._count == 1:  # The first row also pays for loading the attributes.
                deadline = time.perf_counter() + _OVERRUN * self._pace.seconds
            if self._count >= limit or time.perf_counter() > deadline:
                return
            self._cursor = self._sort_key = row[0]
            self._count += 1
            yield row
        self._is_last = True

    # -- the kinds ----------------------------------------------------------------------------------

    def build_index(self, transaction: Transaction) -> None:
        index = self._workspace.indexes[self.sweep.name]
        transaction.keep_indexes(IndexScope({}, 0))  # That opens the index as a plain table.
        source = transaction.elements(self.sweep.source)
        tracker = Tracker(index, transaction.elements(index.name), is_built=True)
        tracker.add_rows(source, self._take(source.rows.after(self._cursor)))
        tracker.insert_waiting()
        if self._is_last:
            self.changes.append(set_built_flag(index))

    def delete_retired(self, transaction: Transaction) -> None:
        rows = transaction.access.rows
        collection = rows.collections.get(self.sweep.source)
        # A container that was assigned since, even one of another kind, has no retired values.
        if not (collection and collection.count and type(collection.end(0)) is type(self._end)):
            self._is_last = True
            return
        transaction.keep_indexes(IndexScope({}, 0))  # No index has a retired field.
        stale = [name for name, it in layouts_in(rows, self._workspace.classes) if it.skipped]
        source = transaction.elements(self.sweep.source)
        for sort_key, key, cell in self._take(collection.after(self._cursor)):
            if names_any(cell, stale):
                source.put(sort_key, key, source.value(sort_key, cell))

    def backfill(self, transaction: Transaction, visit: Callable[[Any, Any], None]) -> None:
        name, rows = self.sweep.source, transaction.access.rows
        if self._end is None:
            self._copy_keys(transaction.elements(name), rows)
            return
        keys = rows.collections.get(KEYS_PREFIX + self.timer.key)
        ahead = self._table_rows(transaction) if keys is None else keys.after(self._cursor)
        for _, key, _ in self._take(ahead):
            source = transaction.elements(name)  # The method may assign the attribute.
            if keys is not None:
                self._sort_key = source.rows.find(identity_of(key))
            if self._sort_key is not None:
                visit(source.key(source.row(self._sort_key)[0]), source.get(self._sort_key))
            if transaction.timers is not None and transaction.timers.has_staged(self.timer.key):
                return

    def _table_rows(self, transaction: Transaction) -> Iterator[tuple[Any, Cell, Cell]]:
        """Yield the rows of a `Table` that the backfill has not visited yet, with only their sort keys.

        Each row is looked up anew, because the backfill's method may change the table.
        """
        name, start = self.sweep.source, self.sweep.start
        while True:
            rows = transaction.elements(name).rows
            low = start if self._cursor is None else self._cursor + END
            if (sort_key := rows.first_sort_key(low, AFTER)) is None:
                return
            yield sort_key, None, None

    def _copy_keys(self, source: Elements, rows: Rows) -> None:
        """Begin a backfill over a dict by storing a copy of the dict's keys, over which it then iterates.

        It cannot follow the positions in the dict itself, because commands may change those.
        """
        if not source.rows.count:
            self._is_last = True
            return
        copies = (name for name in rows.collections if name.startswith(KEYS_PREFIX))
        if sum(rows.size_of(name)[1] for name in copies) > _MAX_KEY_BYTES:
            raise ConfigError(
                f"the running backfills hold more than {_MAX_KEY_BYTES >> 20} MiB of the keys of "
                "dicts. This one goes on when others have ended"
            )
        self._end = source.rows.end(-1)
        self.changes.extend(_key_changes(KEYS_PREFIX + self.timer.key, source.origin, source.rows))

    # -- the timer ----------------------------------------------------------------------------------

    def after_success(self, rows: Rows, now_ms: int) -> list[Change]:
        """Return the row changes that save the sweep's progress and schedule its next step, or that end it.

        `rows` must already include the changes of this step.
        """
        self._pace.rows -= self._count
        if find_timer(rows, self.timer.key) != self.timer:
            return []  # The backfill has cancelled itself.
        sweep, staged = self.sweep, TimerChanges(rows)
        done = sweep.done + self._count
        sweep = replace(sweep, done=done, total=max(done, sweep.total), fault="")
        timer = self.timer._replace(due_ms=now_ms + PERIOD_MS)
        if not self._is_last:
            timer = timer._replace(due_ms=now_ms + self._shared_period_ms(rows))
            sweep = replace(sweep, cursor=self._cursor, end=self._end, limit=self._next_limit())
            staged.stage(timer.key, timer, sweep)
        elif sweep.then:
            finished = replace(sweep, is_finished=True, then=b"")
            staged.stage(timer.key, timer._replace(command=sweep.then), finished)
        else:
            staged.stage(timer.key, None)
        return staged.changes()

    def _shared_period_ms(self, rows: Rows) -> int:
        """Return the milliseconds until this sweep's next step.

        The delay grows with the number of running sweeps, so that they cannot starve other timers.
        """
        used = min((time.perf_counter() - self._started) / self._pace.seconds, 1)
        return int(PERIOD_MS * max(used * len(_running_kinds(rows)), 1))

    def _next_limit(self) -> int:
        """Return the most rows for the next step, scaled so that the step takes about `Pace.seconds`.

        The scaling uses this step's CPU time. With elapsed time, steps would shrink on a busy host until
        committing them costs more than their work.
        """
        seconds = max(time.thread_time() - self._cpu_started, 1e-6)
        fitting = self.rows * self._pace.seconds / seconds
        return int(min(2 * self.sweep.limit, max(fitting, FIRST_LIMIT), _MAX_LIMIT))

    def is_passing(self, rows: Rows, error: BaseException) -> bool:
        """Return True if a step's error may go away with fewer rows, or once a running index build ends."""
        may_need_index = self.sweep.kind is SweepKind.BACKFILL and isinstance(
            error, AdditionNotInForce
        )
        return self._count > 1 or (may_need_index and SweepKind.INDEX in _running_kinds(rows))

    def after_error(self, rows: Rows, error: BaseException, now_ms: int) -> list[Change]:
        """Return the row changes that schedule this failed step again.

        If the error may go away by itself, the step is repeated soon with half as many rows.
        Otherwise it counts as a failure of the sweep's timer, which is retried with backoff.
        """
        timer, sweep = self.timer, replace(self.sweep, limit=max(self._count // 2, 1))
        if self.is_passing(rows, error):
            staged = TimerChanges(rows)
            staged.stage(timer.key, timer._replace(due_ms=now_ms + PERIOD_MS), sweep)
            return staged.changes()
        failures = TimerFailures(type(error).__name__, failures_of(rows, timer).attempts + 1)
        sweep = replace(sweep, fault=self._describe(rows, error))
        return retry_changes(rows, timer, failures, now_ms, sweep)

    def _describe(self, rows: Rows, error: BaseException) -> str:
        if isinstance(error, DuplicateKey) and self.sweep.kind is SweepKind.INDEX:
            keys = " and ".join(map(preview, error.keys))
            return f"it is unique, but the rows {keys} have the same value"
        if isinstance(error, AdditionNotInForce) and not error.is_retired:
            return (
                "it needs something that is not in force yet. If the release that adds it waits for "
                "this work, run the previous one until that has ended"
            )
        name, raised = self.sweep.source, f"it raised {type(error).__name__:.100}"
        if self._sort_key is None or name not in rows.collections:
            return raised
        access = Access(rows, self._workspace.codec, lambda: None, is_query=False)
        where = self._workspace.attributes[name].where
        return f"{raised} at {describe_row(access, name, where, self._sort_key)}"


def _running_kinds(rows: Rows) -> list[SweepKind]:
    return [sweep.kind for _, sweep in sweeps_in(rows) if not sweep.fault]


def _key_changes(name: str, origin: str | None, source: Collection) -> list[Change]:
    if origin is not None:
        return [(COPY_KEYS, name, origin)]
    # The attribute has its default, which the rows do not hold.
    puts = [(PUT, name, sort_key, key, None) for sort_key, key, _ in source.after(None)]
    return [(DEFINE, name, SORTED, None), *puts]
