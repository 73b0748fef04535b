"""Create the tracing spans of commands, timers and tasks at the leader.

See `mosaik.protocol.calls.tracing` and `trace_rows`.
"""

from collections.abc import Callable, Hashable
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from mosaik._util.spans import Span
from mosaik.machines.machine.declarations.schedule import (
    TIMER_TRACES,
    FireTimer,
    first_timer,
    sort_key_of,
)
from mosaik.machines.machine.evaluation.effects import encode_effects
from mosaik.machines.machine.evaluation.runner import Evaluated
from mosaik.machines.machine.evaluation.task_execution import Execution
from mosaik.machines.machine.replication.leader.trace_rows import (
    TASK_TRACES,
    Cause,
    stored_cause,
    trace_changes,
)
from mosaik.machines.machine.rows.store import Rows
from mosaik.machines.machine.tasks.commands import FinishRun
from mosaik.machines.machine.tasks.lifecycle import find_run
from mosaik.machines.machine.tasks.store import TaskState, TaskStore
from mosaik.primitives.call_names import name_in
from mosaik.protocol.calls.tracing import TraceTable
from mosaik.state_machine.protocol.calls import name_of
from mosaik.state_machine.protocol.context import ApplyContext

#: Limit: The timers or tasks in a row that one trace follows
#: Value: {MAX_DEPTH}
#: Beyond it: The trace ends, so a timer that sets itself again does not extend it forever.
MAX_DEPTH: Final = 16
_TIMER: Final = name_of(FireTimer)
_FINISH: Final = name_of(FinishRun)


def is_tracing(table: TraceTable, rows: Rows) -> bool:
    """Return True if any queued command, timer or task belongs to a trace, so that `run_traced` is needed."""
    return bool(table.contexts) or TIMER_TRACES in rows.heads or TASK_TRACES in rows.heads


def run_traced(
    run: Callable[[bytes, ApplyContext, Hashable], Evaluated],
    table: TraceTable,
    rows: Rows,
    room: int,
    payload: bytes,
    context: ApplyContext,
    number: Hashable,
) -> Evaluated:
    """Call ``run`` inside the command's span, and store the trace contexts of its timers and tasks."""
    name, cause = "", Cause()
    with suppress(msgspec.DecodeError, RecursionError):  # `run` judges the payload.
        name, cause = _find_cause(table, rows, payload, context.time_ms, number)
    room -= len(payload)
    if not cause.context:
        return _with_trace_rows(run(payload, context, number), rows, room, cause)
    attributes = {"mosaik.log.index": context.cursor.index, "mosaik.log.term": context.cursor.term}
    span = Span(name, "INTERNAL" if cause.depth else "SERVER", attributes, cause.context)
    evaluated = span.run(partial(run, payload, context, number))
    sequel = Cause(span.context, cause.depth + 1) if cause.depth < MAX_DEPTH else Cause()
    evaluated = _with_trace_rows(evaluated, rows, room, sequel)
    span.end(evaluated.error)
    return evaluated


def _find_cause(
    table: TraceTable, rows: Rows, payload: bytes, now_ms: int, number: Hashable
) -> tuple[str, Cause]:
    """Return the name and the parent trace context for a command's span.

    The context is empty if the command is not traced, or is an outdated request to fire a timer or finish a
    task.
    """
    if context := table.take(number):
        return f"command {name_in(payload)}", Cause(context)
    name = name_in(payload) if number is None else ""
    if name == _TIMER:
        key, timer = msgspec.msgpack.decode(payload, type=FireTimer).key, first_timer(rows)
        if timer is not None and timer.key == key and timer.due_ms <= now_ms:
            cause = stored_cause(rows, TIMER_TRACES, sort_key_of(timer))
            return f"timer {name_in(timer.command)}", cause
    elif name == _FINISH:
        finish = msgspec.msgpack.decode(payload, type=FinishRun)
        context = table.take((finish.id, finish.run))
        task = find_run(TaskStore(rows), finish.id, finish.run)
        if task is not None and finish.command:
            cause = stored_cause(rows, TASK_TRACES, task.position)
            return f"command {name_in(finish.command)}", Cause(
                context or cause.context, cause.depth
            )
    return "", Cause()


def _with_trace_rows(evaluated: Evaluated, rows: Rows, room: int, cause: Cause) -> Evaluated:
    applied = evaluated.effects.changes
    changes = trace_changes(rows, TIMER_TRACES, applied, lambda _: cause)
    changes += trace_changes(rows, TASK_TRACES, applied, partial(_send, rows, cause))
    if not changes:
        return evaluated
    effects = msgspec.structs.replace(evaluated.effects, changes=applied + changes)
    if len(encoded := encode_effects(effects)) > room:
        return evaluated
    rows.apply(changes)
    return evaluated._replace(effects=effects, encoded=encoded)


def _send(rows: Rows, cause: Cause, id: str) -> Cause:
    """Emit the span for enqueueing a task, and return the parent context for the task's runs."""
    task = TaskStore(rows).find(id) if cause.context else None
    if task is None:
        return Cause()
    span = Span(f"send {task.name}", "PRODUCER", _messaging("send", task), cause.context)
    span.end()
    return cause._replace(context=span.context)


def start_traced(execution: Execution, table: TraceTable, rows: Rows) -> None:
    """Start a run of a task. If the task was enqueued within a trace, give the run a span in that trace."""
    task = execution.task
    if not (parent := stored_cause(rows, TASK_TRACES, task.position).context):
        execution.start()
        return
    span = Span(f"process {task.name}", "CONSUMER", _messaging("process", task), parent)
    span.set("mosaik.task.attempt", task.runs)

    def end(_: object) -> None:
        if execution.error is None:
            table.add((task.id, task.runs), span.context)
        span.end(execution.error)

    execution.stopped.add_done_callback(end)
    span.run(execution.start)


def _messaging(operation: str, task: TaskState) -> dict[str, str]:
    return {
        "messaging.system": "mosaik",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": task.name,
        "messaging.message.id": task.id,
    }
