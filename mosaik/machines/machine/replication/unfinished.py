"""For `Group.purge`, which erases deleted data, find its copies in background jobs, timers and tasks.

Internal commands erase the data that is no longer needed: the keys in the progress of sweeps, the traces of
timers that are gone, and the earlier errors of tasks that will run again. Two kinds of work make the purge
fail: any sweep, since it may hold arguments, a copy of keys or retired values, and each task or timer that
has failed. Those do not end by themselves, and dropping one would lose acknowledged work. Pending tasks and
timers are ordinary state.

The failure messages are written to the log, so they name functions and commands, but never a key.
"""

from collections import Counter
from collections.abc import Iterator
from shlex import quote

import msgspec

from mosaik.errors import PurgeIncomplete
from mosaik.machines.machine.declarations.schedule import TIMER_TRACES, failed_timers_in
from mosaik.machines.machine.rows.store import Rows
from mosaik.machines.machine.sweeps.store import find_sweep, sweeps_in
from mosaik.machines.machine.sweeps.trimming import DropStaleKeys, is_stale_trace
from mosaik.machines.machine.tasks.commands import BATCH, EraseErrors
from mosaik.machines.machine.tasks.lifecycle import has_erasable_error
from mosaik.machines.machine.tasks.store import Phase, TaskState, TaskStore
from mosaik.primitives.call_names import name_in


def erasing_commands(rows: Rows) -> list[object]:
    """Return the internal commands that erase leftover copies of deleted data, as part of `Group.purge`.

    The copies are keys in the progress of background jobs and in trace contexts, and the earlier error texts
    of tasks. This reads all tasks, so call it on a copy of the state and outside the event loop.
    """
    commands: list[object] = [DropStaleKeys(sweep=key) for key, _ in sweeps_in(rows)]
    traces = rows.collections[TIMER_TRACES].scan() if TIMER_TRACES in rows.collections else ()
    stale = [it for sort_keys, _, _ in traces for it in sort_keys if is_stale_trace(rows, it)]
    starts = range(0, len(stale), BATCH)
    commands += [DropStaleKeys(traces=tuple(stale[at : at + BATCH])) for at in starts]
    ids = [task.id for task in TaskStore(rows).all() if has_erasable_error(task)]
    return commands + [EraseErrors(ids[at : at + BATCH]) for at in range(0, len(ids), BATCH)]


def describe_failures(rows: Rows) -> Iterator[str]:
    """Yield advice for each kind of failed or cancelled task or timer that makes `Group.purge` incomplete.

    They keep their arguments, which may contain the deleted data.
    """
    store = TaskStore(rows)
    blocking = [task for task in store.all() if _blocks_purge(store, task)]
    for name, count in sorted(Counter(task.name for task in blocking if task.has_failed).items()):
        yield (
            f"failed tasks of {name} ({count:,}) keep their arguments and errors; run `mosaik task "
            f"retry --function {quote(name)}`, or `mosaik task cancel --function {quote(name)} --failed`"
        )
    for name in sorted({task.name for task in blocking if not task.has_failed}):
        yield (
            f"tasks of {name} keep a command that is not applied yet; remove the cause that "
            f"`mosaik task list --function {quote(name)}` shows, and let them end"
        )
    for name in sorted({task.name for task in store.running() if task.phase is Phase.CANCELLING}):
        yield (
            f"cancelled tasks of {name} keep their arguments until they have stopped; wait until "
            "`mosaik task list` no longer shows them"
        )
    plain = (each for each in failed_timers_in(rows) if find_sweep(rows, each.key) is None)
    for name, count in sorted(Counter(name_in(each.command) for each in plain).items()):
        yield (
            f"failing timers of {name} ({count:,}) keep their keys and arguments; find them with "
            "`mosaik timer list`, and correct the cause or run `mosaik timer cancel`"
        )


def _blocks_purge(store: TaskStore, task: TaskState) -> bool:
    """Return True if a task may keep deleted data indefinitely, and so makes `Group.purge` incomplete.

    That is so if the task has failed, or if its final command is not yet applied. A task without arguments,
    key or queue that failed with `PurgeIncomplete` is exempt. It contains no data, and would otherwise fail
    all later purges.
    """
    if task.owes_command or not task.has_failed:
        return task.owes_command
    has_arguments = len(msgspec.msgpack.decode(store.call_of(task))) > 1
    has_data = has_arguments or task.key is not None or task.queue is not None
    return has_data or not task.error.startswith(f"{PurgeIncomplete.__name__}:")
