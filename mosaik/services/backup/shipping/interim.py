"""Interim bases: temporary snapshots in a continuous backup, which let a restore replay less log. No I/O.

Theory of operation
-------------------
An *interim base* is a base (see `BackupObject`) that holds a snapshot and no entries. It is shipped only once
the runs have reached that snapshot, so it adds no point to the backup, and deleting it takes none away. It
has the name and format of any base. So every release restores from it, and deletes it in a purge.

But an expiry also takes it for any base, and deletes what precedes the base that it has chosen. If another
member deleted that base at the same time, the points up to the next one would be lost. There is no lock, so
the two choose from different bases:

* An expiry chooses a base that is older than the retention. An interim base is deleted only in the first half
  of that time. If it is left, it expires like any other.
* After a purge, an expiry chooses the first base that replaces the older objects. That is never interim.

Even if a deletion hangs for days, the newest base and all that follows it stay.
"""

from collections.abc import Set
from typing import Final

from mosaik.primitives.hard_state import SnapshotRef
from mosaik.services.backup.shipping.listing import Listing
from mosaik.services.backup.shipping.schedule import LogFacts, Schedule, is_period_over
from mosaik.storage.backup.bucket.names import BackupObject

#: An interim base must spare a restore this many bytes of log, and this many times its own stored size.
_MIN_SAVING: Final = 8 << 20
_SAVING_RATIO: Final = 2
#: The whole backup must hold this many times that size in log, so that the base adds little to a new one.
_BACKUP_RATIO: Final = 8


def find_interim(
    listing: Listing, schedule: Schedule, log: LogFacts, known: Set[BackupObject]
) -> set[BackupObject]:
    """Return the backup's full copies (bases) that are only temporary. ``known`` is the previous result.

    An interim base holds a snapshot and no entries. But a lasting base may also lack entries, because the
    group was idle. So a base is not interim if it is the regular one of its day, or the first after a gap or
    after a purge of deleted data. The log tells only of the latest purge. Before that purge, only the
    ``known`` bases count as interim.
    """
    clean = listing.clean_base(log.purge_index)
    starts = {span.first for span in listing.own.ranges}
    found: set[BackupObject] = set()
    lasting: BackupObject | None = None
    for base in listing.own.bases:
        if base.after < log.purge_index:
            is_first_after_purge = base not in known
        else:  # The entries that this member has not applied may hold a purge.
            is_first_after_purge = clean is None or base <= clean or base.after > log.applied
        is_daily = lasting is None or is_period_over(lasting, base.end, schedule, log)
        is_needed = is_first_after_purge or base.start in starts or is_daily
        if base.after == base.last and not is_needed:
            found.add(base)
        else:
            lasting = base
    return found


def find_superseded(
    listing: Listing, schedule: Schedule, now_ms: int, interim: Set[BackupObject]
) -> list[BackupObject]:
    """Return the ``interim`` bases that can be deleted, because the backup has a newer base.

    Only those in the first half of the retention period are returned. Another member may soon rely on an
    older one when it deletes expired objects.
    """
    # This member's log time may be behind that of the others.
    latest_ms = max([now_ms, *(each.end_ms for each in listing.own.objects)])
    oldest_ms = latest_ms - 1000 * schedule.retention / 2
    return [it for it in listing.own.bases[:-1] if it in interim and it.start_ms > oldest_ms]


def find_snapshot_to_ship(
    listing: Listing, schedule: Schedule, log: LogFacts
) -> SnapshotRef | None:
    """Return the member's newest snapshot, if it would save a restore enough replay to be worth uploading."""
    if (snapshot := log.snapshot) is None or not listing.own.bases:
        return None
    base, index = listing.own.bases[-1], snapshot.last_included.index
    saving = (index - base.after) * log.entry_size
    total = (index - listing.own.bases[0].after) * log.entry_size
    is_due = (
        base.last < index <= listing.recovery_index
        and saving >= max(_MIN_SAVING, _SAVING_RATIO * snapshot.size)
        and total >= _BACKUP_RATIO * snapshot.size
        and log.now_ms - base.end_ms >= 1000 * schedule.listing  # This bounds the requests.
    )
    return snapshot if is_due else None
