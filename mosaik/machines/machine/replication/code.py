"""`RowsCode`, which checks that this node's `Machine` class fits the schema that the log records.

A `Machine` replays no command, so its code must fit only the newest record. While it differs from an earlier
one, the node applies the log but runs no command or query. It stops if it catches up in that state.

Code *fits* a record unless one of its changes needs a mark. Its changes come into force with another record
of the same version; see `recording`.
"""

from functools import cached_property, lru_cache, partial
from typing import Final

from msgspec import DecodeError
from msgspec.structs import replace

from mosaik.errors import GroupMismatch
from mosaik.groups.bonds.versions import SUPPORTED
from mosaik.groups.runtime.machine.apply import AnyMachine
from mosaik.groups.runtime.machine.versions.code import MachineCode
from mosaik.groups.runtime.machine.versions.unpinned import unpinned_error
from mosaik.machines.machine.evaluation.contradictions import contradicted_defaults
from mosaik.machines.machine.evaluation.held_calls import find_timer_of
from mosaik.machines.machine.evaluation.pending_defaults import marks_in
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.evaluation.transition import describe_undeclared
from mosaik.machines.machine.replication import recording
from mosaik.machines.machine.replication.default_edits import (
    default_flaw,
    edited_defaults,
    edited_fingerprints,
    require_large_defaults,
)
from mosaik.machines.machine.sweeps.planning import describe_lost_mark
from mosaik.machines.machine.sweeps.store import SweepKind, sweeps_in
from mosaik.machines.machine.tasks.cron import Cron
from mosaik.primitives.machine_record import MachineRecord, with_protocol
from mosaik.schema.calls.compare import command_names, compare_calls
from mosaik.schema.calls.defaults import call_defaults
from mosaik.schema.calls.names import name_in
from mosaik.schema.calls.retired import recorded_calls
from mosaik.schema.change import (
    SchemaChange,
    Verdict,
    addition,
    describe_refusals,
    needs_mark,
)
from mosaik.schema.compare import compare
from mosaik.schema.contents import Recorded
from mosaik.schema.flat import refuse_lost_class
from mosaik.schema.recorded import (
    has_rows,
    is_pinned,
    is_typed,
    read_record,
    structure_of,
    with_contents,
)
from mosaik.schema.verdicts import judge

_CONVERSION: Final = "the schema format of mosaik 0.12, which 0.11 cannot read"
_MALFORMED: Final = (
    AttributeError,
    DecodeError,
    LookupError,
    RecursionError,
    TypeError,
    ValueError,
)


