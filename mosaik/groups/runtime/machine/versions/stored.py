"""The check of a stored log against this node's code, before the node takes part in the group."""

from __future__ import annotations

from contextlib import suppress

from mosaik.errors import CorruptEntry
from mosaik.groups.runtime.log.open import OpenedLog
from mosaik.groups.runtime.machine.machine_code import MachineCode
from mosaik.primitives.machine_record import machine_record_of


async def require_stored_record(code: MachineCode, opened: OpenedLog) -> None:
    """Check the record from which the replay starts: the snapshot's, or else the first in the log.

    The replay checks every record. But a node may lead and append commands before it has replayed
    anything, and those must not be in a changed schema. Commands that need a later record wait for it.

    Raises:
        GroupMismatch: See `MachineCode.require`.
    """
    recovered = opened.recovered
    index = recovered.hard_state.bootstrapped
    if recovered.snapshot is not None:
        code.require(recovered.snapshot.metadata.machine, "in this node's snapshot")
    elif code.payload(code.version) and 0 < index <= recovered.last_id.index:
        with suppress(CorruptEntry):  # The replay finds it too, and has it repaired.
            entry = await opened.call(lambda: opened.storage.get(index))
            if entry is not None and (record := machine_record_of(entry)) is not None:
                code.require(record, "in this node's log")
