"""Merging, bases, retention and purges never lose the recovery point."""

from typing import Any

import pytest

from mosaik import ConfigError
from mosaik.config import BackupSection
from mosaik.machines import ApplyContext, Counter
from mosaik.primitives.hard_state import LogId, SnapshotRef
from mosaik.services.backup.shipping import schedule, status
from mosaik.services.backup.shipping.gaps import Gaps
from mosaik.services.backup.shipping.listing import Listing
from mosaik.services.backup.shipping.schedule import LogFacts, Schedule, find_expired, is_base_due
from mosaik.services.backup.shipping.upkeep import Upkeep
from mosaik.storage.backup.bucket.end_marker import END_MARKER
from mosaik.storage.backup.bucket.names import BackupObject, Chain
from tests.services.backup.shipping.remote import (
    INTERVAL,
    Remote,
    add,
    link_of,
    problems,
    pruned,
    ship_first_base,
    shipping,
    snapshot_all,
)
from tests.support.fakes import FAST
from tests.support.members import Members
from tests.support.probes import replica_of
from tests.waiting import leave_time, until

CHAIN = Chain("a" * 16, "f" * 16, "b" * 16, "")
DAY_MS = 86_400_000
DEFAULTS = Schedule.of(BackupSection())


def stored(
    after: int, last: int, day: float, *, is_base: bool = False, **chain: str
) -> BackupObject:
    time_ms = int(day * DAY_MS)
    return BackupObject(CHAIN._replace(**chain), after, last, 0, 0, time_ms, time_ms, is_base)


def expired(objects: list[BackupObject], day: float, erase_index: int = 0) -> list[BackupObject]:
    log = LogFacts(int(day * DAY_MS), 100, erase_index=erase_index)
    expiry = find_expired(Listing(CHAIN, objects), DEFAULTS, log)
    return expiry.objects if expiry else []


HISTORY = [
    stored(0, 5, 0, is_base=True),
    stored(5, 12, 1),
    stored(10, 12, 2, is_base=True),
    stored(12, 30, 3),
    stored(25, 30, 4, is_base=True),
    stored(30, 40, 5),
]


def test_default_schedule_is_a_minute_an_hour_and_a_day() -> None:
    assert DEFAULTS == (5, 60, 3600, 86_400, 604_800)


@pytest.mark.parametrize(("day", "count"), [(0, 0), (8.9, 0), (9, 2), (11, 4), (10_000, 4)])
def test_expiry_keeps_the_newest_base_from_before_the_retention(day: float, count: int) -> None:
    assert expired(HISTORY, day) == HISTORY[:count]


def test_run_that_ends_after_the_base_of_a_purge_stays_until_another_base_is_shipped() -> None:
    late, snapshot = stored(20, 33, 4), SnapshotRef(LogId(1, 25), "", 1000, b"")
    objects = [*HISTORY[4:], late]
    assert expired(objects, 100) == expired(objects, 5, erase_index=22) == []
    log = LogFacts(4 * DAY_MS, 40, snapshot=snapshot, purge_index=22)
    assert is_base_due(Listing(CHAIN, objects), DEFAULTS, log)
    assert expired([*objects, stored(25, 40, 4, is_base=True)], 5, erase_index=22) == [
        late,
        HISTORY[4],
    ]


def test_merge_takes_finished_periods_and_does_not_cross_a_base() -> None:
    runs = [stored(at, at + 10, 1 if at < 40 else 2) for at in range(0, 60, 10)]
    listing = Listing(CHAIN, [*runs, stored(15, 20, 1, is_base=True)])
    assert schedule.find_merges(listing, DEFAULTS, 2 * DAY_MS, set(), set()) == [
        runs[:2],
        runs[2:4],
    ]


def test_expiry_spares_other_clusters_and_an_old_key_until_the_new_one_covers_it() -> None:
    foreign, old = stored(0, 3, 0, is_base=True, cluster="c" * 16), stored(0, 9, 2, key="d" * 16)
    objects = [foreign, old, stored(10, 12, 3, is_base=True)]
    assert expired(objects, 9.5) == []
    assert expired(objects, 10) == [old]
    assert expired(objects, 3, erase_index=10) == [old]
    assert expired(objects, 3, erase_index=11) == []


@pytest.mark.parametrize(
    ("snapshot_index", "facts", "is_due"),
    [
        (35, {}, False),
        (35, {"now_ms": 5 * DAY_MS}, True),
        (25, {"now_ms": 50 * DAY_MS}, False),
        (35, {"entry_size": 1 << 27}, True),
        (35, {"purge_index": 35}, True),
        (35, {"purge_index": 36}, False),
    ],
)
def test_base_is_due_only_with_a_newer_snapshot(
    snapshot_index: int, facts: Any, is_due: bool
) -> None:
    snapshot = SnapshotRef(LogId(1, snapshot_index), "", 1000, b"")
    log = LogFacts(4 * DAY_MS, 40, snapshot=snapshot)._replace(**facts)
    assert is_base_due(Listing(CHAIN, HISTORY), DEFAULTS, log) == is_due