class RowsCode(MachineCode):
    """A `MachineCode` that records and compares the schema of the state as well as that of the commands."""

    def __init__(self, machine: AnyMachine, runner: Runner) -> None:
        self._runner = runner
        self._definition = runner.definition
        # The leader asks at each poll.
        self._amended = lru_cache(maxsize=1)(partial(recording.amended, self._definition))
        self._record_after = lru_cache(maxsize=2)(self._tagged_like)
        # A node that starts, and a leader in a rollout, compare the same few records again and again.
        self._compared = lru_cache(maxsize=4)(self._compare)
        super().__init__(machine)

    def record(self, version: int) -> MachineRecord:
        # The code of an earlier version may have narrower types, which this code does not know.
        schema = self._definition.state_schema if version == self.version else None
        return with_contents(super().record(version), Recorded(schema))

    def _tagged_like(self, previous: MachineRecord, version: int) -> MachineRecord:
        """Do `record`, without the tags that the calls have not had so far."""
        calls = self._definition.commands_under(previous).schema(version)
        return replace(self.record(version), schema=tuple(sorted(calls.items())))

    def successor(self, previous: MachineRecord | None, version: int) -> MachineRecord:
        if previous is None:
            return recording.first(self._definition, self.record(version))
        marks = marks_in(self._runner.rows)
        previous = self._own_part(previous)
        structure = self._record_after(previous, version)
        return recording.successor(self._definition, structure, previous, marks)

    def amended(self, record: MachineRecord) -> MachineRecord:
        return self._amended(record, marks_in(self._runner.rows)) if is_pinned(record) else record

    def has_changes(self, record: MachineRecord) -> bool:
        if record.version != self.version:
            return False
        return structure_of(record) != structure_of(self._record_after(record, self.version))

    @cached_property
    def declaration(self) -> MachineRecord:  # pyright: ignore[reportIncompatibleMethodOverride]
        return with_protocol(self.successor(None, self.version), SUPPORTED.highest)

    def can_complete(self, record: MachineRecord) -> bool:
        """Return True if a record lacks a schema of commands or of rows that this code can supply."""
        if is_pinned(record) and not is_typed(record):
            return False  # That would end the way back to mosaik 0.11, so it waits as an addition does.
        if not self.describes(record):
            return super().can_complete(record)
        return record.version == self.version and read_record(record).schema is None

    def is_unpinned(self, record: MachineRecord) -> bool:
        return self._is_of_rows(record) and bool(record.schema) and not is_pinned(record)

    def _is_of_rows(self, record: MachineRecord) -> bool:
        # After a rebind, the record has another signature.
        return self.describes(record) or has_rows(record)

    def require(self, record: MachineRecord, where: str) -> GroupMismatch | None:
        self.require_version(record.version, where)
        if self.is_unpinned(record):
            return unpinned_error(where)
        if not self._is_of_rows(record) or record == self.declaration:
            return None
        if not (refusals := describe_refusals(self.compare(record))):
            return None
        return GroupMismatch(f"{self._name} does not fit the schema {where}: {refusals}")

    def compare(self, record: MachineRecord) -> list[SchemaChange]:
        if record.version > self.version:
            return super().compare(record)
        try:
            return list(self._compared(record))
        except _MALFORMED as error:  # A peer's declaration may hold anything.
            text = f"the schema cannot be read ({type(error).__name__}: {error!s:.200})"
            return [needs_mark(text, "Check the node that wrote it")]

    def _compare(self, record: MachineRecord) -> list[SchemaChange]:
        changes = self._compare_commands(recorded_calls(record), record.version, record.version)
        if record.version < self.version:
            in_force = dict(self.schemas[record.version - 1])
            marked = self._compare_commands(in_force, self.version, record.version)
            changes += [each for each in marked if each.verdict is not Verdict.NEEDS_MARK]
            changes.insert(0, addition(f"version {self.version}"))
        of_state = self._compare_state(record)
        # A message shows only the first refusals, and those of the calls repeat for each command.
        refusals = [each for each in of_state if each.verdict is Verdict.NEEDS_MARK]
        changes = [*refusals, *changes, *of_state]
        return sorted(dict.fromkeys(changes), key=lambda each: [*Verdict].index(each.verdict))

    def _compare_state(self, record: MachineRecord) -> list[SchemaChange]:
        state, own, version = self._definition.state, self._definition.state_schema, record.version
        schema, recorded = self._definition.row_schema(record), read_record(record, own)
        old = schema.stored if recorded.schema is None else recorded.schema.without_retired()
        flaw = partial(default_flaw, state, schema)
        differences = compare(self._name, old, own, recorded.history, version)
        changes = [refuse_lost_class(each) or judge(each, version, flaw) for each in differences]
        if not is_typed(record):
            changes += [self._conversion(), *edited_fingerprints(state, schema, record)]
        return [*changes, *edited_defaults(state, schema)]

    def _conversion(self) -> SchemaChange:
        """Return the conversion, with the options of tasks that have no effect before it."""
        tasks = self._definition.tasks
        by_calendar = [name for name, it in tasks.items() if isinstance(it.options.period, Cron)]
        waiting = [f"cron of task {name}" for name in by_calendar]
        waiting += [f"on_failure of task {name}" for name in self._definition.failure_handlers]
        advice = f"These have no effect without it: {', '.join(waiting)}" if waiting else ""
        return addition(_CONVERSION)._replace(advice=advice)

    def _compare_commands(
        self, recorded: dict[str, str], version: int, in_force: int
    ) -> list[SchemaChange]:
        calls = self._definition.command_calls.tagged_like(version, recorded)
        own = calls.schema(version)
        if own == recorded:
            return []
        defaults = call_defaults(calls.union, version, own.keys() - recorded.keys())
        return compare_calls(self._name, recorded, own, defaults, in_force)

    def stored_names(self) -> list[str]:
        rows = self._runner.rows
        deletions = (key for key, sweep in sweeps_in(rows) if sweep.kind is SweepKind.DELETION)
        return sorted([*rows.heads, *deletions])

    def require_state(self, record: MachineRecord) -> None:
        state, schema = self._definition.state, self._definition.row_schema(record)
        stored = self._runner.rows.heads
        for name, attribute in schema.stored.attributes.items():
            if name not in state.attributes and attribute.index is None and name in stored:
                raise GroupMismatch(describe_undeclared(name, f"{self._name}."))
        if refusal := describe_refusals(contradicted_defaults(self._definition, record, stored)):
            raise GroupMismatch(refusal)
        if refusal := describe_lost_mark(self._definition, record, self.stored_names()):
            raise GroupMismatch(refusal)
        require_large_defaults(state, record, self._runner.rows)
        declared = {each.method.name for each in self._definition.commands.values()}
        lacking = command_names(dict(record.schema)) - declared if self.describes(record) else ()
        if (timer := find_timer_of(self._runner.rows, lacking)) is not None:
            raise GroupMismatch(
                f"{self._name} lacks the command {name_in(timer.command)}, but the timer {timer.key!r} "
                "would run it. Declare it again until such timers have fired, or use `mosaik timer "
                "cancel` with the code that has it. If it was renamed, write "
                f"@command(name={name_in(timer.command)!r})"
            )

    def enforce(self, record: MachineRecord) -> None:
        self._runner.enforce(self._own_part(record))

    def _own_part(self, record: MachineRecord) -> MachineRecord:
        """Return an empty record in place of one of another machine that binds nothing."""
        is_binding = self.describes(record) or is_pinned(record)
        return record if is_binding else MachineRecord(record.version)
