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
from mosaik.machines.machine.checks.search import MisfitSearch
from mosaik.machines.machine.declarations.row_schema import bind
from mosaik.machines.machine.evaluation.contradictions import contradicted_defaults
from mosaik.machines.machine.evaluation.held_calls import find_timer_of, judge_held_calls
from mosaik.machines.machine.evaluation.pending_defaults import marks_in
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.evaluation.transition import describe_undeclared
from mosaik.machines.machine.replication import recording
from mosaik.machines.machine.replication.default_edits import default_flaw, edited_defaults
from mosaik.machines.machine.sweeps.planning import describe_lost_mark
from mosaik.machines.machine.sweeps.store import SweepKind, sweeps_in
from mosaik.primitives.machine_record import MachineRecord
from mosaik.schema.calls.names import name_in
from mosaik.schema.calls.retired import recorded_calls, recorded_trees
from mosaik.schema.change import (
    SchemaChange,
    Verdict,
    addition,
    describe_refusals,
    needs_mark,
)
from mosaik.schema.compare import Change, compare
from mosaik.schema.contents import Recorded
from mosaik.schema.model import Role, Schema
from mosaik.schema.recorded import read_record, structure_of, with_contents
from mosaik.schema.verdicts import judge

_MALFORMED: Final = (
    AttributeError,
    DecodeError,
    LookupError,
    RecursionError,
    TypeError,
    ValueError,
)


def _is_refused(change: SchemaChange) -> bool:
    return change.verdict is Verdict.NEEDS_MARK


