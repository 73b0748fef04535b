"""Entries that were acknowledged and rot: a replica gets them back from its peers, and counts no sooner."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path
from typing import cast

import pytest
from msgspec.structs import replace

from mosaik.errors import CorruptEntry, GroupTerminated
from mosaik.groups.bonds.bond import Bond, Bonds
from mosaik.groups.bonds.wire import RepairRequest, RepairResponse
from mosaik.groups.runtime import lifecycle
from mosaik.groups.runtime.log import open, repair, repair_fetch
from mosaik.groups.runtime.log.repair_fetch import RepairFetcher
from mosaik.machines import Counter
from mosaik.primitives.entry import join_sealed
from mosaik.storage import Capability, Description
from mosaik.storage.store.format.segments import HEAD_SIZE
from tests.groups.fakes import KEY, FakeNode, World, fast
from tests.groups.test_group import CounterGroup, close_all, join, settle
from tests.storage.support import Disk, DiskEngine, entries, identity, open_disk
from tests.waiting import leave_time, until

COMMANDS = 12


class Engine(DiskEngine):
    """On a store that does not outlive its process a node leaves when it closes."""

    def describe(self) -> Description:
        return replace(super().describe(), capabilities=frozenset({Capability.KILL_SAFE}))


class Site:
    """A node and its disk."""

    def __init__(self, node: FakeNode, path: Path, members: int) -> None:
        self.node, self.path, self.members = node, path, members
        self.disk = Disk()

    def join(self) -> CounterGroup:
        self.store = open_disk(self.disk, self.path, engine=Engine, peer=self.node.peer)
        stage = self.node.groups.with_key(KEY).with_state_machine(Counter())
        config = fast(bootstrap_expect=self.members)
        return stage.with_log_storage(self.store).with_consensus_config(config).join()

    async def close(self, group: CounterGroup) -> None:
        await group.close()
        self.store.close()

    def flip(self, index: int) -> None:
        """Changes a bit of the row that holds an entry."""
        [log] = {log for log, first in self.disk.cache if first > 0}
        first = max(at for each, at in self.disk.cache if each == log and at <= index)
        blob = bytearray(self.disk.cache[log, first])
        blob[-1] ^= 1
        assert len(blob) > HEAD_SIZE
        self.disk.cache[log, first] = bytes(blob)


async def counted(world: World, path: Path, members: int) -> list[Site]:
    """Nodes that have counted to `COMMANDS`, and have stopped."""
    sites = [Site(await world.node(), path / str(n), members) for n in range(members)]
    groups = [site.join() for site in sites]
    await settle(groups)
    last = [await groups[0].execute(Counter.Increment(1)) for _ in range(COMMANDS)][-1]
    for group in groups:
        await group.when().committed().reaches(last)
    await asyncio.gather(*(site.close(group) for site, group in zip(sites, groups, strict=True)))
    return sites


async def count_on(sites: list[Site]) -> int:
    """Starts the nodes again, and requires that nothing is missing at any; answers the last index."""
    groups = [site.join() for site in sites]
    await settle(groups)
    applied = await groups[0].execute(Counter.Increment(1))
    for group in groups:
        await group.when().committed().reaches(applied)
        assert await group.query(Counter.Value()) == COMMANDS + 1
    await asyncio.gather(*(site.close(group) for site, group in zip(sites, groups, strict=True)))
    return applied


async def test_two_of_three_get_back_what_rotted(world: World, tmp_path: Path) -> None:
    """Whoever of the two went last has what the third one lacks."""
    sites = await counted(world, tmp_path, 3)
    sites[0].flip(5)
    sites[1].flip(9)
    applied = await count_on(sites)
    logs: list[object] = []
    for site in sites:
        store = open_disk(site.disk, site.path, peer=site.node.peer)
        [whose] = store.logs()
        log = store.log(whose)
        assert log.suspect is None
        logs.append(log.get_range(1, applied))
        store.close()
    assert logs[0] == logs[1] == logs[2]


@pytest.mark.slow
async def test_it_waits_for_others_who_lack_something_too(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Machines start one after the other. To go on without the entry would help nobody before there is one
    that is whole; afterwards these two could never elect anybody."""
    monkeypatch.setattr(repair_fetch, "PEER_WAIT", 1.0)
    sites = (await counted(world, tmp_path, 3))[:2]
    sites[0].flip(5)
    sites[1].flip(9)
    first = sites[0].join()
    await leave_time(1.5)
    second = sites[1].join()
    for group in (first, second):
        await group.when().online()
        assert await group.query(Counter.Value()) == COMMANDS
    await asyncio.gather(sites[0].close(first), sites[1].close(second))


