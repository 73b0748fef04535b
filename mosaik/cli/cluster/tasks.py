"""``mosaik task``: list, retry, cancel, pause and release the tasks of a `Machine`."""

from collections.abc import Iterator
from typing import Any, Final

import click

from mosaik._util.logging import printable
from mosaik.cli.cluster.connection import Exit, with_operator
from mosaik.cli.cluster.timers import format_due, limit_option
from mosaik.cli.options import json_option
from mosaik.cli.output import format_remote, format_table, print_result
from mosaik.cli.selection import selection
from mosaik.client.operator import Operator
from mosaik.errors import ConfigError, RemoteTraceback
from mosaik.protocol.reports.tasks import TASK_STATES, TaskReport

_HEADER: Final = ("ID", "TASK", "STATE", "DUE", "RUNS", "FAILURES", "LOST", "KEY", "QUEUE")
_NAME_CHARS: Final = 40
_ERROR_CHARS: Final = 200

_id_argument: Final = click.argument("id", required=False)
_function_option: Final = click.option(
    "--function", metavar="NAME", help="The tasks of this function."
)
_all_failed_option: Final = click.option(
    "--failed", is_flag=True, help="All tasks that have failed, instead of ID."
)


@click.group()
def task() -> None:
    """List, retry, cancel, pause and release the tasks of a running Machine.

    All of that needs a quorum.
    """


@task.command("list")
@with_operator
@click.option("--failed", is_flag=True, help="List only the tasks that have failed.")
@_function_option
@click.option("--state", type=click.Choice(TASK_STATES), help="The tasks in this state.")
@click.option("--key", help="The tasks with this key.")
@click.option("--id", help="The task with this id.")
@click.option("--after", type=int, metavar="CURSOR", help="Continue an earlier list.")
@limit_option
@json_option
async def list_tasks(
    operator: Operator, limit: int, failed: bool, as_json: bool, **wanted: Any
) -> None:
    """List the pending and failed tasks, the oldest first, each with its last error and its traceback.

    A task's STATE is "scheduled" until it is DUE, and then "ready" until the leader has room to run it. It is
    "blocked" behind an earlier task of its queue or key, "held" after a restore or in safe mode, and
    "unknown" if the member's code lacks its function. It is "suspect" if leaders vanished during its last
    runs, and then waits until it can run alone. For a task that is running, cancelling or failed, DUE says
    since when.

    LOST counts the runs in a row during which the leader vanished. Only --json shows long texts in full.
    """
    nothing = "no failed tasks" if failed else "no tasks"
    if any(each is not None for each in wanted.values()):
        nothing += " match"
    if failed:
        if wanted["state"] not in (None, "failed"):
            raise ConfigError(f"pass either --failed or --state {wanted['state']}, not both")
        wanted["state"] = "failed"
    tasks = await operator.tasks.list(limit=limit, **wanted)
    print_result(tasks, _format_tasks(tasks, limit) if tasks else nothing, as_json=as_json)


@task.command()
@with_operator
@_id_argument
@_all_failed_option
@_function_option
@json_option
async def retry(
    operator: Operator, id: str | None, failed: bool, function: str | None, as_json: bool
) -> int:
    """Give the failed task ID all its attempts again. It keeps its id, and goes to the end of its queue.

    Exits with status 5 if no failed task has that id.
    """
    _require_one_choice(id, failed, function)
    count = await operator.tasks.retry(id=id, function=function, state="failed")
    return _report("retried", count, id, "failed task", as_json)


@task.command()
@with_operator
@_id_argument
@_all_failed_option
@_function_option
@json_option
async def cancel(
    operator: Operator, id: str | None, failed: bool, function: str | None, as_json: bool
) -> int:
    """Remove the task ID for good. A running one is asked to stop, and a periodic one skips a period.

    Exits with status 5 if there is no such task.
    """
    _require_one_choice(id, failed, function)
    state = "failed" if failed else None
    count = await operator.tasks.cancel(id=id, function=function, state=state)
    return _report("cancelled", count, id, "task", as_json)


@task.command()
@with_operator
@json_option
async def release(operator: Operator, as_json: bool) -> None:
    """Let the tasks run again, which mosaik stops after a restore or a forced recovery.

    The pending tasks may already have run in the earlier cluster, so first cancel those that must not run
    again. Nodes that were started with --safe-mode still run no task.
    """
    was_held = await operator.tasks.release()
    text = "released the tasks" if was_held else "no restore or recovery holds the tasks"
    print_result({"released": was_held}, text, as_json=as_json)


@task.command()
@with_operator
@click.argument("name")
@json_option
async def pause(operator: Operator, name: str, as_json: bool) -> None:
    """Stop starting tasks of the function NAME. Running tasks continue, and commands can still add tasks."""
    is_change = await operator.tasks.pause(name)
    text = f"paused {name}" if is_change else f"{name} is paused already"
    print_result({"paused": is_change}, text, as_json=as_json)


@task.command()
@with_operator
@click.argument("name")
@json_option
async def resume(operator: Operator, name: str, as_json: bool) -> None:
    """Let the tasks of the function NAME start again.

    Use this after `mosaik task pause`, or after mosaik has paused the function because it crashed leaders.
    """
    is_change = await operator.tasks.resume(name)
    text = f"resumed {name}" if is_change else f"{name} is not paused"
    print_result({"resumed": is_change}, text, as_json=as_json)


def _require_one_choice(id: str | None, failed: bool, function: str | None) -> None:
    if (failed or function is not None) == (id is not None):
        raise click.UsageError("pass either the ID of a task, or --failed, --function or both")


def _report(verb: str, count: int, id: str | None, noun: str, as_json: bool) -> int:
    is_missing = id is not None and not count
    text = f"{verb} {count:,} task{'s' * (count != 1)}"
    if is_missing:
        text = f"no {noun} has the id {id!r}; `mosaik task list{selection()}` shows the full ids"
    print_result({verb: count}, text, as_json=as_json)
    return Exit.NOT_FOUND if is_missing else Exit.OK


def _format_tasks(tasks: list[TaskReport], limit: int) -> Iterator[str]:
    header, *lines = format_table([_HEADER, *map(_cells, tasks)])
    yield header
    shown = set[str]()
    for each, line in zip(tasks, lines, strict=True):
        yield line
        if each.error:
            yield f"  last error: {_shorten(each.error, _ERROR_CHARS)}"
        if each.error_node:
            frames = (
                "(the same traceback as above)" if each.error_frames in shown else each.error_frames
            )
            yield from format_remote(RemoteTraceback(each.error_node, each.error_index, frames))
        if each.error_frames:
            shown.add(each.error_frames)
    if len(tasks) == limit:
        yield f"(stopped at --limit {limit}; continue with --after {tasks[-1].cursor})"


def _cells(task: TaskReport) -> tuple[object, ...]:
    texts = map(printable, (task.id, task.name, task.state))
    names = ("-" if it is None else _shorten(it, _NAME_CHARS) for it in (task.key, task.queue))
    due = format_due(task.due_ms, "seconds")
    return *texts, due, task.runs, task.failures, task.lost_runs, *names


def _shorten(text: str, limit: int) -> str:
    text = printable(text)
    return text if len(text) <= limit else f"{text[: limit - 3]}..."
