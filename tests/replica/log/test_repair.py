"""A replica repairs corrupt acknowledged entries from its peers before it takes part again."""

import asyncio
import contextlib
from pathlib import Path
from typing import cast

import pytest

from mosaik.errors import CorruptEntry, GroupTerminated
from mosaik.machines import Counter
from mosaik.primitives.entry import join_sealed
from mosaik.replica import lifecycle
from mosaik.replica.bonds.bond import Bond, Bonds
from mosaik.replica.bonds.wire import RepairRequest, RepairResponse
from mosaik.replica.log import open, repair, repair_fetch
from mosaik.replica.log.repair_fetch import RepairFetcher
from mosaik.storage import Store
from tests.replica.log.sites import join_on_disk, stop_with_stores
from tests.storage.support import Disk, entries, identity, open_disk
from tests.support.fakes import fast
from tests.support.members import DISKLESS, AnyGroup, Members
from tests.support.probes import view_of
from tests.waiting import leave_time, until

COMMANDS = 12


async def start_all(members: Members) -> list[AnyGroup]:
    await asyncio.gather(*(join_on_disk(member).when().online() for member in members))
    return members.groups


async def form_on_disks(members: Members, voters: int) -> list[AnyGroup]:
    for _ in range(voters):
        member = await members.add(consensus=fast(bootstrap_expect=voters))
        member.node.data_dir = None
    return await start_all(members)


async def count_and_stop(members: Members, voters: int) -> None:
    """Leave stopped members that have counted to `COMMANDS`."""
    groups = await form_on_disks(members, voters)
    last = [await groups[0].execute(Counter.Increment(1)) for _ in range(COMMANDS)][-1]
    for group in groups:
        await group.when().committed().reaches(last)
    await stop_with_stores(*members)


async def restart_and_check(members: Members) -> int:
    """Restart the nodes, check that none lacks a command, and return the last index."""
    groups = await start_all(members)
    applied = await groups[0].execute(Counter.Increment(1))
    for group in groups:
        await group.when().committed().reaches(applied)
        assert await group.query(Counter.Value()) == COMMANDS + 1
    await stop_with_stores(*members)
    return applied


@pytest.mark.slow
async def test_two_of_three_replicas_repair_different_corrupt_entries(members: Members) -> None:
    """The third replica alone may lack entries that only the corrupt two have."""
    await count_and_stop(members, 3)
    members[0].storage.flip(5)
    members[1].storage.flip(9)
    applied = await restart_and_check(members)
    logs: list[object] = []
    for member in members:
        store = open_disk(member.storage.disk, member.directory / "log", peer=member.peer)
        [log_identity] = store.logs()
        log = store.log(log_identity)
        assert log.suspect is None
        logs.append(log.get_range(1, applied))
        store.close()
    assert logs[0] == logs[1] == logs[2]


