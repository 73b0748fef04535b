"""Derives the status reports and the problems of a continuous backup from the list of its objects. No I/O."""

from collections.abc import Iterable
from typing import Final

from mosaik.protocol.reports.backup import (
    BLOCKING_PURGE,
    BackupPurgeReport,
    BackupReport,
    RestorableRange,
)
from mosaik.replica.sessions.purge_state import PurgeState
from mosaik.services.backup.shipping.listing import Listing
from mosaik.services.backup.shipping.schedule import Schedule

#: The values for the text of each problem, by its code.
Problems = dict[str, dict[str, object]]

#: The lag in seconds that is a problem. If only followers reach the bucket, two minutes are normal.
MAX_LAG: Final = 300.0
#: For how long after its last object another chain counts as being in use.
_IN_USE_MS: Final = 600_000
#: The most ranges and clusters in a report.
_MAX_LISTED: Final = 100


def describe(url: str, schedule: Schedule, listing: Listing | None, lag: float) -> BackupReport:
    """Return the status of a backup. ``listing`` is None until its objects have been listed once."""
    ranges = tuple(
        RestorableRange(
            first_index=first.index,
            first_time=first.time_ms / 1000,
            last_index=last.index,
            last_time=last.time_ms / 1000,
        )
        for first, last in (listing.own.ranges[-_MAX_LISTED:] if listing else ())
    )
    return BackupReport(
        url=url,
        retention=schedule.retention,
        is_listed=listing is not None,
        recovery_index=ranges[-1].last_index if ranges else None,
        recovery_time=ranges[-1].last_time if ranges else None,
        lag=lag,
        ranges=ranges,
        other_clusters=tuple(listing.other_clusters[:_MAX_LISTED]) if listing else (),
        other_groups=tuple(listing.other_groups[:_MAX_LISTED]) if listing else (),
    )


def find_problems(listing: Listing, now_ms: int, started_ms: float = 0) -> Problems:
    """Return the problems that the list of a backup's objects shows, such as corrupt objects.

    ``started_ms`` is when this member started, and ``now_ms`` is the current time, in Unix milliseconds.
    """
    found, own = Problems(), listing.own
    if listing.corrupt:
        found["backup_corrupt"] = {"count": len(listing.corrupt), "name": min(listing.corrupt).name}
    if listing.lacks_key:
        found["backup_unencrypted"] = {}
    elif own.bases and any(
        end.last > own.bases[0].last and now_ms - end.end_ms < _IN_USE_MS
        for end in filter(None, (each.newest for each in listing.other_keys))
    ):
        found["backup_keys_differ"] = {}
    for end in filter(None, (each.newest for each in listing.foreign)):
        # A cluster that this one has replaced stopped before this member started. In memory, it stopped
        # before this one's first base.
        if own.bases and end.end_ms > max(started_ms, own.bases[0].end_ms, now_ms - _IN_USE_MS):
            found["backup_shared"] = {"cluster": end.chain.cluster[:10]}
    return found


def other_chains(listing: Listing) -> tuple[str, ...]:
    """Return the name prefixes of the objects that the group has under other cluster or group ids.

    A purge of deleted data never deletes those objects, so the operator is told of them.
    """
    chains = {each.chain for each in listing.objects if not listing.is_ours(each.chain)}
    return tuple(sorted(each.prefix for each in chains)[:_MAX_LISTED])


def describe_purge(
    url: str,
    schedule: Schedule,
    listing: Listing | None,
    purge: PurgeState,
    now_ms: int,
    problems: Iterable[str],
) -> BackupPurgeReport:
    """Return how far ``purge``, which erases deleted data, has come in the backup.

    ``problems`` are the codes of the group's current problems, some of which block a purge.
    """
    older = listing.before(purge.index) if listing is not None else []
    if listing is not None and listing.own.bases and not older:
        return BackupPurgeReport(url=url, state="done")
    if codes := sorted(BLOCKING_PURGE.intersection(problems)):
        return BackupPurgeReport(url=url, state="failed", error=", ".join(codes))
    if listing is None or purge.backups_index == purge.index or not older:
        return BackupPurgeReport(url=url, state="working")
    base = listing.clean_base(purge.index)
    # The chain of another key expires as a whole.
    chains = {each.chain for each in older} - {listing.chain}
    ends = [each.end_ms for each in listing.objects if each.chain in chains]
    start = max([base.start_ms if base else now_ms, *ends]) / 1000
    erased_at = start + schedule.retention + schedule.listing
    return BackupPurgeReport(url=url, state="retained", erased_at=erased_at)
