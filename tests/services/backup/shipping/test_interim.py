"""A backup keeps one recent base between the lasting ones. `test_races` has the concurrent members."""

import time
from typing import Any

import pytest

from mosaik import Machine, command
from mosaik.config import BackupSection
from mosaik.errors import SnapshotUnavailable
from mosaik.primitives.hard_state import LogId, SnapshotRef
from mosaik.services.backup.service import shipper_of
from mosaik.services.backup.shipping import interim
from mosaik.services.backup.shipping.listing import Listing
from mosaik.services.backup.shipping.schedule import LogFacts, Schedule
from mosaik.services.backup.shipping.upkeep import Plan, Upkeep
from mosaik.storage.backup.bucket.bucket import Bucket
from mosaik.storage.backup.bucket.names import BackupObject, Chain
from tests.services.backup.shipping.remote import (
    INTERVAL,
    Remote,
    add,
    link_of,
    problems,
    ship_first_base,
    snapshot_all,
)
from tests.support.members import AnyGroup, Members
from tests.support.probes import replica_of
from tests.waiting import leave_time, until

CHAIN = Chain("a" * 16, "f" * 16, "b" * 16, "")
HOUR_MS = 3_600_000


def stored(after: int, last: int, hour: float, *, is_base: bool = True) -> BackupObject:
    time_ms = int(hour * HOUR_MS)
    return BackupObject(CHAIN, after, last, 0, 0, time_ms, time_ms, is_base)


DAILY, OLDER, NEWER = stored(5, 10, 1), stored(20, 20, 2), stored(30, 30, 3)
RUN = stored(10, 50, 4, is_base=False)


class WithoutRenewal(Upkeep):
    def _find_old_base(self, listing: Listing, now_ms: int) -> None:
        """Renew nothing, since that depends on the real clock."""


def new_upkeep() -> Upkeep:
    return WithoutRenewal(Schedule.of(BackupSection()))


def plan(
    *objects: BackupObject,
    hour: float = 4,
    index: int = 40,
    size: int = 0,
    is_leader: bool = True,
    upkeep: Upkeep | None = None,
    **facts: Any,
) -> Plan:
    snapshot = SnapshotRef(LogId(1, index), "", size, b"")
    log = LogFacts(int(hour * HOUR_MS), 60, 1 << 20, snapshot)._replace(**facts)
    return (upkeep or new_upkeep()).plan(Listing(CHAIN, objects), log, is_leader=is_leader)


@pytest.mark.parametrize(
    ("facts", "is_due"),
    [
        ({}, True),
        ({"index": 37}, False),
        ({"size": 5 << 20}, False),
        ({"index": 51}, False),
        ({"hour": 3.01}, False),
        ({"is_leader": False}, False),
    ],
    ids=["due", "saves little", "large for the backup", "beyond the runs", "too soon", "follower"],
)
def test_interim_base_is_due_once_it_saves_enough_log(facts: Any, is_due: bool) -> None:
    assert bool(plan(DAILY, NEWER, RUN, **facts).interim_snapshot) == is_due


def test_interim_base_must_save_twice_its_size() -> None:
    objects = DAILY, stored(10, 200, 4, is_base=False), stored(150, 150, 3)
    assert plan(*objects, index=170, applied=200, size=10 << 20).interim_snapshot
    assert not plan(*objects, index=169, applied=200, size=10 << 20).interim_snapshot


def test_interim_bases_postpone_no_lasting_one() -> None:
    assert not plan(DAILY, NEWER, RUN, hour=24).ships_base
    assert plan(DAILY, NEWER, RUN, hour=25, index=30).ships_base
    assert plan(DAILY, NEWER, RUN, entry_size=20 << 20).ships_base
    assert not plan(DAILY, NEWER, hour=25, index=30, applied=30).ships_base, "it is there already"


def test_early_snapshots_bring_no_lasting_base_before_the_fourth_day() -> None:
    assert plan(DAILY, NEWER, RUN, hour=25, plain_interval=55 << 20).ships_base
    assert not plan(DAILY, NEWER, RUN, hour=96, plain_interval=56 << 20).ships_base
    assert plan(DAILY, NEWER, RUN, hour=97, plain_interval=56 << 20).ships_base
    assert not plan(DAILY, NEWER, RUN, entry_size=20 << 20, plain_interval=2 << 30).ships_base
    early = stored(20, 20, 25)
    objects = DAILY, early, stored(30, 30, 26), RUN
    assert plan(*objects, hour=26, plain_interval=56 << 20).superseded == [early]


