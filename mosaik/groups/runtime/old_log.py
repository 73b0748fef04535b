"""The first start on a log that mosaik 0.9 wrote.

Theory of operation
-------------------
This release cannot apply some entries of 0.9. They are *obsolete*:

* A ``VOID`` entry, which cancels an earlier command.
* Every entry for which 0.9 ran the code of a `Machine`: a command, a new version, and the start of a
  cluster. The log lacks their effects, and running them again could give other results.
* The same entries of a `StateMachine`, if the application has changed `decimal.getcontext()`. 0.9 ran some of
  them in that context, and this release would run all in `decimal.DefaultContext`.

A log is refused, unchanged, unless its snapshot covers all obsolete entries and can be restored. Otherwise it
is pruned up to that snapshot before the core starts. No running member therefore has an obsolete entry. It
cannot send one to a new or lagging member, nor fall back to an older snapshot and meet one. A member that
has a voided command without its verdict lacks committed entries, so it cannot lead, and gets a snapshot.

Members may have their snapshots at different indices. No code ran between those, so they hold the same state.

The core's next hard state has the current `HardState.log_format`, so later starts read nothing. A crash
before that repeats the check. 0.9 can still use the pruned log, and drops that field when it writes.
"""

from functools import partial
from typing import Any, Final

from mosaik.consensus import advance_metadata, starts_cluster
from mosaik.errors import ApplyError, InvalidSnapshot, SnapshotUnavailable, StorageMismatch
from mosaik.groups.runtime.log.open import OpenedLog
from mosaik.groups.runtime.machine.apply import READ_BYTES
from mosaik.groups.runtime.machine.host import MachineHost
from mosaik.groups.runtime.snapshots import contents
from mosaik.groups.runtime.snapshots.inventory import index_of
from mosaik.groups.runtime.snapshots.store_choice import NO_STORE
from mosaik.machines.machine.base import runner_of
from mosaik.machines.protocol.isolation import ignored_settings
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import LOG_FORMAT, HardState, SnapshotMetadata, SnapshotRef
from mosaik.primitives.run import runs_of
from mosaik.primitives.session_header import command_of, split_effects
from mosaik.storage.snapshots.archive import SnapshotArchive

_GUIDE: Final = 'See "Upgrade from 0.9" in the documentation'


def is_old(hard_state: HardState) -> bool:
    """Return True for a log of 0.9 that can have applied entries."""
    return hard_state.log_format < LOG_FORMAT and hard_state.bootstrapped > 0


async def adopt(host: MachineHost, opened: OpenedLog, archive: SnapshotArchive | None) -> None:
    """Prune the obsolete entries, or raise `StorageMismatch`."""
    recovered, snapshot = opened.recovered, opened.recovered.snapshot
    has_effects = runner_of(host.machine) is not None
    ignored = ignored_settings(type(host.machine))
    covered, last = index_of(snapshot), recovered.last_id.index
    if index := await _find_obsolete(opened, covered + 1, last, with_calls=has_effects):
        what = "depends on the code of a Machine" if has_effects else "voids a failed command"
        raise _uncovered(index, what)
    if ignored and (index := await _find_obsolete(opened, covered + 1, last, with_calls=True)):
        raise _uncovered(
            index,
            f"may depend on the {ignored} of decimal.getcontext()",
            "If the machine computes no decimals or has no snapshots, give both that context and "
            "decimal.DefaultContext the settings for the replay, on every node. 0.9 mixed the two, "
            "so check the results on a copy first. ",
        )
    if snapshot is None:
        return
    first, end = recovered.last_pruned.index + 1, min(covered, last)
    if has_effects or ignored or await _find_obsolete(opened, first, end, with_calls=False):
        await _require_restorable(host, archive, snapshot)
        if first <= end:
            await opened.prune(end)


def _uncovered(index: int, what: str, alternative: str = "") -> StorageMismatch:
    return StorageMismatch(
        f"this log was written by mosaik 0.9. Its entry {index} {what}, which this release cannot "
        "replay, and no snapshot covers it. The log was not changed. Start the group with 0.9, "
        "stop its clients and timers, run `mosaik snapshot`, and stop all members. Only if "
        "`mosaik status` of this release shows a leader of this group, run "
        f"`mosaik log reset URL --data-dir DIR --group ID` on this node instead. {alternative}{_GUIDE}"
    )


async def _find_obsolete(opened: OpenedLog, first: int, last: int, *, with_calls: bool) -> int:
    """Return the index of an obsolete entry, or 0.

    ``with_calls`` includes the entries that ran the machine's code. ``first`` must then follow the snapshot.
    """
    snapshot = opened.recovered.snapshot
    metadata = snapshot.metadata if snapshot else SnapshotMetadata()
    found = 0
    while first <= last:
        read = partial(opened.storage.get_range, first, last, limit=READ_BYTES)
        for run in runs_of(await opened.call_in_turn(read)):
            if run.kind is EntryKind.VOID:
                return run.first
            for index in range(run.first, run.last + 1) if with_calls else ():
                entry = run.entry(index)
                if _has_effects(entry):  # 0.9 was started by mistake after the upgrade.
                    return 0
                if starts_cluster(metadata, index) or _calls_machine(entry):
                    found = index
                metadata = advance_metadata(metadata, entry)
            first = run.last + 1
    return found


def _has_effects(entry: Entry[Any]) -> bool:
    if entry.kind is EntryKind.COMMAND:
        return split_effects(entry.payload)[0] is not None
    return entry.kind is EntryKind.MIGRATION


def _calls_machine(entry: Entry[Any]) -> bool:
    if entry.kind is EntryKind.COMMAND:  # It may only close a session or revoke a credential.
        return command_of(entry.payload) is not None
    return entry.kind is EntryKind.VERSION


async def _require_restorable(
    host: MachineHost, archive: SnapshotArchive | None, snapshot: SnapshotRef
) -> None:
    """Try the snapshot, which is about to become the only copy of the state."""
    if archive is None:
        raise StorageMismatch(f"this log of mosaik 0.9 needs its snapshot, but {NO_STORE}")
    try:
        await archive.verify(snapshot)
        if runner_of(host.machine) is not None:  # The conversion may fail.
            host.suspend()  # The group restores the machine again once it runs.
            await contents.restore(host.machine, archive, snapshot, host.applier.isolation)
    except (ApplyError, InvalidSnapshot, SnapshotUnavailable) as error:
        reason = error.__cause__ if isinstance(error, ApplyError) else error
        raise StorageMismatch(
            f"this log was written by mosaik 0.9, and its snapshot cannot be used: {reason}. The log "
            f"was not changed. Remove the cause, under 0.9 if that needs a new snapshot. {_GUIDE}"
        ) from error
