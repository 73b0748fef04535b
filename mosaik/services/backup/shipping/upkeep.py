"""`Upkeep`, which maintains a continuous backup: it adds bases, merges runs and deletes objects.

It deletes an object only after it has read the replacement back. The exception is an interim base, a
temporary one that needs no replacement. `BackupObject` defines bases and runs.
"""

import time
from contextlib import suppress
from typing import Final, NamedTuple

from mosaik.errors import CorruptEntry, SnapshotUnavailable
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.services.backup.shipping.interim import (
    find_interim,
    find_snapshot_to_ship,
    find_superseded,
)
from mosaik.services.backup.shipping.listing import Listing
from mosaik.services.backup.shipping.schedule import (
    Expiry,
    LogFacts,
    Schedule,
    find_expired,
    find_merges,
    is_base_due,
)
from mosaik.services.backup.shipping.source import LogSource
from mosaik.storage.backup.bucket.bucket import Bucket, ForkedBackup
from mosaik.storage.backup.bucket.names import BackupObject
from mosaik.storage.backup.clock_offset import measure_offset


class Plan(NamedTuple):
    """The maintenance of the backup that is due, in the order in which it is done.

    ``any(plan)`` is False if there is nothing to do.
    """

    ships_base: bool
    unread_bases: list[BackupObject]
    expiry: Expiry | None
    merges: list[list[BackupObject]]
    superseded: list[BackupObject]
    interim_snapshot: SnapshotRef | None
    old_base: BackupObject | None


class Upkeep:
    """Plans and does the maintenance of one group's backup.

    Its attributes are lost in a restart, which costs only some reading, or a full backup more than needed.

    Attributes:
        unread: The objects that this member is to verify.
        corrupt: The objects that have failed their verification.
    """

    def __init__(self, schedule: Schedule) -> None:
        self._schedule: Final = schedule
        self.unread: Final[set[BackupObject]] = set()
        self.corrupt: Final[set[BackupObject]] = set()
        self._merged: Final[set[BackupObject]] = set()
        self._interim: set[BackupObject] = set()
        #: A base, and when it was last known to be uploaded, in Unix milliseconds.
        self._uploaded: tuple[BackupObject | None, int] = (None, 0)

    def on_shipped(self, stored: BackupObject) -> None:
        self.unread.add(stored)
        self.corrupt.discard(stored)  # An object of that name has been replaced.

    def on_elected(self, listing: Listing, now_ms: int) -> None:
        """Take over the verification of the objects that the previous leader may not have read back."""
        since_ms = now_ms - 1000 * self._schedule.merge
        self.unread.update(
            {each for each in listing.own.objects if each.end_ms > since_ms} - self._merged
        )

    def plan(self, listing: Listing, log: LogFacts, *, is_leader: bool) -> Plan:
        """Return the maintenance that is due.

        Call it only while `run` is not running, with a ``listing`` that was made after `run` last ended.
        """
        for known in (self.unread, self.corrupt, self._merged):
            known.intersection_update(listing.objects)
        schedule = self._schedule
        interim = self._interim = find_interim(listing, schedule, log, self._interim)
        bases = [each for each in self.unread if each.is_base]
        ships_base = is_base_due(listing, schedule, log, interim)
        old_base = None if ships_base else self._find_old_base(listing, log.now_ms)
        if expiry := find_expired(listing, schedule, log):
            # Expiry replaces objects, so the rest waits for the next listing.
            return Plan(ships_base, bases, expiry, [], [], None, old_base)
        merges = find_merges(listing, schedule, log.now_ms, self.unread, self._merged, interim)
        if not is_leader:
            # In a busy group an interim base is due most of the time, so the leader would seem to be idle.
            return Plan(ships_base, bases, None, merges, [], None, old_base)
        superseded = find_superseded(listing, schedule, log.now_ms, interim)
        snapshot = None if ships_base or old_base else find_snapshot_to_ship(listing, schedule, log)
        return Plan(ships_base, bases, None, merges, superseded, snapshot, old_base)

    def _find_old_base(self, listing: Listing, now_ms: int) -> BackupObject | None:
        """Return the newest full backup if it may be as old as the retention period, and so needs renewal.

        A bucket's lifecycle rule could otherwise take it away. The objects after it are younger.
        """
        if not listing.own.bases:
            return None
        base = listing.own.bases[-1]
        # Log time that is ahead stands still while the group is down, so only the header can tell then.
        is_young = now_ms - base.end_ms < 1000 * self._schedule.retention
        return None if (is_young and not measure_offset(now_ms)) or self._is_recent(base) else base

    def _is_recent(self, base: BackupObject) -> bool:
        known, uploaded_ms = self._uploaded
        age_ms = time.time_ns() // 1_000_000 - uploaded_ms
        return known == base and abs(age_ms) < 1000 * self._schedule.retention

    async def run(self, plan: Plan, bucket: Bucket, source: LogSource) -> None:
        try:
            await self._tidy(plan, bucket, source)
        except SnapshotUnavailable:  # The cause may be that the old base has been archived.
            await self._renew(plan.old_base, bucket, source)
            raise
        await self._renew(plan.old_base, bucket, source)

    async def _renew(self, base: BackupObject | None, bucket: Bucket, source: LogSource) -> None:
        """Upload a new full backup in place of the old ``base``, unless a member has done so already.

        The old one is not deleted here, because in an idle group both have the same name.
        """
        if base is None:
            return
        # For that reason too, only the header tells whether a member has renewed it already.
        with suppress(SnapshotUnavailable, CorruptEntry):
            self._uploaded = base, (await bucket.read_origin(base)).made_ms
        if self._is_recent(base) or source.is_purging:
            return
        await source.ensure_snapshot(base.after)  # A restore prefers the later snapshot.
        self.unread.discard(base)  # If it is archived, each attempt to read it ends the upkeep.
        self.on_shipped(renewed := await source.ship_base(bucket))
        await self._verify(bucket, [renewed])

    async def _tidy(self, plan: Plan, bucket: Bucket, source: LogSource) -> None:
        if plan.ships_base:
            self.on_shipped(base := await source.ship_base(bucket))
            await self._verify(bucket, [base])
        await self._verify(bucket, plan.unread_bases)
        if plan.expiry is not None:
            await self._verify(bucket, [plan.expiry.base])
            await bucket.delete(plan.expiry.objects)
        for runs in plan.merges:
            await self._merge(bucket, runs)
        # After the merges, which notice a corrupt run. And while deletions fail, no bases pile up.
        await bucket.delete(plan.superseded)
        if plan.interim_snapshot and plan.interim_snapshot in source.snapshots:
            self.on_shipped(base := await source.ship_base(bucket, plan.interim_snapshot))
            await self._verify(bucket, [base])

    async def _merge(self, bucket: Bucket, runs: list[BackupObject]) -> None:
        try:
            self._merged.update(await bucket.merge(runs))
        except ForkedBackup:
            raise
        except CorruptEntry:
            await self._verify(bucket, runs)  # The error does not say which one it is.
            raise
        self.unread.difference_update(runs)

    async def _verify(self, bucket: Bucket, objects: list[BackupObject]) -> None:
        """Read objects back, and raise the error of a corrupt one after all have been tried."""
        failure: CorruptEntry | None = None
        for each in objects:
            try:
                await bucket.verify(each)
            except CorruptEntry as error:
                self.corrupt.add(each)
                failure = error
            self.unread.discard(each)
        if failure is not None:
            raise failure