@pytest.mark.slow
async def test_repair_keeps_waiting_while_no_peer_participates(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The nodes start one after another. If the first gave up early, neither could ever be elected."""
    monkeypatch.setattr(repair_fetch, "PEER_WAIT", 1.0)
    await count_and_stop(members, 3)
    members[0].storage.flip(5)
    members[1].storage.flip(9)
    first = join_on_disk(members[0])
    await leave_time(1.5)
    second = join_on_disk(members[1])
    for group in (first, second):
        await group.when().online()
        assert await group.query(Counter.Value()) == COMMANDS
    await stop_with_stores(*members[:2])


@pytest.mark.slow
async def test_repair_keeps_waiting_beside_peer_with_suspect_tail(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That peer cannot lead, so no leader would resend what the second replica gives up."""
    await count_and_stop(members, 3)
    members[0].storage.flip(9)
    members[1].storage.flip(9)
    with monkeypatch.context() as patch:
        patch.setattr(repair_fetch, "MAX_WAIT", 0.5)
        first = join_on_disk(members[0])
        await until(lambda: view_of(first) is not None)  # It has given up the repair.
    second = join_on_disk(members[1])
    await leave_time(2 * repair_fetch.PEER_WAIT)
    assert view_of(second) is None
    groups = [first, second, join_on_disk(members[2])]
    for group in groups:
        await group.when().online()
        assert await group.query(Counter.Value()) == COMMANDS


@pytest.mark.slow
async def test_replica_that_gave_up_still_serves_entries_after_corrupt_one(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The third replica is intact, but was offline when these entries were committed."""
    monkeypatch.setattr(repair_fetch, "PEER_WAIT", 0.5)
    groups = (await form_on_disks(members, 3))[:2]
    await stop_with_stores(members[2])
    for group in groups:
        await group.when().online()
    last = [await groups[0].execute(Counter.Increment(1)) for _ in range(COMMANDS)][-1]
    for group in groups:
        await group.when().committed().reaches(last)
    await stop_with_stores(*members[:2])
    members[0].storage.flip(last - 5)
    members[1].storage.flip(last - 1)
    first, third = join_on_disk(members[0]), join_on_disk(members[2])
    await until(lambda: view_of(first) is not None)  # It has given up the repair.
    second = join_on_disk(members[1])
    for group in (first, second, third):
        await group.when().online()
        assert await group.query(Counter.Value()) == COMMANDS


@pytest.mark.slow
async def test_leader_resends_entries_when_repair_fails(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    def serve_nothing(*_: object) -> None:
        """Serve nothing."""

    monkeypatch.setattr(repair_fetch, "PEER_WAIT", 0.1)
    monkeypatch.setattr(RepairFetcher, "_serve", serve_nothing)
    await count_and_stop(members, 3)
    members[0].storage.flip(5)
    await restart_and_check(members)


@pytest.mark.slow
async def test_repair_includes_earlier_corrupt_entries(
    members: Members, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Recovery reads the newest configuration first, so it can meet the later corruption first."""
    before = lifecycle.RunningGroup._try_repair

    async def repair_next_index(group: lifecycle.RunningGroup, index: int) -> bool:
        return await before(group, index + 1)

    monkeypatch.setattr(lifecycle.RunningGroup, "_try_repair", repair_next_index)
    await count_and_stop(members, 3)
    members[0].storage.flip(5)
    members[0].storage.flip(6)
    await restart_and_check(members)
    assert "entry 6 was repaired" in caplog.text


@pytest.mark.slow
async def test_repair_that_finishes_after_timeout_is_kept(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The entry is written just after the group has given up waiting for it."""
    before = lifecycle.RunningGroup._try_repair

    async def late(group: lifecycle.RunningGroup, index: int) -> bool:
        assert await before(group, index)
        return False

    monkeypatch.setattr(lifecycle.RunningGroup, "_try_repair", late)
    await count_and_stop(members, 3)
    members[0].storage.flip(5)
    await restart_and_check(members)


async def test_sole_replica_with_corrupt_entry_ends_group(
    members: Members, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(repair_fetch, "MAX_WAIT", 0.1)
    await count_and_stop(members, 1)
    members[0].storage.flip(5)
    group = join_on_disk(members[0])
    with pytest.raises(GroupTerminated, match="entry 5") as ended:
        await group.when().online()
    assert isinstance(ended.value.__cause__, CorruptEntry)
    assert caplog.text.count("requesting it from the other members") == 1, (
        "the repair is tried once"
    )
    await stop_with_stores(members[0])


async def test_sole_voter_does_not_truncate_acknowledged_entries(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An earlier configuration had a second voter, which can no longer resend the entry."""
    monkeypatch.setattr(repair_fetch, "MAX_WAIT", 0.1)
    first, second = await form_on_disks(members, 2)
    await second.leave()
    last = [await first.execute(Counter.Increment(1)) for _ in range(COMMANDS)][-1]
    await stop_with_stores(members[0])
    before = dict(members[0].storage.disk.cache)
    members[0].storage.flip(last - 2)
    group = join_on_disk(members[0])
    with pytest.raises(GroupTerminated, match=f"entry {last - 2}"):
        await group.when().online()
    await stop_with_stores(members[0])
    assert members[0].storage.disk.cache.keys() == before.keys()


@pytest.mark.slow_variants
@pytest.mark.parametrize("is_repaired", [False, True])
async def test_group_ends_when_entry_is_corrupt_at_every_opening(
    members: Members, monkeypatch: pytest.MonkeyPatch, is_repaired: bool
) -> None:
    opened: list[CorruptEntry | None] = []

    async def open_log(*arguments: object) -> None:
        opened.append(cast("CorruptEntry | None", arguments[5]))
        raise CorruptEntry(5, "the disk loses every write")

    async def fetch_and_repair(*_: object) -> None:
        """Pretend that a peer supplied the entry."""

    monkeypatch.setattr(repair_fetch, "MAX_WAIT", 0.01)
    monkeypatch.setattr(lifecycle, "open_log", open_log)
    if is_repaired:
        monkeypatch.setattr(repair, "_fetch_and_repair", fetch_and_repair)
    group = (await members.join(DISKLESS)).group
    with pytest.raises(GroupTerminated):
        await group.when().online()
    intact_openings = 1 + is_repaired  # After a repair, the log is opened once more as if intact.
    assert opened[:intact_openings] == [None] * intact_openings
    assert None not in opened[intact_openings:], "later openings skip the corrupt entry"
    assert len(opened) == lifecycle.MAX_FAILURES + is_repaired


async def test_fetcher_does_not_repeat_request_at_once_after_response() -> None:
    requests: list[object] = []

    class FakeBond:
        is_terminated = False

        def send(self, message: object) -> None:
            requests.append(message)
            fetcher.on_message(cast("Bond", self), RepairResponse(3, join_sealed(entries(4)[2:])))

    member = FakeBond()
    fetcher = RepairFetcher(cast("Bonds", [member]), lambda: False)
    async with contextlib.aclosing(fetcher.fetch(3)) as responses:
        assert [entry.index for entry in await anext(responses)] == [3, 4]
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await anext(responses)
    assert requests == [RepairRequest(3)]


@pytest.mark.parametrize("is_participating", [True, False])
async def test_fetcher_gives_up_early_only_if_peer_participates(
    monkeypatch: pytest.MonkeyPatch, is_participating: bool
) -> None:
    """No peer has the entry. A peer without a log cannot lead, so it is no reason to give up."""
    monkeypatch.setattr(repair_fetch, "PEER_WAIT", 0.05)
    monkeypatch.setattr(repair_fetch, "_RESEND_INTERVAL", 0.02)

    class FakeBond:
        """A bond that delivers its messages to the other side's fetcher."""

        is_terminated = False
        receiver: RepairFetcher
        sender: FakeBond

        def send(self, message: RepairRequest | RepairResponse) -> None:
            self.receiver.on_message(cast("Bond", self.sender), message)

    local, remote = FakeBond(), FakeBond()
    local.sender, remote.sender = remote, local
    requester = remote.receiver = RepairFetcher(cast("Bonds", [local]), lambda: False)
    local.receiver = RepairFetcher(cast("Bonds", [remote]), lambda: is_participating)
    fetch_task = asyncio.ensure_future(anext(requester.fetch(3)))
    timeout_task = asyncio.ensure_future(requester.wait_until_timeout())
    await asyncio.wait([timeout_task], timeout=5.0 if is_participating else 0.3)
    assert timeout_task.done() == is_participating
    for task in (fetch_task, timeout_task):
        task.cancel()
    await asyncio.wait([fetch_task, timeout_task])


def test_corrupt_metadata_cannot_be_marked_faulty(tmp_path: Path) -> None:
    """Corrupt metadata is reported with index 0, and no peer can restore a lost vote."""
    store = open_disk(Disk(), tmp_path)
    assert not open._mark_faulty(Store(store), identity(), CorruptEntry(0, "a vote is lost"))
    store.close()
