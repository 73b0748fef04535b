"""Store the tracing contexts of timers and tasks in the state, so that traces survive a change of leader.

Theory of operation
-------------------
If a traced command creates a timer or task, a *trace row* stores the trace context. It is in a separate
collection, with the sort key and key of the timer or task that owns it. The leader derives the changes of
these rows from a command's effects, once the outcome is decided, and adds them if the entry has room. So they
count towards no limit of the application. They are ordinary changes, which every member applies. A collection
is dropped with its last row.

A trace row is left behind if a migration removes its owner, or if the entry has no room for the deletion.
Such a row is deleted once it is the first of its collection. A timer's trace row contains the timer's key, so
a purge deletes it too.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from mosaik.machines.machine.declarations.schedule import TIMER_TRACES, TIMERS
from mosaik.machines.machine.rows.store import DEFINE, DELETE, DROP, PUT, SORTED, Change, Rows
from mosaik.machines.machine.tasks.store import CALLS, STATES

TASK_TRACES: Final = "@task_traces"
#: Limit: The trace contexts of all timers, and likewise of all tasks
#: Value: About {MAX_TRACE_BYTES:size}, which is enough for 100,000
#: Beyond it: Further ones are not traced.
MAX_TRACE_BYTES: Final = 16 << 20
_OVERHEAD: Final = 64
#: The most rows that one command adds to a collection, and the most leftovers that it removes.
#: Limit: The timers to which one command passes its trace, and likewise the tasks
#: Value: {_PER_COMMAND}
#: Beyond it: Further ones are not traced.
_PER_COMMAND: Final = 128
#: For each collection of trace rows: the collection with the owners' keys, and a collection that changes only
#: when an owner is added or removed.
_OWNERS: Final = {TIMER_TRACES: (TIMERS, TIMERS), TASK_TRACES: (STATES, CALLS)}


class Cause(NamedTuple):
    """The trace context in which a timer or task was created.

    `depth` is the number of timers and tasks between the original request and this context.
    """

    context: bytes = b""
    depth: int = 0


def _row(rows: Rows, name: str, sort_key: object) -> tuple[Any, Any]:
    collection = rows.collections.get(name)
    row = None if collection is None else collection.get(sort_key)
    return row or (None, None)


def stored_cause(rows: Rows, name: str, sort_key: object) -> Cause:
    """Return the stored trace context of a timer or task. The context is empty if it is not traced."""
    key, value = _row(rows, name, sort_key)
    if key is None or key != _row(rows, _OWNERS[name][0], sort_key)[0]:
        return Cause()
    return Cause(value[1:], value[0])


def trace_changes(
    rows: Rows, name: str, applied: Sequence[Change], cause_of: Callable[[str], Cause]
) -> list[Change]:
    """Return the changes that store the trace contexts of new timers or tasks, and delete obsolete ones.

    `name` is the collection of trace contexts, and `applied` has the changes that a command has
    made.

    ``cause_of`` returns the trace context for the key of a new timer, or for the id of a new task.
    """
    owners, watched = _OWNERS[name]
    sort_keys = {it[2]: None for it in applied if it[0] in (PUT, DELETE) and it[1] == watched}
    if not sort_keys:
        return []
    traces = rows.collections.get(name)
    removed = {it: row for it in sort_keys if (row := _row(rows, name, it))[0] is not None}
    # Retrying a failed task changes its sort key, and it keeps its trace. A timer with a reused key does not.
    moved = dict(removed.values()) if name == TASK_TRACES else {}
    size = 0 if traces is None else traces.length + _OVERHEAD * traces.count
    added: list[Change] = []
    for sort_key in sort_keys:
        if (key := _row(rows, owners, sort_key)[0]) is None:
            continue
        if key in moved:
            added.append((PUT, name, sort_key, key, moved[key]))
        elif size < MAX_TRACE_BYTES and len(added) < _PER_COMMAND:
            context, depth = cause_of(key)
            if context:
                added.append((PUT, name, sort_key, key, depth.to_bytes(1) + context))
    if traces is None:
        return [(DEFINE, name, SORTED, None), *added] if added else []
    obsolete = {*removed}
    for sort_key in next((it[0][:_PER_COMMAND] for it in traces.scan()), ()):
        if stored_cause(rows, name, sort_key).context:
            break
        obsolete.add(sort_key)
    if len(obsolete) == traces.count and not added:
        return [(DROP, name)]
    return [*((DELETE, name, sort_key) for sort_key in sorted(obsolete)), *added]
