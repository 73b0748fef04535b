"""Bugs that the option ``bug`` plants in the members. Each of them fails a check."""

import os
from contextlib import suppress
from typing import Final

import pytest

from mosaik.machines.machine.evaluation.effects import CommandStatus
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.tasks import lifecycle
from mosaik.machines.machine.tasks.store import TaskState, TaskStore
from mosaik.state_machine.protocol.error_site import ErrorSite
from tests.campaigns.workloads.tasks import machine
from tests.planting import Change, replaces, returns

#: The environment variable that names the bug.
VARIABLE: Final = "PLANTED_TASK_BUG"
_on_evaluated: Final = machine.on_evaluated
_interrupt: Final = lifecycle.interrupt
_finish: Final = lifecycle.finish
_evaluate: Final = Runner._evaluate


def _drop(store: TaskStore, task: TaskState, now_ms: int, **options: bool) -> None:
    if task.position % 2:  # The others are repeated, as the run expects of some.
        _finish(store, task, now_ms)
    else:
        _interrupt(store, task, now_ms, **options)


def _finish_unless_retried(
    store: TaskStore, task: TaskState, now_ms: int, error: str = "", site: ErrorSite | None = None
) -> None:
    if task.runs == 2:
        _interrupt(store, task, now_ms, is_lost=False)
    else:
        _finish(store, task, now_ms, error, site)


def _keep_changes(runner, transaction, *arguments):
    effects = _evaluate(runner, transaction, *arguments)
    if effects.status is CommandStatus.REJECTED:
        effects.changes = transaction.changes()
    return effects


def _post_at_once(port: int, id: str) -> None:
    _on_evaluated(port, id)
    with suppress(ConnectionError):
        machine.post(port, id)


BUGS: Final[dict[str, Change]] = {
    "new-leader-drops-runs": replaces(lifecycle.interrupt, _drop),
    "rejection-keeps-tasks": replaces(Runner._evaluate, _keep_changes),
    "call-precedes-commit": replaces(machine.on_evaluated, _post_at_once),
    "task-outlives-its-command": replaces(lifecycle.finish, _finish_unless_retried),
    "queue-does-not-block": returns(TaskStore.head_of, None),
}


def plant() -> None:
    """Plant the bug for the life of this process."""
    BUGS[os.environ[VARIABLE]].plant(pytest.MonkeyPatch())
