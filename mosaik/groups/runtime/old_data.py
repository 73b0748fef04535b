"""Recognizes the data of mosaik 0.9, which only 0.10.0 can convert.

Theory of operation
-------------------
Two things can be *old*:

* **A log** that 0.10.0 has never run on. It may hold entries that cannot be replayed. 0.10.0 prunes those
  before it raises `HardState.log_format`, so no other log has any, and no leader sends any.
* **A snapshot** that 0.9 took of a `Machine`. It lacks `Internals.snapshot_mark`. 0.10.0 converts it in
  memory and then takes a new one, but may retain the old file. Other machines' snapshots are never old.

A node refuses an old log, and a log that records an old snapshot, before it writes to either. It declines an
old snapshot from a peer. One that is merely retained is no starting point for a restore or a backup; see
`Inventory`. The offline tools follow the same rules in `mosaik.admin.old_data`.
"""

from contextlib import aclosing, suppress
from typing import Final

from mosaik.errors import InvalidSnapshot, SnapshotUnavailable, StorageMismatch
from mosaik.groups.runtime.snapshots.contents import END_OF_SESSIONS
from mosaik.primitives.hard_state import LOG_FORMAT, HardState, SnapshotRef
from mosaik.schema.recorded import has_rows
from mosaik.storage.snapshots.archive import SnapshotArchive

_STEPS: Final = (
    "Nothing was changed. Only mosaik 0.10.0 converts such data, and it may need a snapshot that you "
    'take under 0.9 first, so follow "Upgrade from 0.9" in the documentation. Its last step with '
    "0.10.0 is to run `mosaik snapshot` and make a new backup. For a backup, start at the section "
    '"Older backups"'
)


def is_old_log(hard_state: HardState) -> bool:
    """Return True for a log of 0.9 that can have applied entries."""
    return hard_state.log_format < LOG_FORMAT and hard_state.bootstrapped > 0


def old_data_error(what: str) -> StorageMismatch:
    """Return the refusal of ``what``, with the steps that prepare it."""
    return StorageMismatch(f"{what} was written by mosaik 0.9. {_STEPS}")


def may_be_old(snapshot: SnapshotRef) -> bool:
    """Return False if the metadata alone shows that a later release took the snapshot."""
    return not has_rows(snapshot.metadata.machine)


async def is_old_snapshot(archive: SnapshotArchive, snapshot: SnapshotRef, mark: bytes) -> bool:
    """Return True if the machine's chunks do not start with ``mark``. Raise as `archive.read` does."""
    if not (mark and may_be_old(snapshot)):
        return False
    async with aclosing(archive.read(snapshot)) as chunks:
        async for chunk in chunks:
            if chunk == END_OF_SESSIONS:
                return await anext(chunks, mark) != mark
    return False


async def refuse_old_data(
    hard_state: HardState,
    recorded: SnapshotRef | None,
    archive: SnapshotArchive | None,
    mark: bytes,
) -> None:
    """Raise `StorageMismatch` if a node cannot start on this log without the conversion."""
    if is_old_log(hard_state):
        raise old_data_error("this log")
    if recorded is not None and archive is not None:
        # The restore handles a snapshot that cannot be read now, and repeats this check.
        with suppress(InvalidSnapshot, SnapshotUnavailable, OSError):
            if await is_old_snapshot(archive, recorded, mark):
                raise old_data_error(f"the snapshot at index {recorded.last_included.index}")
