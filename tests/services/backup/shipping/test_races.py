"""A model of members that ship and tidy one bucket at once, while a restore reads from it.

The members plan and run the real upkeep, but their logs are made up. In each round the log grows, and then
all act at once, each by a listing and a log that may be out of date.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from typing import Final, cast

import pytest

from mosaik.errors import SnapshotUnavailable
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.primitives.run import Entries
from mosaik.services.backup.shipping import upkeep
from mosaik.services.backup.shipping.interim import find_interim
from mosaik.services.backup.shipping.listing import Listing
from mosaik.services.backup.shipping.schedule import (
    LogFacts,
    Schedule,
    find_expired,
    find_merges,
    is_base_due,
)
from mosaik.services.backup.shipping.source import LogSource
from mosaik.services.backup.shipping.upkeep import Plan, Upkeep
from mosaik.storage.backup.bucket.bucket import Bucket
from mosaik.storage.backup.bucket.coverage import Coverage
from mosaik.storage.backup.bucket.names import BackupObject, Chain, parse_name
from mosaik.storage.backup.bucket.plan import cut_after, plan_path
from tests.planting import Patches, detection_test
from tests.storage.backup.bucket.logs import CLUSTER, GROUP, Log
from tests.storage.backup.bucket.racing import Racing, decode_inline, pause

LOG: Final = Log(200)
CHAIN: Final = Chain.of(GROUP, CLUSTER, ())
#: The log has an entry each second, so these are also numbers of entries.
SCHEDULE: Final = Schedule(interval=0.5, listing=1, merge=8, base=16, retention=64)


class Store(Racing):
    """Checks after each change that every point from ``oldest`` on has stayed restorable."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        #: The newest base by which a member has expired objects.
        self.oldest = 0
        self.points: set[int] = set()

    def coverage(self) -> Coverage:
        return Coverage(filter(None, map(parse_name, self._objects)))

    async def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
        await pause(self.random.random() * name.endswith(".base"))
        async for block in super().get(name, offset):
            yield block

    def _check(self) -> None:
        super()._check()
        ranges = self.coverage().ranges
        points = {at for first, last in ranges for at in range(first.index, last.index + 1)}
        assert max(self.points - points, default=-1) < self.oldest, "a point was lost"
        self.points = points


class Member(Upkeep):
    """A member of this release. It also stands in for its `LogSource`."""

    def __init__(self) -> None:
        super().__init__(SCHEDULE)
        self.log = LogFacts(0, 0)
        self.snapshots: list[SnapshotRef] = []

    def _find_old_base(self, listing: Listing, now_ms: int) -> None:
        """Renew nothing, since that depends on the real clock."""

    async def ship_base(self, bucket: Bucket, only: SnapshotRef | None = None) -> BackupObject:
        index = self.snapshots[-1].last_included.index
        return await LOG.put_base(bucket, index, index if only else self.log.applied)


class EarlierMember(Member):
    """A member of 0.13, for which all bases are alike."""

    def plan(self, listing: Listing, log: LogFacts, *, is_leader: bool) -> Plan:
        expiry = find_expired(listing, SCHEDULE, log)
        merges = [] if expiry else find_merges(listing, SCHEDULE, log.now_ms, set(), set())
        return Plan(is_base_due(listing, SCHEDULE, log), [], expiry, merges, [], None, None)


