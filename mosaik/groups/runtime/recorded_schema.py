"""The schema in force, as ``mosaik schema check`` gets it from a member."""

from collections.abc import Collection

import msgspec

from mosaik.errors import GroupError
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.primitives.machine_record import MachineRecord, Schema


class RecordedSchema(msgspec.Struct, frozen=True, kw_only=True):
    """What a node would compare its code with.

    Attributes:
        machine: The name of the class on the member.
        earlier: The commands from version 1 on, for a plain `StateMachine`, which replays them.
        timers: The key of one timer for each of the requested commands that a timer holds.
    """

    machine: str
    record: MachineRecord
    earlier: tuple[Schema, ...] = ()
    timers: dict[str, str] = {}


async def read_schema(running: RunningGroup, commands: Collection[str]) -> RecordedSchema:
    """Return the record in force, as a strong query would, and the timers that hold ``commands``."""
    host = running.host
    await running.requests.catch_up()
    while not host.applier.is_readable:  # A restore may have begun since.
        await running.requests.catch_up()
    code, record = host.applier.code, host.applier.machine_record
    if record.signature != bytes(running.machine.signature()):
        raise GroupError(
            "the group has not recorded the schema of its machine yet; start all its members"
        )
    return RecordedSchema(
        machine=type(running.machine).__name__,
        record=record,
        earlier=tuple(code.schemas[: record.version - 1]) if code.declaration is None else (),
        timers=await host.kind.schedule().find_holders(commands) if commands else {},
    )