@pytest.mark.slow
async def test_who_goes_on_without_an_entry_still_lends_what_lies_behind_it(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The third one is whole, and was away when these were committed: it lacks nothing that it knows of."""
    monkeypatch.setattr(repair_fetch, "PEER_WAIT", 0.5)
    sites = [Site(await world.node(), tmp_path / str(n), 3) for n in range(3)]
    groups = [site.join() for site in sites]
    await settle(groups)
    await sites[2].close(groups.pop())
    for group in groups:
        await group.when().online()
    last = [await groups[0].execute(Counter.Increment(1)) for _ in range(COMMANDS)][-1]
    for group in groups:
        await group.when().committed().reaches(last)
    await asyncio.gather(*(site.close(group) for site, group in zip(sites, groups, strict=False)))
    sites[0].flip(last - 5)
    sites[1].flip(last - 1)
    first, third = sites[0].join(), sites[2].join()
    await until(lambda: first._driver.view is not None)  # it has given up, and goes on without
    second = sites[1].join()
    for group in (first, second, third):
        await group.when().online()
        assert await group.query(Counter.Value()) == COMMANDS
    await close_all([first, second, third])


async def test_what_nobody_gives_back_a_leader_supplies(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def keep(*_: object) -> None:
        """Gives nothing."""

    monkeypatch.setattr(repair_fetch, "PEER_WAIT", 0.1)
    monkeypatch.setattr(RepairFetcher, "_serve", keep)
    sites = await counted(world, tmp_path, 3)
    sites[0].flip(5)
    await count_on(sites)


async def test_what_is_damaged_before_it_comes_back_with_an_entry(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Whoever reads the newest configuration first meets the later one of two first."""
    before = lifecycle.RunningGroup._try_repair

    async def from_behind(group: lifecycle.RunningGroup, index: int) -> bool:
        return await before(group, index + 1)

    monkeypatch.setattr(lifecycle.RunningGroup, "_try_repair", from_behind)
    sites = await counted(world, tmp_path, 3)
    sites[0].flip(5)
    sites[0].flip(6)
    await count_on(sites)
    assert "entry 6 is there again" in caplog.text


async def test_what_came_back_a_moment_too_late_is_there(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The entry was written when its group had just given up waiting for it."""
    before = lifecycle.RunningGroup._try_repair

    async def late(group: lifecycle.RunningGroup, index: int) -> bool:
        assert await before(group, index)
        return False

    monkeypatch.setattr(lifecycle.RunningGroup, "_try_repair", late)
    sites = await counted(world, tmp_path, 3)
    sites[0].flip(5)
    await count_on(sites)


async def test_one_that_is_alone_ends_and_keeps_its_log(
    world: World,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(repair_fetch, "MAX_WAIT", 0.1)
    [site] = await counted(world, tmp_path, 1)
    site.flip(5)
    group = site.join()
    with pytest.raises(GroupTerminated, match="entry 5") as ended:
        await group.when().online()
    assert isinstance(ended.value.__cause__, CorruptEntry)
    assert caplog.text.count("asking the others") == 1, "it ends as soon as nobody can help"
    await site.close(group)


async def test_an_only_voter_cuts_nothing_that_was_acknowledged(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The configuration before the newest had another voter, who would have supplied it."""
    monkeypatch.setattr(repair_fetch, "MAX_WAIT", 0.1)
    sites = [Site(await world.node(), tmp_path / str(n), 2) for n in range(2)]
    first, second = [site.join() for site in sites]
    await settle([first, second])
    await second.leave()
    last = [await first.execute(Counter.Increment(1)) for _ in range(COMMANDS)][-1]
    await sites[0].close(first)
    before = dict(sites[0].disk.cache)
    sites[0].flip(last - 2)
    group = sites[0].join()
    with pytest.raises(GroupTerminated, match=f"entry {last - 2}"):
        await group.when().online()
    await sites[0].close(group)
    assert sites[0].disk.cache.keys() == before.keys()


@pytest.mark.slow_variants
@pytest.mark.parametrize("given_back", [False, True])
async def test_a_disk_that_keeps_nothing_ends_the_group(
    world: World, monkeypatch: pytest.MonkeyPatch, given_back: bool
) -> None:
    opened: list[CorruptEntry | None] = []

    async def open_log(*arguments: object) -> None:
        opened.append(cast("CorruptEntry | None", arguments[-1]))
        raise CorruptEntry(5, "it rots as soon as it is written")

    async def borrow(*_: object) -> None:
        """Somebody gives it, and it is written."""

    monkeypatch.setattr(repair_fetch, "MAX_WAIT", 0.01)
    monkeypatch.setattr(lifecycle, "open_log", open_log)
    if given_back:
        monkeypatch.setattr(repair, "_fetch_and_repair", borrow)
    group = join(await world.node())
    with pytest.raises(GroupTerminated):
        await group.when().online()
    whole = 1 + given_back  # what was given back is expected there, once
    assert opened[:whole] == [None] * whole
    assert None not in opened[whole:], "from then on it is done without"
    assert len(opened) == lifecycle.MAX_FAILURES + given_back
    await group.close()


async def test_who_gives_what_does_not_fit_is_not_asked_at_once_again() -> None:
    asked: list[object] = []

    class Member:
        is_terminated = False

        def send(self, message: object) -> None:
            asked.append(message)
            kept.on_message(cast("Bond", self), RepairResponse(3, join_sealed(entries(4)[2:])))

    member = Member()
    kept = RepairFetcher(cast("Bonds", [member]), lambda: False)
    async with contextlib.aclosing(kept.fetch(3)) as lent:
        assert [entry.index for entry in await anext(lent)] == [3, 4]
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await anext(lent)
    assert asked == [RepairRequest(3)]


@pytest.mark.parametrize("takes_part", [True, False])
async def test_who_has_no_log_yet_cannot_be_what_one_goes_on_with(
    monkeypatch: pytest.MonkeyPatch, takes_part: bool
) -> None:
    """Nobody gives the entry back. A newcomer could not lead in the place of those who are still to come."""
    monkeypatch.setattr(repair_fetch, "PEER_WAIT", 0.05)
    monkeypatch.setattr(repair_fetch, "_RESEND_INTERVAL", 0.02)

    class Member:
        """Says what it is told to another one's loans."""

        is_terminated = False
        hears: RepairFetcher
        speaks: Member

        def send(self, message: RepairRequest | RepairResponse) -> None:
            self.hears.on_message(cast("Bond", self.speaks), message)

    here, there = Member(), Member()
    here.speaks, there.speaks = there, here
    lacks = there.hears = RepairFetcher(cast("Bonds", [here]), lambda: False)
    here.hears = RepairFetcher(cast("Bonds", [there]), lambda: takes_part)
    asking = asyncio.ensure_future(anext(lacks.fetch(3)))
    given_up = asyncio.ensure_future(lacks.wait_until_timeout())
    await asyncio.wait([given_up], timeout=5.0 if takes_part else 0.3)
    assert given_up.done() == takes_part
    for task in (asking, given_up):
        task.cancel()
    await asyncio.wait([asking, given_up])


def test_a_lost_vote_is_nothing_that_peers_could_supply(tmp_path: Path) -> None:
    """It is no entry, and has the index 0."""
    store = open_disk(Disk(), tmp_path)
    assert not open._mark_faulty(store, identity(), CorruptEntry(0, "a vote is lost"))
    store.close()
