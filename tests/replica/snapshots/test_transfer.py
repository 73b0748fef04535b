"""A member that needs pruned entries catches up with a snapshot from a peer."""

import asyncio
import logging
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from mosaik import ConfigError, GroupTerminated
from mosaik.consensus import Input, Received
from mosaik.errors import StorageFull, StoragePoisoned
from mosaik.replica.bonds.wire import SnapshotChunk, SnapshotEnd, SnapshotRequest
from mosaik.replica.snapshots import download, inventory, transfer
from tests.replica.snapshots.sole_voter import ONE, FlakyStore, corrupt, fail, files
from tests.replica.snapshots.transfers import (
    BALLAST,
    Tap,
    add_heavy,
    count_and_prune,
    form_heavy,
    pruned_up_to,
    transfers_of,
    value_of,
)
from tests.support.members import Member, Members
from tests.support.probes import bonds_of, driver_of, port_of, view_of
from tests.waiting import until


async def stalled_newcomer(members: Members) -> tuple[Member, Tap]:
    """Start a new member, and lose all chunks after the first few."""
    new = await add_heavy(members)
    new.join()
    tap = Tap(new)
    tap.drop = lambda message: isinstance(message, SnapshotChunk) and message.offset >= 20_000
    await until(lambda: (each := transfers_of(new).download) and each.offset >= 20_000)
    return new, tap


@pytest.mark.slow_variants
@pytest.mark.parametrize("durable", [True, False])
async def test_new_member_catches_up_with_snapshot(
    members: Members, caplog: pytest.LogCaptureFixture, *, durable: bool
) -> None:
    caplog.set_level(logging.INFO, "mosaik.groups")
    (leader,) = await form_heavy(members, 1, durable=durable)
    await count_and_prune(leader)
    await leader.group.execute(ONE)
    new = await add_heavy(members, durable=durable)
    new.join()
    assert (await value_of(new), new.machine.restores) == (11, 1)
    assert (await new.group.execute(ONE)).result == 12
    for line in ("sending the snapshot", "downloading the snapshot", "downloaded the snapshot"):
        assert caplog.text.count(line) == 1
    sender, receiver = await leader.group.inspect(), await new.group.inspect()
    assert sender.transfers == ()
    assert receiver.snapshot is not None
    sent, received = sender.activity.counters, receiver.activity.counters
    assert sent.snapshot_bytes_sent >= received.snapshot_bytes_received >= receiver.snapshot.size
    assert received.snapshots_restored == 1


@pytest.mark.slow
async def test_member_that_was_down_catches_up_and_restarts_from_snapshot(members: Members) -> None:
    leader, other, down = await form_heavy(members, 3)
    await count_and_prune(leader, other, down)
    await down.stop()
    await count_and_prune(leader, other)
    down.join()
    assert await value_of(down) == 20
    await until(
        lambda: (
            [file.read_bytes() for file in files(down.directory)]
            == [files(leader.directory)[0].read_bytes()]
        )
    )
    await down.stop()
    down.join()
    tap = Tap(down)
    assert (await value_of(down), tap.received) == (20, [])


@pytest.mark.slow
async def test_download_reports_progress_and_resumes_after_broken_link(members: Members) -> None:
    """The leader takes newer snapshots meanwhile, but keeps this one and the entries after it."""
    (leader,) = await form_heavy(members, 1)
    at_leader = Tap(leader)
    index = await count_and_prune(leader)
    new, tap = await stalled_newcomer(members)
    (down,), (up,) = (await new.group.inspect()).transfers, (await leader.group.inspect()).transfers
    assert (down.direction, down.peer, down.index) == ("download", leader.peer.hex(), index)
    assert (up.direction, up.peer, up.size) == ("upload", new.peer.hex(), down.size)
    assert 0 < down.transferred <= up.transferred < up.size
    members.world.hub.isolate(new.peer)
    await until(lambda: leader.group.bonds().is_empty and new.group.bonds().is_empty)
    for _ in range(2):
        await leader.group.execute(ONE)
        await leader.group.snapshot()
    tap.drop = lambda _: False
    members.world.hub.heal()
    assert (await value_of(new), new.machine.restores) == (12, 1)
    first, second = at_leader.messages(SnapshotRequest)
    assert (first.offset, second.offset, second.digest) == (0, down.transferred, first.digest)
    await until(lambda: pruned_up_to(leader) > index and len(files(leader.directory)) == 1)


