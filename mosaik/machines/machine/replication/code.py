"""`RowsCode`, the `MachineCode` of a `Machine`.

A `Machine` replays no command, so its code must fit only the newest record. While it differs from an earlier
one, the node applies the log but runs no command or query. It stops if it catches up in that state.
"""

from mosaik.groups.runtime.machine.apply import AnyMachine
from mosaik.groups.runtime.machine.versions.code import MachineCode
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.primitives.machine_record import ROW_SCHEMA, MachineRecord


class RowsCode(MachineCode):
    """Also records and compares what the rows may hold."""

    def __init__(self, machine: AnyMachine, runner: Runner) -> None:
        self._runner = runner
        super().__init__(machine)

    def _default_rows(self, version: int) -> dict[str, bytes]:
        return self._runner.default_rows(version)

    def can_complete(self, record: MachineRecord) -> bool:
        """Return True if a record lacks a schema of commands or of rows that this code can supply."""
        if not self.describes(record):
            return super().can_complete(record)
        is_newest = record.version == self.version
        return is_newest and all(path != ROW_SCHEMA for path, _ in record.types)

    def _must_fit(self, version: int) -> bool:
        return version == self.version

    def _has_schema(self, version: int) -> bool:
        return True  # An empty one means that this code has retired all commands of the version.

    def _describe_misfit(self, record: MachineRecord) -> str:
        return self._runner.definition.state.describe_misfit(self._name, record)

    def enforce(self, record: MachineRecord) -> None:
        self._runner.enforce(record if self.describes(record) else MachineRecord(record.version))
