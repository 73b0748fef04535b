"""`RowsCode`, which checks that this node's `Machine` class fits the schema that the log records.

A `Machine` replays no command, so its code must fit only the newest record. While it differs from an earlier
one, the node applies the log but runs no command or query. It stops if it catches up in that state.

Code *fits* a record if it can read all that the record allows. It may have more, which comes into force with
another record of the same version; see `recording`.
"""

from functools import cached_property, lru_cache
from typing import Final

from msgspec import DecodeError
from msgspec.structs import replace

from mosaik.errors import GroupMismatch
from mosaik.groups.bonds.versions import SUPPORTED
from mosaik.groups.runtime.machine.apply import AnyMachine
from mosaik.groups.runtime.machine.versions.code import MachineCode
from mosaik.groups.runtime.machine.versions.unpinned import unpinned_error
from mosaik.machines.machine.evaluation.held_calls import find_timer_of
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.replication import recording
from mosaik.machines.machine.replication.comparison import StateComparison
from mosaik.primitives.machine_record import (
    ROW_SCHEMA,
    MachineRecord,
    revision_of,
    structure_of,
    with_protocol,
    with_revision,
)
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
        self._types = tuple(self._definition.describe_types().items())
        # The leader asks at each poll.
        self._amended = lru_cache(maxsize=1)(self._amend)
        self._has_changes = lru_cache(maxsize=1)(self._differs_from)
        super().__init__(machine)

    def record(self, version: int) -> MachineRecord:
        # The code of an earlier version may have narrower types, which this code does not know.
        return replace(
            super().record(version), types=self._types if version == self.version else ()
        )

    def successor(self, previous: MachineRecord | None, version: int) -> MachineRecord:
        structure = self.record(version)
        if previous is not None:
            structure = recording.with_barrier(structure, previous)
            previous = self._own_part(previous)
        return recording.successor(self._definition, structure, previous)

    def amended(self, record: MachineRecord) -> MachineRecord:
        return self._amended(record) if self.describes(record) else record

    def _amend(self, record: MachineRecord) -> MachineRecord:
        return recording.amended(self._definition, record)

    def has_changes(self, record: MachineRecord) -> bool:
        return record.version == self.version and self._has_changes(record)

    def _differs_from(self, record: MachineRecord) -> bool:
        is_other = structure_of(record) != structure_of(self.record(self.version))
        return is_other or recording.is_outdated(self._definition, record)

    @cached_property
    def declaration(self) -> MachineRecord:  # pyright: ignore[reportIncompatibleMethodOverride]
        return with_protocol(self.successor(None, self.version), SUPPORTED.highest)

    def can_complete(self, record: MachineRecord) -> bool:
        """Return True if a record lacks a schema of commands or of rows that this code can supply."""
        if not self.describes(record):
            return super().can_complete(record)
        is_newest = record.version == self.version
        return is_newest and all(path != ROW_SCHEMA for path, _ in record.types)

    def is_unpinned(self, record: MachineRecord) -> bool:
        # After a rebind, the record has another signature.
        is_of_rows = self.describes(record) or ROW_SCHEMA in dict(record.types)
        return is_of_rows and bool(record.schema) and revision_of(record) is None

    def require(self, record: MachineRecord, where: str) -> GroupMismatch | None:
        self.require_version(record.version, where)
        if self.is_unpinned(record):
            return unpinned_error(where)
        if not self.describes(record) or record == self.declaration:
            return None
        if not (refusals := describe_refusals(self.compare(record))):
            return None
        return GroupMismatch(f"{self._name} does not fit the schema {where}: {refusals}")

    def compare(self, record: MachineRecord) -> list[SchemaChange]:
        if record.version > self.version:
            return super().compare(record)
        try:
            return self._compare(record)
        except _MALFORMED as error:  # A peer's declaration may hold anything.
            text = f"the schema cannot be read ({type(error).__name__}: {error!s:.200})"
            return [needs_mark(text, "Check the node that wrote it")]

    def _compare(self, record: MachineRecord) -> list[SchemaChange]:
        own = self.record(self.version)
        state = StateComparison(self._name, self._definition.state, own, record)
        changes = self._compare_commands(recorded_calls(record), record.version, record.version)
        if record.version < self.version:
            in_force = dict(self.schemas[record.version - 1])
            marked = self._compare_commands(in_force, self.version, record.version)
            changes += [each for each in marked if each.verdict is not Verdict.NEEDS_MARK]
            changes.insert(0, addition(f"version {self.version}"))
        changes += state.changes()
        return sorted(dict.fromkeys(changes), key=lambda each: [*Verdict].index(each.verdict))

    def _compare_commands(
        self, recorded: dict[str, str], version: int, in_force: int
    ) -> list[SchemaChange]:
        own = dict(self.schemas[version - 1])
        if own == recorded:
            return []
        defaults = call_defaults(
            self._definition.command_type, version, own.keys() - recorded.keys()
        )
        return compare_calls(self._name, recorded, own, defaults, in_force)

    def require_state(self, record: MachineRecord) -> None:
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
        """After a rebind, the record is another machine's, but rows and timers still need its defaults."""
        if self.describes(record):
            return record
        revision = revision_of(record)
        if revision is None:
            return MachineRecord(record.version)
        return with_revision(replace(record, signature=b"", types=()), revision)