@pytest.mark.slow
@pytest.mark.parametrize("is_silent", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_download_continues_from_peer_with_same_file(
    members: Members, monkeypatch: pytest.MonkeyPatch, *, is_silent: bool
) -> None:
    leader, *others = await form_heavy(members, 3)
    at_leader, *at_others = map(Tap, [leader, *others])
    await count_and_prune(leader, *others)
    if is_silent:
        monkeypatch.setattr(download, "SILENCE_TIMEOUT", 1.0)
    new, tap = await stalled_newcomer(members)
    tap.drop, at_leader.drop = lambda _: False, lambda _: True
    if not is_silent:
        await leader.stop()
    assert await value_of(new) == 10
    offsets = [each.offset for other in at_others for each in other.messages(SnapshotRequest)]
    assert min(offsets) >= 20_000


@pytest.mark.slow
async def test_download_starts_over_if_new_leader_has_another_snapshot(members: Members) -> None:
    leader, *others = await form_heavy(members, 3)
    await count_and_prune(leader)
    await count_and_prune(*others)
    new, tap = await stalled_newcomer(members)
    tap.drop = lambda _: False
    await leader.stop()
    assert await value_of(new) == 20


@pytest.mark.slow
async def test_download_is_cancelled_if_new_leader_has_the_entries(members: Members) -> None:
    leader, other, _ = await form_heavy(members, 3)
    await count_and_prune(leader)
    new, _ = await stalled_newcomer(members)
    await leader.group.transfer_leadership(other.peer)
    assert (await value_of(new), new.machine.restores) == (10, 0)
    assert transfers_of(new).download is None
    await until(lambda: not transfers_of(leader).uploader.uploads and not files(new.directory))


@pytest.mark.slow
async def test_member_catches_up_with_one_snapshot_under_steady_writes(members: Members) -> None:
    """The leader takes several snapshots in the time that it needs to send one."""
    (leader,) = await form_heavy(members, 1, rate=2 * len(BALLAST))
    at_leader = Tap(leader)
    await count_and_prune(leader)
    new = await add_heavy(members)
    online = asyncio.ensure_future(new.join().when().online())
    count = during_download = 0
    async with asyncio.timeout(20):
        while not online.done():
            await leader.group.execute(ONE)
            await leader.group.snapshot()
            count += 1
            during_download += transfers_of(new).download is not None
    assert during_download >= 2
    assert (await value_of(new), new.machine.restores) == (10 + count, 1)
    assert len(at_leader.messages(SnapshotRequest)) == 1


@pytest.mark.slow
async def test_member_whose_downloads_are_always_outdated_reports_it(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inventory, "MIN_HELD_BYTES", 0)
    monkeypatch.setattr(inventory, "_HELD_INTERVALS", 0)
    monkeypatch.setattr(transfer, "_SERIES_GAP", 0)  # Time alone must not end the series.
    (leader,) = await form_heavy(members, 1, rate=2 * len(BALLAST))
    await count_and_prune(leader)
    new = await add_heavy(members)
    new.join()

    async def problems() -> set[str]:
        return {each.code for each in (await new.group.inspect()).problems}

    async with asyncio.timeout(30):
        while "cannot_catch_up" not in (codes := await problems()):
            await leader.group.execute(ONE)
            await leader.group.snapshot()
        while transfers_of(new).download is not None:
            await leader.group.execute(ONE)
            await leader.group.snapshot()
    assert "catching_up" not in codes
    assert "cannot_catch_up" in await problems(), "the problem lasts between two downloads"
    await value_of(new)
    assert "cannot_catch_up" not in await problems()


def truncate(file: Path) -> None:
    file.write_bytes(file.read_bytes()[:-1])


@pytest.mark.slow
@pytest.mark.parametrize(
    "spoil",
    [corrupt, *(pytest.param(each, marks=pytest.mark.slow) for each in (truncate, Path.unlink))],
)
async def test_sender_replaces_its_unusable_snapshot(members: Members, spoil: Any) -> None:
    (leader,) = await form_heavy(members, 1)
    await count_and_prune(leader)
    (file,) = files(leader.directory)
    spoil(file)
    new = await add_heavy(members)
    new.join()
    assert (await value_of(new), new.machine.restores) == (10, 1)
    await until(lambda: len(files(leader.directory)) == 1 and file not in files(leader.directory))


@pytest.mark.slow
async def test_bytes_corrupted_in_transit_are_not_installed(members: Members) -> None:
    (leader,) = await form_heavy(members, 1)
    at_leader = Tap(leader)
    await count_and_prune(leader)
    before = files(leader.directory)
    new = await add_heavy(members)
    new.join()
    tap = Tap(new)

    def corrupt_once(message: Any) -> bool:
        if not isinstance(message, SnapshotChunk) or not message.offset:
            return False
        tap.drop = lambda _: False
        (bond,) = bonds_of(new.group)
        zeros = SnapshotChunk(message.token, message.offset, bytes(len(message.data)))
        transfers_of(new).on_message(bond, zeros)
        return True

    tap.drop = corrupt_once
    assert (await value_of(new), new.machine.restores) == (10, 1)
    assert [end.is_invalid for end in at_leader.messages(SnapshotEnd)] == [True, False]
    assert files(leader.directory) == before


@pytest.mark.slow
async def test_download_is_retried_after_full_disk(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    (leader,) = await form_heavy(members, 1)
    await count_and_prune(leader)
    new = await add_heavy(members)
    store = FlakyStore(new.directory / "snapshots")
    store.before_put = fail(StorageFull("the disk is full"))
    new.join(snapshots={"keep": 1, "store": store})
    await until(lambda: "failed: the disk is full" in caplog.text)
    store.before_put = lambda: None
    assert await value_of(new) == 10


@pytest.mark.parametrize("side", ["receiver", "sender"])
@pytest.mark.slow
async def test_close_during_transfer_leaves_no_file_or_task(members: Members, side: str) -> None:
    (leader,) = await form_heavy(members, 1)
    await count_and_prune(leader)
    new, _ = await stalled_newcomer(members)
    if side == "sender":
        await leader.stop()
        assert "mosaik upload" not in {task.get_name() for task in asyncio.all_tasks()}
    await new.stop()
    assert files(new.directory) == []
    assert "mosaik download" not in {task.get_name() for task in asyncio.all_tasks()}
    await until(lambda: not transfers_of(leader).uploader.uploads)


@pytest.mark.slow
async def test_download_is_cancelled_when_replica_leaves_its_cluster(members: Members) -> None:
    (leader,) = await form_heavy(members, 1)
    at_leader = Tap(leader)
    await count_and_prune(leader)
    new, _ = await stalled_newcomer(members)
    view = view_of(new.group)
    assert view is not None
    transfers_of(new).after_step(replace(view, cluster_id=b""))
    assert transfers_of(new).download is None
    await until(lambda: at_leader.messages(SnapshotEnd))


@pytest.mark.slow
async def test_leave_during_download_leaves_no_file(members: Members) -> None:
    (leader,) = await form_heavy(members, 1)
    await count_and_prune(leader)
    new, _ = await stalled_newcomer(members)
    await new.group.leave()
    assert files(new.directory) == []
    await until(lambda: not transfers_of(leader).uploader.uploads)


@pytest.mark.slow
@pytest.mark.parametrize("side", ["receiver", "sender"])
async def test_transfer_survives_reopened_store(members: Members, side: str) -> None:
    (leader,) = await form_heavy(members, 1)
    await count_and_prune(leader)
    new, tap = await stalled_newcomer(members)
    tap.drop = lambda _: False
    driver_of((leader if side == "sender" else new).group)._on_storage_error(
        StoragePoisoned("failed")
    )
    assert await value_of(new) == 10
    await until(lambda: len(files(new.directory)) == 1)


@pytest.mark.slow
async def test_member_without_snapshot_store_stops_with_remedy(members: Members) -> None:
    (leader,) = await form_heavy(members, 1)
    await count_and_prune(leader)
    new = await add_heavy(members, store=None)
    with pytest.raises(GroupTerminated, match=r"needs a snapshot.*data_dir") as ended:
        await new.start()
    assert isinstance(ended.value.__cause__, ConfigError)


@pytest.mark.slow
async def test_command_in_flight_across_install_is_applied_once(members: Members) -> None:
    """The follower is cut off once the leader has accepted its command."""
    leader, other, follower = await form_heavy(members, 3)
    requests, port = follower.group._requests, port_of(follower.group)
    on_accepted, push = requests._on_accepted, port.push

    def drop_messages(item: Input) -> None:
        if not isinstance(item, Received):
            push(item)

    def isolate(*args: Any) -> None:
        requests._on_accepted = on_accepted  # type: ignore[method-assign]
        on_accepted(*args)
        # The entry and its commit may have arrived in the same read as the acceptance.
        port.push = drop_messages  # type: ignore[method-assign]
        members.world.hub.isolate(follower.peer)

    requests._on_accepted = isolate  # type: ignore[method-assign,assignment]
    pending = asyncio.ensure_future(follower.group.execute(ONE, timeout=60))
    await until(lambda: not leader.group.bonds().contains_peer(follower.peer))
    await count_and_prune(leader, other)
    port.push = push  # type: ignore[method-assign]
    members.world.hub.heal()
    assert (await pending).result == 1
    assert (await value_of(follower), follower.machine.restores) == (11, 1)