def test_empty_base_of_a_new_day_lasts() -> None:
    assert plan(DAILY, OLDER, NEWER, RUN).superseded == [OLDER]
    assert not plan(DAILY, stored(20, 20, 25), stored(30, 30, 26), RUN, hour=26).superseded


def test_interim_base_before_a_purge_is_deleted_only_if_it_was_known() -> None:
    plan(DAILY, OLDER, RUN, upkeep=(upkeep := new_upkeep()))
    assert plan(DAILY, OLDER, NEWER, RUN, purge_index=25, upkeep=upkeep).superseded == [OLDER]
    assert not plan(DAILY, OLDER, NEWER, RUN, purge_index=25).superseded


def test_interim_bases_neither_divide_nor_postpone_a_merge() -> None:
    runs = [stored(at, at + 10, 3.5, is_base=False) for at in range(10, 50, 10)]
    planned = plan(DAILY, OLDER, NEWER, *runs, hour=5)
    assert (planned.merges, planned.superseded) == ([runs], [OLDER])


class Note(Machine, name="note"):
    text: str = ""

    @command
    def write(self, length: int) -> None:
        self.text = "a" * length


@pytest.mark.usefixtures("remote")
async def test_plain_interval_of_a_machine_is_the_size_of_its_state(members: Members) -> None:
    group = (await members.join(machine=Note)).group
    await group.execute(Note.write(100_000))
    await group.snapshot()
    shipper = shipper_of(replica_of(group))
    assert shipper is not None
    assert shipper._source is not None
    assert shipper._source.facts().plain_interval == pytest.approx(100_000, rel=0.1)


@pytest.fixture
def eager(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make each snapshot worth an interim base."""
    monkeypatch.setattr(interim, "_MIN_SAVING", 1)
    monkeypatch.setattr(interim, "_SAVING_RATIO", 0)
    monkeypatch.setattr(interim, "_BACKUP_RATIO", 0)


async def take_snapshot(group: AnyGroup) -> int:
    await snapshot_all([group], index := await add(group))
    await add(group)
    return index


@pytest.mark.slow
@pytest.mark.usefixtures("eager")
async def test_leader_replaces_its_interim_base_and_keeps_every_entry(
    members: Members, remote: Remote
) -> None:
    async def replaced_by(index: int) -> None:
        await until(lambda: [it.after for it in remote.coverage().bases] == [0, index])

    (group,) = await ship_first_base(members, remote)
    for _ in range(3):
        await replaced_by(await take_snapshot(group))
    await remote.shipped(last := await add(group))
    assert await remote.read() == [*range(1, last + 1)]


@pytest.mark.slow
@pytest.mark.usefixtures("eager")
async def test_interim_base_has_no_entries_and_claims_none(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(members, remote)
    remote.set_down(is_down=True)
    index = await take_snapshot(group)
    await leave_time(2)
    remote.set_down(is_down=False)
    await until(lambda: remote.coverage().bases[-1].last == index)
    origin = await Bucket(link_of(group)).read_origin(remote.coverage().bases[-1])
    assert origin.current_ms < 1000 * (time.time() - 1.9)


@pytest.mark.slow
@pytest.mark.usefixtures("eager")
async def test_interim_bases_do_not_pile_up_while_deletions_fail(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    (group,) = await ship_first_base(members, remote)
    delete = link_of(group).delete

    async def refuse(name: str) -> None:
        if name.endswith(".base"):  # A failed merge would end the upkeep sooner.
            raise SnapshotUnavailable("access is denied")
        await delete(name)

    monkeypatch.setattr(link_of(group), "delete", refuse)
    for _ in range(5):
        await take_snapshot(group)
        await leave_time(40 * INTERVAL)
    assert len(remote.coverage().bases) == 3, "bases have piled up"
    assert problems(group) == {"backup_failing"}
    await remote.shipped(await add(group))
