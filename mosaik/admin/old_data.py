"""How the offline tools treat the data of mosaik 0.9; see `mosaik.groups.runtime.old_data`.

A tool that changes a log or creates a store refuses such data with `StorageMismatch`, before it writes. A
backup preserves it, together with its log format, so that 0.10.0 can restore it. Inspection only reads.
"""

from collections.abc import Iterable
from contextlib import closing
from itertools import dropwhile, islice
from pathlib import Path

from mosaik.encoding.digest import short
from mosaik.groups.runtime.old_data import is_old_log, may_be_old, old_data_error
from mosaik.groups.runtime.snapshots.contents import END_OF_SESSIONS
from mosaik.machines.machine.evaluation.runner import SNAPSHOT_MARK
from mosaik.primitives.hard_state import HardState, SnapshotRef
from mosaik.schema.recorded import is_of_machine
from mosaik.storage.backup.format import LogHeader, read_snapshot_chunks


def expected_mark(snapshot: SnapshotRef, recorded: SnapshotRef | None = None) -> bytes:
    """Return `Internals.snapshot_mark` without the machine. ``recorded`` is the log's own snapshot.

    Only a `Machine` records defaults. If it has no attributes, only the row schema in a later snapshot
    tells it from a `StateMachine`. Without one, the tools pass the old snapshot on, and a node refuses it.
    """
    has_rows = recorded is not None and not may_be_old(recorded)
    return SNAPSHOT_MARK if has_rows or is_of_machine(snapshot.metadata.machine) else b""


def refuse_old_log(group: bytes, hard_state: HardState) -> None:
    """Raise `StorageMismatch` if 0.10.0 has never run on this log of 0.9."""
    if is_old_log(hard_state):
        raise old_data_error(f"the log of group {short(group)}")


def refuse_old_backup(backup: Path, logs: Iterable[LogHeader]) -> None:
    """Raise `StorageMismatch` if one of these logs of a backup is old, or starts at an old snapshot."""
    for header in logs:
        group, snapshot = header.identity.group, header.snapshot
        refuse_old_log(group, header.hard_state)
        if snapshot is None or not may_be_old(snapshot) or not (mark := expected_mark(snapshot)):
            continue
        with closing(read_snapshot_chunks(backup, header)) as chunks:
            rest = dropwhile(lambda chunk: chunk != END_OF_SESSIONS, chunks)
            if next(islice(rest, 1, None), mark) != mark:
                raise old_data_error(f"the snapshot of group {short(group)} in {backup}")