def test_another_key_is_a_problem_only_while_it_is_shipped_with() -> None:
    listing = Listing(
        CHAIN._replace(key="e"), [stored(0, 5, 0, is_base=True, key="e"), stored(0, 9, 1)]
    )
    assert [*status.find_problems(listing, DAY_MS)] == ["backup_keys_differ"]
    assert not status.find_problems(listing, 2 * DAY_MS)


class WithoutSnapshots(Counter):
    def apply(self, command: Any, context: ApplyContext) -> int:
        return super().apply(command, context)


@pytest.mark.slow
async def test_runs_are_merged_and_a_machine_without_snapshots_expires_nothing(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(
        members, remote, machine=WithoutSnapshots, steps=shipping(retention=4)
    )
    assert not replica_of(group).machine.supports_snapshots
    for _ in range(5):
        await remote.shipped(await add(group))
    await remote.shipped(last := await add(group))
    await leave_time(5)
    assert len(remote.objects.keys() - {END_MARKER}) <= 3
    assert await remote.read() == [*range(1, last + 1)]


@pytest.mark.slow
async def test_retention_deletes_older_bases_but_never_the_last(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(members, remote, steps=shipping(retention=1))
    await snapshot_all([group], index := await add(group))
    await remote.shipped(last := await add(group))
    await until(lambda: remote.coverage().bases[-1].after == index)
    link = link_of(group)
    link.slow_kind = ".base"
    link.may_put.clear()  # The node cannot replace a base that it deletes.
    await leave_time(4)
    assert await remote.read() == [*range(index + 1, last + 1)]


@pytest.mark.slow
async def test_expiry_reads_the_base_back_and_replaces_a_corrupt_one(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(members, remote, steps=shipping(retention=2))
    await snapshot_all([group], index := await add(group))
    await until(lambda: len(remote.coverage().bases) == 2)
    await leave_time(4 * INTERVAL)  # The base is read back once, and rots later.
    link_of(group).may_put.clear()
    remote.objects[remote.coverage().bases[1].name] = [b"rot"]
    await leave_time(4)
    assert remote.coverage().bases[0].after == 0, "the only intact base was deleted"
    assert "backup_corrupt" in problems(group)
    link_of(group).may_put.set()
    await until(lambda: remote.coverage().bases[0].after == index)
    await remote.read()


@pytest.mark.slow
async def test_corrupt_run_is_reported_and_its_entries_are_shipped_again(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(members, remote, steps=shipping(retention=8))
    await remote.shipped(await add(group))
    name = remote.coverage().runs[-1].name
    remote.objects[name] = [b"rot"]
    await remote.shipped(last := await add(group))
    await until(lambda: "backup_corrupt" in problems(group))
    assert any(name in each.message for each in (await group.inspect()).problems)
    del remote.objects[name]
    await until(lambda: not problems(group))
    await remote.shipped(last)
    assert await remote.read() == [*range(1, last + 1)]


@pytest.mark.slow
async def test_slow_base_delays_no_run_and_holds_its_entries(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(members, remote, steps=shipping(retention=1))
    link = link_of(group)
    link.slow_kind = ".base"
    link.may_put.clear()
    await snapshot_all([group], index := await add(group))
    await until(lambda: sum(each.endswith(".base") for each in link.puts) == 2)
    await remote.shipped(last := await add(group))
    await snapshot_all([group], last)
    assert pruned(group) <= index
    link.may_put.set()


@pytest.mark.slow
async def test_follower_does_the_upkeep_that_the_leader_leaves_undone(
    members: Members, remote: Remote
) -> None:
    groups = await ship_first_base(members, remote, 3, steps=shipping(retention=1))
    link_of(groups[0]).is_down = True
    await snapshot_all(groups, index := await add(groups[0]))
    await until(lambda: remote.coverage().bases[0].after >= index)


@pytest.mark.slow
async def test_purge_forces_a_base_and_says_when_the_older_objects_expire(
    members: Members, remote: Remote
) -> None:
    groups = await ship_first_base(members, remote, 3)
    last = await add(groups[0])
    report = await groups[1].purge()
    assert not report.outstanding
    await until(lambda: remote.coverage().bases[-1].after >= report.index)
    assert report.backup is not None
    assert report.backup.state == "retained"
    expected = remote.coverage().bases[-1].start_ms / 1000 + DEFAULTS.retention
    assert report.backup.erased_at == pytest.approx(expected, abs=60)
    assert (await remote.read())[:last] == [*range(1, last + 1)]


@pytest.mark.slow
async def test_purge_of_the_backups_returns_once_nothing_older_is_left(
    members: Members, remote: Remote
) -> None:
    groups = await ship_first_base(members, remote, 3)
    await add(groups[0])
    report = await groups[1].purge(backups=True)
    assert report.backup is not None
    assert report.backup.state == "done"
    assert min(each.after for each in remote.stored()) >= report.index
    await remote.shipped(last := await add(groups[0]))
    assert (await remote.read())[-1] >= last


@pytest.mark.slow
async def test_purge_during_an_outage_drops_the_hold_and_erases_the_backup_later(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(members, remote)
    remote.set_down(is_down=True)
    await add(group)
    await until(lambda: problems(group))
    report = await group.purge(backups=True)
    assert not report.outstanding
    assert report.backup is not None
    assert (report.backup.state, report.backup.error) == ("failed", "backup_failing")
    remote.set_down(is_down=False)
    await until(lambda: remote.stored()[0].after >= report.index)
    await remote.read()


@pytest.mark.slow
async def test_purge_interrupts_the_upload_of_an_older_base(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(members, remote, steps=shipping(retention=1))
    link = link_of(group)
    link.slow_kind = ".base"
    link.may_put.clear()
    await snapshot_all([group], await add(group))
    await until(lambda: sum(each.endswith(".base") for each in link.puts) == 2)
    assert not (await group.purge()).outstanding


async def test_purge_of_the_backups_is_refused_without_a_backup(members: Members) -> None:
    member = await members.start(network={}, directory=None, storage=None, consensus=FAST)
    with pytest.raises(ConfigError, match=r"no \[backup\] url"):
        await member.group.purge(backups=True)


def test_another_cluster_is_a_problem_only_while_it_ships_beside_this_one() -> None:
    def find(other_day: float, day: float, started_day: float = 0) -> list[str]:
        objects = [stored(0, 5, 1, is_base=True), stored(0, 9, other_day, cluster="c" * 16)]
        return [
            *status.find_problems(Listing(CHAIN, objects), int(day * DAY_MS), started_day * DAY_MS)
        ]

    assert find(2, 2) == ["backup_shared"]
    assert find(2, 3) == find(1, 1) == []
    assert find(2, 2.001, started_day=2.0005) == [], "this one was restored to an earlier point"


def test_expiry_spares_the_same_cluster_under_another_group_id() -> None:
    objects = [stored(0, 9, 0, is_base=True, group="e" * 16), stored(10, 12, 3, is_base=True)]
    assert expired(objects, 100, erase_index=10) == []


@pytest.mark.parametrize(
    ("remaining", "day", "erase_index", "gap"),
    [
        (HISTORY[2:], 5, 0, (1, 9)),
        (HISTORY[2:], 9, 0, None),
        (HISTORY[2:], 5, 8, None),
        (HISTORY[:3] + HISTORY[4:], 6, 0, (13, 24)),
    ],
    ids=["oldest deleted", "expired", "purged", "old run deleted"],
)
def test_objects_that_vanish_before_their_time_are_a_gap_for_a_day(
    remaining: list[BackupObject], day: int, erase_index: int, gap: tuple[int, int] | None
) -> None:
    gaps, log = Gaps(), LogFacts(day * DAY_MS, 40, erase_index=erase_index)
    gaps.update(Listing(CHAIN, HISTORY), DEFAULTS, log)
    gaps.update(Listing(CHAIN, remaining), DEFAULTS, log)
    assert gaps.latest(log.now_ms) == gap
    later = log._replace(now_ms=log.now_ms + DAY_MS)
    gaps.update(Listing(CHAIN, remaining), DEFAULTS, later)
    assert gaps.latest(later.now_ms) is None


def test_new_leader_reads_back_a_recent_base() -> None:
    upkeep = Upkeep(DEFAULTS)
    upkeep.on_elected(Listing(CHAIN, HISTORY[:5]), 4 * DAY_MS)
    assert upkeep.unread == {HISTORY[4]}


def test_encrypted_copy_does_not_stop_a_plain_chain_that_has_begun() -> None:
    copy = stored(0, 9, 1, is_base=True, cluster="c" * 16, key="e")
    assert not Listing(CHAIN, [*HISTORY, copy]).lacks_key
    assert Listing(CHAIN, [copy]).lacks_key
    assert Listing(CHAIN, [*HISTORY, stored(0, 9, 1, is_base=True, key="e")]).lacks_key
