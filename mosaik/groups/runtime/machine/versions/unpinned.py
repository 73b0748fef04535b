"""Refuses the group of a `Machine` whose upgrade from mosaik 0.10 was not completed under 0.11.0.

Theory of operation
-------------------
mosaik 0.10 read rows with the defaults of its code. 0.11.0 *pins* the record, which fixes them, once every
member is connected and declares the same ones. It takes no snapshot afterwards, so a replay may pass through
unpinned records. But this release pins none, and runs no command or query under one.

A member whose stored log has no pinned record is refused before it writes to that log. The stored log proves
nothing if it is damaged, or if the node is still joining. Such a node starts, and `RowsCode.require` stops it
if it catches up with an unpinned record in force.
"""

from contextlib import suppress
from functools import partial

from mosaik.errors import CorruptEntry, GroupMismatch
from mosaik.groups.runtime.log.open import OpenedLog
from mosaik.groups.runtime.machine.apply import READ_BYTES
from mosaik.groups.runtime.machine.versions.code import MachineCode
from mosaik.primitives.machine_record import MachineRecord, machine_record_of
from mosaik.primitives.membership import Replica
from mosaik.schema.recorded import is_pinned


def unpinned_error(where: str) -> GroupMismatch:
    """Return the refusal of an unpinned record, with the steps that pin it."""
    return GroupMismatch(
        f"the schema {where} is that of mosaik 0.10, which did not record its defaults. The data is "
        "intact. Run every member with mosaik 0.11.0 and unchanged classes, and remove those that are "
        "gone with `mosaik member remove`. Upgrade again when each has logged that the schema "
        "'records the defaults'"
    )


async def refuse_unpinned(code: MachineCode, opened: OpenedLog) -> None:
    """Raise `GroupMismatch` if a replay of a member's stored log would end with an unpinned record."""
    stored = opened.recovered
    me = Replica(bytes(stored.peer), stored.hard_state.store, stored.hard_state.incarnation)
    is_member = any(configuration.find(me) for _, configuration in stored.configurations[-1:])
    if code.declaration is None or stored.suspect or not is_member:
        return
    record, index = MachineRecord(), 0
    if stored.snapshot is not None:
        record, index = stored.snapshot.metadata.machine, stored.snapshot.last_included.index
    with suppress(CorruptEntry):  # The replay finds it too, and has it repaired.
        # Every record after a pinned one is pinned, so most logs need one read at most.
        while index < stored.last_id.index and not is_pinned(record):
            record, index = await opened.call(partial(_advance, opened, record, index))
        if code.is_unpinned(record):
            raise unpinned_error("in this node's log")


def _advance(opened: OpenedLog, record: MachineRecord, index: int) -> tuple[MachineRecord, int]:
    """Read some entries after ``index``. Return the record in force at the last one, and its index."""
    last = opened.recovered.last_id.index
    entries = opened.storage.get_range(index + 1, last, limit=READ_BYTES)
    for entry in entries:
        record = machine_record_of(entry) or record
    return record, entries[-1].index if entries else last
