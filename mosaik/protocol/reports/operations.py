"""The results of the operations on timers and schemas, as a member sends them to an operator."""

import msgspec

from mosaik.primitives.machine_spec import MachineSpec, Schema


class TimerReport(msgspec.Struct, frozen=True, kw_only=True):
    """A timer of a `Machine` that has not fired, or whose command has failed and will be tried again.

    Attributes:
        key: The key that was passed to `Machine.schedule`.
        due_ms: The time from which it may fire, by the clock that timestamps the log's entries, in
            milliseconds since 1970.
        command: The name of its command.
        failures: The number of attempts that have failed.
        error: The class of the exception in the last of them, or an empty string.
    """

    key: str
    due_ms: int
    command: str
    failures: int = 0
    error: str = ""


class RecordedSchema(msgspec.Struct, frozen=True, kw_only=True):
    """The schema that a group has recorded, against which ``mosaik schema check`` compares new code.

    Attributes:
        machine: The name of the class on the member.
        earlier: The commands from version 1 on, for a plain `StateMachine`, which replays them.
        holders: For each requested command that a timer or a task would run, that timer's key or task's id.
        stored: The names of the attributes that have stored rows or are being deleted.
    """

    machine: str
    spec: MachineSpec
    earlier: tuple[Schema, ...] = ()
    holders: dict[str, str] = {}
    stored: list[str] = []