class RowsCode(MachineCode):
    """A `MachineCode` that records and compares the whole description of a `Machine`."""

    def __init__(self, machine: AnyMachine, runner: Runner) -> None:
        self._runner = runner
        self._definition = runner.definition
        # The leader asks at each poll.
        self._amended = lru_cache(maxsize=1)(partial(recording.amended, self._definition))
        self._record_after = lru_cache(maxsize=2)(self._tagged_like)
        # A node that starts, and a leader in a rollout, compare the same few records again and again.
        self._compared = lru_cache(maxsize=4)(self._compare)
        #: The record of the schema before the one in force, if this node has applied that.
        self._earlier = MachineRecord()
        super().__init__(machine)

    def record(self, version: int, untagged: frozenset[str | int] = frozenset()) -> MachineRecord:
        schema = self._definition.trees(version, untagged).schema
        # The code of an earlier version may have narrower types, which this code does not know.
        is_own = version == self.version
        contents = Recorded(schema) if is_own else Recorded(marked=schema.only_arguments())
        return with_contents(super().record(version), contents)

    def _tagged_like(self, previous: MachineRecord, version: int) -> MachineRecord:
        """Do `record`, without the tags that the calls have not had so far."""
        return self.record(version, self._definition.commands_under(previous).untagged)

    def count_unknown_tags(self, record: MachineRecord) -> int:
        return len(self._definition.commands_under(record).untagged)

    def successor(self, previous: MachineRecord | None, version: int) -> MachineRecord:
        if previous is None:
            return recording.first(self._definition, self.record(version))
        marks = marks_in(self._runner.rows)
        previous = self._own_part(previous)
        structure = self._record_after(previous, version)
        return recording.successor(self._definition, structure, previous, marks)

    def amended(self, record: MachineRecord) -> MachineRecord:
        if not record.is_of_machine:
            return record
        return self._amended(record, marks_in(self._runner.rows))

    def has_changes(self, record: MachineRecord) -> bool:
        if record.version != self.version:
            return False
        return structure_of(record) != structure_of(self._record_after(record, self.version))

    @cached_property
    def declaration(self) -> MachineRecord:  # pyright: ignore[reportIncompatibleMethodOverride]
        return replace(self.successor(None, self.version), protocol=SUPPORTED.highest)

    def can_complete(self, record: MachineRecord) -> bool:
        """Return True if a record lacks a description that this code can supply."""
        if not self.describes(record):
            return True
        return record.version == self.version and read_record(record).schema is None

    def require(self, record: MachineRecord, where: str) -> GroupMismatch | None:
        self.require_version(record.version, where)
        if self.describes(record) and not record.is_of_machine:
            return GroupMismatch(
                f"a plain StateMachine has recorded the schema {where}, but {self._name} is a Machine "
                "with the same signature. Start the node with the earlier class, or give the Machine "
                "another name and copy the data with queries and commands"
            )
        if not record.is_of_machine or record == self.declaration:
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
        definition, recorded = self._definition, read_record(record)
        schema = definition.row_schema(record)
        old = schema.in_force if recorded.schema is None else recorded.schema.without_retired()
        judged = self._judged(old, record, self.version)
        if record.version < self.version or recorded.schema is None:
            # Calls run as the version in force has them, until the marks of the next take effect.
            judged = [it for it in judged if it[0].roles != Role.SENT or not _is_refused(it[1])]
            roles = [Role.SENT] if recorded.schema is None else [Role.SENT, Role.RETURNED]
            in_force = self._judged(recorded.calls.without_retired(), record, record.version)
            judged += [it for it in in_force if Role.SENT in it[0].roles or it[0].roles in roles]
        # A message shows only the first refusals, and those of the calls repeat for each command.
        judged.sort(key=lambda it: bool(it[0].call) == _is_refused(it[1]))
        changes = [addition(f"version {self.version}")] if record.version < self.version else []
        changes += [*(each for _, each in judged), *edited_defaults(definition.state, schema)]
        return sorted(dict.fromkeys(changes), key=lambda each: [*Verdict].index(each.verdict))

    def _judged(
        self, old: Schema, record: MachineRecord, version: int
    ) -> list[tuple[Change, SchemaChange]]:
        """Return the changes from a record's description to a version of this code, with their verdicts."""
        definition, recorded = self._definition, recorded_trees(record)
        commands = definition.commands_under(record)
        queries = definition.query_calls.tagged_like(record.version, recorded)

        def flaw(tag: str, name: str) -> str:
            if tag:
                return default_flaw(definition, tag, name)
            return commands.default_flaw(version, name) and queries.default_flaw(version, name)

        own, history = definition.trees(version, commands.untagged), read_record(record).history
        changes = compare(self._name, old, own.schema, history, record.version)
        return [(each, judge(each, record.version, flaw)) for each in changes]

    def is_established(self, call: object, record: MachineRecord) -> bool:
        if record.version == self.version and not self.has_changes(record):
            record = (
                self._earlier
            )  # The latest release is in force, but its indexes may not be built.
        definition, schema = self._definition, read_record(record).schema
        handler = definition.commands.get(type(call)) or definition.queries.get(type(call))
        return handler is not None and (schema is None or handler.method.name in schema.calls)

    def search_rows(self, record: MachineRecord, code: MachineRecord | None) -> MisfitSearch:
        runner, schema = self._runner, self._definition.row_schema(record)
        if code is not None and (declared := read_record(code).schema) is not None:
            recorded = read_record(record)
            stored = schema.stored if recorded.schema is None else recorded.schema.without_retired()
            schema = bind(recorded, record.version, stored, declared, {})
        held = None if code is None else partial(judge_held_calls, self._name, record, code)
        return MisfitSearch(self._name, schema, lambda: runner.rows, runner.name_row, held)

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
        declared = {each.method.name for each in self._definition.commands.values()}
        lacking = recorded_calls(record).calls.keys() - declared if self.describes(record) else ()
        if (timer := find_timer_of(self._runner.rows, lacking)) is not None:
            raise GroupMismatch(
                f"{self._name} lacks the command {name_in(timer.command)}, but the timer {timer.key!r} "
                "would run it. Declare it again until such timers have fired, or use `mosaik timer "
                "cancel` with the code that has it. If it was renamed, write "
                f"@command(name={name_in(timer.command)!r})"
            )

    def enforce(self, record: MachineRecord) -> None:
        if structure_of(record) != structure_of(self._runner.record):
            self._earlier = self._runner.record
        self._runner.enforce(self._own_part(record))

    def _own_part(self, record: MachineRecord) -> MachineRecord:
        """Return an empty record in place of that of a plain `StateMachine`, which a rebind may leave."""
        return record if record.is_of_machine else MachineRecord(record.version)
