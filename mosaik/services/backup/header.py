"""Builds the header that describes the committed part of a running member's log in a backup."""

from msgspec.structs import replace

from mosaik.errors import StorageUnavailable
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.replica.log.open import OpenedLog, log_id_at
from mosaik.storage.backup.format import LogHeader, read_header, start_at_snapshot, truncate_header


def read_applied_header(
    opened: OpenedLog, committed: int, snapshot: SnapshotRef | None
) -> LogHeader:
    """Return the header of the log after ``snapshot`` and up to the index ``committed``."""
    log = opened.storage
    header = replace(read_header(opened.identity, log), snapshot=None)
    if snapshot is not None and snapshot.last_included.index < header.last_pruned.index:
        raise pruned_meanwhile()
    if committed < header.last_id.index:
        header = truncate_header(header, log_id_at(log, committed) or header.last_pruned)
    if snapshot is None:
        return header
    # A downloaded snapshot is pending until the core has checked that it is of this cluster.
    if snapshot.metadata.cluster_id != header.hard_state.cluster_id:
        raise pruned_meanwhile()
    return start_at_snapshot(header, snapshot)


def pruned_meanwhile() -> StorageUnavailable:
    """Return the error for a backup that was too slow: the log deleted entries before they were read."""
    return StorageUnavailable(
        "cannot back up: the log was pruned before the backup had read it; try again, with a "
        "faster target or at a time with fewer writes"
    )