class Race:
    def __init__(self, seed: int, seen: Counter[str]) -> None:
        self.store = Store(seed)
        self.bucket, self.choose, self.seen = Bucket(self.store), self.store.random, seen
        self.log = LogFacts(1000, 1, entry_size=4 << 20)
        self.purges: list[int] = []

    async def run(self) -> None:
        members = [Member(), Member(), EarlierMember()]
        await LOG.put_base(self.bucket, 0, 1)
        while self.log.applied < 130:
            await self.grow()
            for member in members:
                if self.choose.random() < 0.8 and self.log.snapshot:  # Or else it lags.
                    member.log, member.snapshots = self.log, [self.log.snapshot]
            # The members need not agree on which bases last.
            members[1].log = members[1].log._replace(plain_interval=128 << 20)
            tasks = [self.ship(), self.ship(), self.restore(), *map(self.tidy, members)]
            for outcome in await asyncio.gather(*tasks, return_exceptions=True):
                if outcome is not None:
                    raise outcome

    async def grow(self) -> None:
        choose, log = self.choose, self.log
        last = log.applied + (
            choose.randint(50, 64) if choose.random() < 0.08 else choose.randint(2, 4)
        )
        index = last - choose.randint(0, 1)
        snapshot = SnapshotRef(LOG.id_at(index), "", 0, b"")
        log = log._replace(now_ms=1000 * last, applied=last, snapshot=snapshot)
        if choose.random() < 0.1:
            self.purges.append(index)
            erase_index = choose.choice([index, log.erase_index])
            log = log._replace(purge_index=index, erase_index=erase_index)
        if choose.random() < 0.08:  # The log was pruned during an outage.
            await LOG.put_base(self.bucket, index, last)
        self.log = log

    async def ship(self) -> None:
        while (end := self.store.coverage().end) and end.last < self.log.applied:
            last = self.choose.randint(end.last + 1, self.log.applied + 2)
            put = LOG.put_base if self.choose.random() < 0.03 else LOG.put_run
            await put(self.bucket, end.last, min(last, self.log.applied))

    async def tidy(self, member: Member) -> None:
        await pause(self.choose.uniform(0, 4))
        listing = Listing(CHAIN, await self.bucket.list())
        plan = member.plan(listing, member.log, is_leader=True)
        if plan.expiry:
            self.store.oldest = max(self.store.oldest, plan.expiry.base.after)
        for index in self.purges:
            first = next((it for it in listing.own.bases if it.after >= index), None)
            assert first not in plan.superseded, "erased values outlast their date"
        self.seen["deleted interim bases"] += len(plan.superseded)
        await pause(self.choose.expovariate(1))
        with suppress(SnapshotUnavailable):  # Another member has deleted an object.
            await member.run(plan, self.bucket, cast("LogSource", member))

    async def restore(self) -> None:
        """Restore a recent point, and list again whenever an object vanishes."""
        await pause(self.choose.uniform(0, 4))
        point = self.choose.choice(sorted(self.store.points)[-4:])
        while point >= self.store.oldest:
            objects = await self.bucket.list()
            end = max(each.end for each in objects)
            path = cut_after(plan_path(objects, point, end, {""}), point)
            try:
                parts = [
                    it
                    async for _, it in self.bucket.read_path(path)
                    if isinstance(it, list | Entries)
                ]
            except SnapshotUnavailable:
                is_lost = path[0] not in await self.bucket.list() and point >= self.store.oldest
                self.seen["restores that lost their base"] += is_lost
                continue
            entries = [entry for part in parts for entry in part if entry.index <= point]
            assert entries == LOG.entries[path[0].after : point]
            return


async def race(seeds: Sequence[int], monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    decode_inline(monkeypatch)
    seen = Counter[str]()
    for seed in seeds:
        await Race(seed, seen).run()
    return seen


@pytest.mark.parametrize(
    "seeds", [range(2), pytest.param([*range(2, 60), 69, 198], marks=pytest.mark.slow)]
)
async def test_points_stay_restorable_while_members_of_two_releases_race(
    seeds: Sequence[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    seen = await race(seeds, monkeypatch)
    assert seen["deleted interim bases"]
    assert seen["restores that lost their base"] or len(seeds) < 10


async def _many_races(monkeypatch):
    await race(range(60), monkeypatch)


def _all_but_the_first(patch):
    patch.setattr(upkeep, "find_interim", lambda listing, *_: {*listing.own.bases[1:]})


def _ignoring_purges(patch):
    def find(listing, schedule, log, known):
        return find_interim(listing, schedule, log._replace(purge_index=0), known)

    patch.setattr(upkeep, "find_interim", find)


test_planted_bug_is_detected = detection_test(
    {
        "any later base is interim": (_many_races, Patches(_all_but_the_first)),
        "the first base after a purge is interim": (_many_races, Patches(_ignoring_purges)),
    },
    match="a point was lost|erased values",
)
