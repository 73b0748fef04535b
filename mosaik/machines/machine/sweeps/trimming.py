"""Remove the keys of deleted data from mosaik's own bookkeeping, so that `Group.purge` leaves no copy.

A sweep is a background pass over a table, such as a backfill. It stores its bounds and its cursor
as keys. Each of those keys moves to the nearest row that exists, so the sweep still has the same
rows before and behind it.

A sweep that has failed also stores an error message, which may quote a key. The message is cleared, and the
sweep is retried at once. If it fails again, the new message quotes only rows that exist.

The trace context of a timer is stored under the timer's key. It is removed if that timer is gone.
"""

from typing import Any

import msgspec
from msgspec.structs import replace

from mosaik.machines.machine.declarations.schedule import (
    TIMER_TRACES,
    TIMERS,
    TimerChanges,
    find_timer,
)
from mosaik.machines.machine.rows.collection import Collection
from mosaik.machines.machine.rows.store import DELETE, DROP, Change, Rows
from mosaik.machines.machine.sweeps.store import Sweep, find_sweep, sweep_changes
from mosaik.primitives.call_names import NAME_FIELD
from mosaik.primitives.entry import InternalCommand
from mosaik.state_machine.protocol.calls import Command


class DropStaleKeys(
    msgspec.Struct,
    Command[bool],
    InternalCommand,
    frozen=True,
    tag="@drop_stale_keys",
    tag_field=NAME_FIELD,
    forbid_unknown_fields=True,
):
    """The command that removes deleted keys from the progress of background jobs and from trace contexts.

    Attributes:
        sweep: The key that identifies the sweep to clean, or None.
        traces: The sort keys of trace contexts. Each is removed unless its timer exists.
    """

    sweep: str | None = None
    traces: tuple[bytes, ...] = ()

    def changes(self, rows: Rows, now_ms: int) -> list[Change]:
        """Return the changes to the state that remove the deleted keys, or [] if no such key is left."""
        changes = [] if self.sweep is None else _trim_sweep(rows, self.sweep, now_ms)
        return changes + _drop_traces(rows, self.traces)


def is_stale_trace(rows: Rows, sort_key: bytes) -> bool:
    """Return True if a tracing context is still stored for a timer that no longer exists.

    `sort_key` is the position at which the timer was stored.
    """
    traces, timers = rows.collections.get(TIMER_TRACES), rows.collections.get(TIMERS)
    has_timer = timers is not None and timers.get(sort_key) is not None
    return traces is not None and traces.get(sort_key) is not None and not has_timer


def _drop_traces(rows: Rows, sort_keys: tuple[bytes, ...]) -> list[Change]:
    stale = sorted({each for each in sort_keys if is_stale_trace(rows, each)})
    if stale and len(stale) == rows.collections[TIMER_TRACES].count:
        return [(DROP, TIMER_TRACES)]
    return [(DELETE, TIMER_TRACES, each) for each in stale]


def _trim_sweep(rows: Rows, key: str, now_ms: int) -> list[Change]:
    sweep, timer = find_sweep(rows, key), find_timer(rows, key)
    if sweep is None or timer is None:
        return []
    source = rows.collections.get(sweep.source)
    trimmed = sweep if source is None else _within_rows(sweep, source)
    if not sweep.fault:
        return [] if trimmed == sweep else sweep_changes(rows, {key: trimmed})
    staged = TimerChanges(rows)
    due = timer._replace(due_ms=min(timer.due_ms, now_ms + 1))
    staged.stage(key, due, replace(trimmed, fault=""))
    return staged.changes()


def _within_rows(sweep: Sweep, source: Collection) -> Sweep:
    cursor, end = sweep.cursor, sweep.end
    if not isinstance(cursor, bytes) and not isinstance(end, bytes):
        return sweep  # The sort keys of a dict are numbers.
    first = _first_between(source, sweep.start, end)
    if isinstance(cursor, bytes):
        cursor = _first_between(source, sweep.start, cursor, reverse=True)
    if end is None:
        return replace(sweep, cursor=cursor)
    if first is None:
        return replace(sweep, start=b"", cursor=b"", end=b"")
    end = _first_between(source, first, end, reverse=True)
    return replace(sweep, start=sweep.start and first, cursor=cursor, end=end)


def _first_between(source: Collection, low: bytes, last: Any, *, reverse: bool = False) -> Any:
    """Return the first sort key from `low` up to and including `last`, in either direction, or None."""
    if not source.count or type(source.end(0)) is not bytes or (last is not None and last < low):
        return None
    columns = source.scan(low, None if last is None else last + b"\0", reverse=reverse)
    return next((sort_keys[0] for sort_keys, _, _ in columns), None)
