"""When a continuous backup uploads a base, merges runs and deletes objects (see `BackupObject`).

This module does no I/O.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Set
from typing import Final, NamedTuple, Self

from mosaik.config import BackupSection
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.services.backup.shipping.listing import Listing
from mosaik.storage.backup.bucket.names import BackupObject
from mosaik.storage.backup.point import Moment

#: The bytes of log after which a base is due, unless the snapshot is larger. A restore replays that log.
_LOG_PER_BASE: Final = 1 << 30
#: How many periods a lasting base waits at most for `LogFacts.plain_interval`.
_MAX_BASE_PERIODS: Final = 4


class Schedule(NamedTuple):
    """The timings of a continuous backup, in seconds.

    Attributes:
        interval: Between two uploads of new entries.
        listing: Between two listings of the backup's objects.
        merge: The period whose uploads are combined into one object.
        base: Between two full backups.
        retention: For how long an earlier state stays restorable.
    """

    interval: float
    listing: float
    merge: float
    base: float
    retention: float

    @classmethod
    def of(cls, settings: BackupSection) -> Self:
        """Return the backup's timings for these settings.

        The derived periods are a minute, an hour and a day by default. They are shorter if ``interval`` or
        ``retention`` is short.
        """
        interval, retention = settings.interval, settings.retention
        base = min(86_400.0, retention / 4)
        return cls(
            interval, min(60.0, 12 * interval), min(3600.0, 720 * interval, base), base, retention
        )


def until_next_tick(now: float, period: float) -> float:
    """Return the seconds until the next multiple of ``period``, also after a timer that fired early."""
    return int(now / period + 1.1) * period - now


class LogFacts(NamedTuple):
    """The facts about a member's log that are needed to plan the next uploads to the backup.

    Attributes:
        now_ms: The current time on the clock that timestamps the entries.
        applied: The index of the last applied entry.
        entry_size: The mean bytes of an entry, as far as this member has seen.
        snapshot: This member's newest snapshot.
        purge_index: The index of the latest purge of deleted data, or 0.
        erase_index: The index of the latest purge that includes the backups, or 0.
        plain_interval: The bytes of log between two snapshots if the cost of replaying entries did not make
            snapshots more frequent, or 0 if it does not.
    """

    now_ms: int
    applied: int
    entry_size: float = 0
    snapshot: SnapshotRef | None = None
    purge_index: int = 0
    erase_index: int = 0
    plain_interval: float = 0


class Expiry(NamedTuple):
    """Expired objects to delete, once the full backup ``base`` that replaces them has been verified."""

    base: BackupObject
    objects: list[BackupObject]


def is_period_over(base: BackupObject, end: Moment, schedule: Schedule, log: LogFacts) -> bool:
    """Return True if, at the log position ``end``, the next regular full backup after ``base`` is due.

    A log that is slow to replay gets snapshots more often. A lasting full backup of each would double the
    size of the backup. So while such a log has grown little, the period is several times as long.
    """
    has_grown = (end.index - base.after) * log.entry_size >= log.plain_interval
    periods = 1 if has_grown else _MAX_BASE_PERIODS
    return end.time_ms - base.end_ms >= 1000 * schedule.base * periods


def is_base_due(
    listing: Listing, schedule: Schedule, log: LogFacts, interim: Set[BackupObject] = frozenset()
) -> bool:
    """Return True if the backup should get a further full backup, from the member's newer snapshot.

    One is due after a purge of deleted data, once its period is over, or once a restore would replay too much
    log. ``interim`` are the temporary full backups, which do not count for the last two.
    """
    if log.snapshot is None or not listing.own.bases:
        return False
    newest, index = listing.own.bases[-1], log.snapshot.last_included.index
    if 0 < log.purge_index <= index and listing.clean_base(log.purge_index) is None:
        return True
    if (index, log.applied) <= (newest.after, newest.last):
        return False
    base = max({*listing.own.bases} - interim)
    limit = max(_LOG_PER_BASE, log.snapshot.size, log.plain_interval)
    return index > base.after and (
        is_period_over(base, Moment(log.applied, log.now_ms), schedule, log)
        or (log.applied - base.after) * log.entry_size >= limit
    )


def find_expired(listing: Listing, schedule: Schedule, log: LogFacts) -> Expiry | None:
    """Return the objects that have expired, and the full backup that replaces them, or None.

    That base is the newest one from before the retention period. After a purge of deleted data that includes
    the backups, the first base after the purge replaces the older objects too.

    Only a base makes older objects expire, and never their age alone. So a wrong clock can shorten the
    restorable range, but the newest base and all that follows it stay.
    """
    cutoff_ms = log.now_ms - 1000 * schedule.retention
    kept = [each for each in listing.own.bases if each.start_ms <= cutoff_ms]
    retired: list[BackupObject] = []
    for chain in listing.other_keys if kept else ():
        end = chain.newest
        if end and end.end_ms <= cutoff_ms and end.last <= listing.recovery_index:
            retired += chain.objects
    if log.erase_index and (clean := listing.clean_base(log.erase_index)):
        kept.append(clean)
        retired += [each for each in listing.before(log.erase_index) if each.chain != clean.chain]
    if not kept:
        return None
    base = max(kept)
    # An object that ends after the base has entries that must stay. A later base replaces it.
    older = [each for each in listing.before(base.after) if each.last <= base.last]
    older = [each for each in older if each.chain == base.chain]
    # A renewed base replaces the shorter ones of its snapshot.
    older += [it for it in listing.own.bases if it.after == base.after and it.last < base.last]
    return Expiry(base, sorted({*older, *retired})) if older or retired else None


def find_merges(
    listing: Listing,
    schedule: Schedule,
    now_ms: int,
    unread: Set[BackupObject],
    merged: Set[BackupObject],
    interim: Set[BackupObject] = frozenset(),
) -> list[list[BackupObject]]:
    """Return the lists of runs (objects with entries) to combine: one list for each finished period.

    A period is included if it has several runs, or a run that is ``unread``, which means not verified yet.
    Each base that is not ``interim`` divides its period, so that the runs before it can expire. A period with
    a gap keeps several runs, and is left out once they have all been ``merged``.
    """
    period_ms = 1000 * schedule.merge
    starts = [each.after for each in listing.own.bases if each not in interim]
    periods: dict[tuple[float, int], list[BackupObject]] = defaultdict(list)
    for run in listing.own.runs:
        periods[run.end_ms // period_ms, bisect_right(starts, run.after)].append(run)
    # The last run of a period is shipped up to an interval after its end.
    current = (now_ms - 2000 * schedule.interval) // period_ms
    return [
        runs
        for (period, _), runs in periods.items()
        if period < current
        and (not unread.isdisjoint(runs) or (len(runs) > 1 and not merged >= {*runs}))
    ]
