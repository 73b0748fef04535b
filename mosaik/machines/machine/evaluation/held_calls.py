"""Check that the calls stored in timers and tasks fit a new schema, before the group switches to it."""

from collections.abc import Callable, Collection, Iterator
from functools import partial

from mosaik.encoding.records import NEVER
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.declarations.schedule import Timer, timers_and_sequels
from mosaik.machines.machine.rows.store import Rows
from mosaik.machines.machine.tasks.store import Phase, TaskStore
from mosaik.machines.schema.calls.editor import Editor, Edits, Lacking
from mosaik.machines.schema.calls.retired import recorded_calls, retired_defaults
from mosaik.machines.schema.calls.tree import Pairs
from mosaik.machines.schema.spec import call_defaults_of
from mosaik.primitives.call_names import name_in
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.state_machine.protocol.schema_change import RowDoesNotFit


def find_timer_of(rows: Rows, names: Collection[str]) -> Timer | None:
    """Return a timer whose command has one of these `names`, or None.

    A backfill's final command counts too.
    """
    timers = timers_and_sequels(rows) if names else ()
    return next((timer for timer in timers if name_in(timer.command) in names), None)


def require_held_calls_fit(
    definition: Definition,
    rows: Rows,
    old: MachineSpec,
    new: MachineSpec,
    check: Callable[[], None],
) -> None:
    """Raise `RowDoesNotFit` if a timer or task has stored a call that the schema in ``new`` would refuse.

    ``old`` has the group's current schema. ``check`` is called for each call, and may raise to end the
    search.
    """
    _require_commands_of_timers(definition, rows, new.version)
    _require_kept_commands(definition, rows, old, new.version, check)
    for refusal in judge_held_calls(definition.command_calls.machine, old, new, rows):
        check()
        if refusal:
            raise RowDoesNotFit(refusal)


def judge_held_calls(machine: str, old: MachineSpec, new: MachineSpec, rows: Rows) -> Iterator[str]:
    """For each call stored in a timer or task, yield why the schema in ``new`` refuses its arguments, or "".

    Nothing is yielded if ``new`` removes no argument or value that the schema in ``old`` allows.
    """
    removals = _Removals(machine, old, new)
    for kind, name, call in _held_calls(rows) if removals.may_refuse else ():
        try:
            removals.check(call)
        except Lacking as lacking:
            yield (
                f"the {kind} {name!r} holds {lacking}, which the new code removes. Let such {kind}s "
                f"end under code that accepts them, or use `mosaik {kind} cancel`"
            )
        else:
            yield ""


def _require_commands_of_timers(definition: Definition, rows: Rows, version: int) -> None:
    retired = {each.method.name: each.method.retired for each in definition.commands.values()}
    for timer in timers_and_sequels(rows):
        name = name_in(timer.command)
        if name not in retired and not name.startswith("@"):
            raise RowDoesNotFit(
                f"the command {name} was removed, but the timer {timer.key!r} would run it. Declare "
                "it again until such timers have fired, or use `mosaik timer cancel`"
            )
        if retired.get(name, NEVER) <= version:
            raise RowDoesNotFit(
                f"version {version} retires the command {name}, but the timer {timer.key!r} would "
                "run it. Let such timers fire, or cancel or replace them in migrate()"
            )


def _require_kept_commands(
    definition: Definition, rows: Rows, old: MachineSpec, version: int, check: Callable[[], None]
) -> None:
    """Raise `RowDoesNotFit` if an upgrade removes a command that a task returned and that is yet to run."""
    methods = (each.method for each in definition.commands.values())
    unaffected = {each.name for each in methods if not old.version < each.retired <= version}
    ending = recorded_calls(old).calls.keys() - unaffected
    for task, command in TaskStore(rows).kept_commands():
        check()
        if (name := name_in(command)) in ending:
            raise RowDoesNotFit(
                f"the command {name} was removed or retired, but the task {task.id!r} has returned it. "
                "Keep it until `mosaik task retry` has applied it, or use `mosaik task cancel`"
            )


def _held_calls(rows: Rows) -> Iterator[tuple[str, str, bytes]]:
    """Yield each call that a timer or task stores, as ("timer" or "task", its key or id, the encoded call).

    Failed tasks are included, because an operator may retry them.
    """
    for timer in timers_and_sequels(rows):
        yield "timer", timer.key, timer.command
    tasks = TaskStore(rows)
    for task in tasks.all():
        yield "task", task.id, tasks.call_of(task)
        # Check a returned command only if its task has failed. Any other may be waiting for the new spec.
        if task.has_returned and task.phase is Phase.FAILED:
            yield "task", task.id, tasks.command_of(task)


class _Removals:
    """Checks stored calls for arguments and values that the old schema allows, and the new schema removes."""

    def __init__(self, machine: str, old: MachineSpec, new: MachineSpec) -> None:
        before, after = recorded_calls(old), recorded_calls(new)
        added = call_defaults_of(old)
        implied = {
            part: value
            for part in before.parts.values()
            if (value := part.omitted or added.get(part.path))
        }
        narrower, pinned = Pairs(before, after).narrowed_parts(), retired_defaults(after)
        editor = partial(Editor, machine, "command")
        self._narrowing = editor(before, Edits(fill=implied, narrower=narrower))
        self._retirement = editor(after, Edits(pinned=pinned))
        self.may_refuse = bool(narrower or pinned)

    def check(self, call: bytes) -> None:
        """Raise `Lacking` if the new schema refuses an encoded call, or a default that it leaves out."""
        self._retirement.apply(self._narrowing.apply(call))
