"""A member that needs pruned entries catches up with a snapshot from a peer."""

from __future__ import annotations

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
from mosaik.replica.snapshots import download, inventory
from tests.replica.snapshots.harness import ONE, corrupt, fail
from tests.replica.snapshots.members import BALLAST, Member, Members, count_and_prune
from tests.support.probes import bonds_of, driver_of, port_of, view_of
from tests.waiting import until


async def stalled_newcomer(members: Members) -> Member:
    """Start a new member, and lose all chunks after the first few."""
    new = await members.add()
    new.drop = lambda message: isinstance(message, SnapshotChunk) and message.offset >= 20_000
    new.start()
    await new.until_downloading(20_000)
    return new


@pytest.mark.slow_variants
@pytest.mark.parametrize("durable", [True, False])
async def test_new_member_catches_up_with_snapshot(
    members: Members, caplog: pytest.LogCaptureFixture, *, durable: bool
) -> None:
    caplog.set_level(logging.INFO, "mosaik.groups")
    (leader,) = await members.form(1, durable=durable)
    await count_and_prune(leader)
    await leader.group.execute(ONE)
    new = await members.add(durable=durable)
    new.start()
    assert (await new.value(), new.machine.restores) == (11, 1)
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
    leader, other, down = await members.form(3)
    await count_and_prune(leader, other, down)
    await down.group.close()
    await count_and_prune(leader, other)
    down.start()
    assert await down.value() == 20
    await until(
        lambda: [file.read_bytes() for file in down.files] == [leader.files[0].read_bytes()]
    )
    await down.group.close()
    down.start()
    assert (await down.value(), down.received) == (20, [])


@pytest.mark.slow
async def test_download_reports_progress_and_resumes_after_broken_link(members: Members) -> None:
    """The leader takes newer snapshots meanwhile, but keeps this one and the entries after it."""
    (leader,) = await members.form(1)
    index = await count_and_prune(leader)
    new = await stalled_newcomer(members)
    (down,), (up,) = (await new.group.inspect()).transfers, (await leader.group.inspect()).transfers
    assert (down.direction, down.peer, down.index) == ("download", leader.node.peer.hex(), index)
    assert (up.direction, up.peer, up.size) == ("upload", new.node.peer.hex(), down.size)
    assert 0 < down.transferred <= up.transferred < up.size
    members.world.hub.isolate(new.node.peer)
    await until(lambda: leader.group.bonds().is_empty and new.group.bonds().is_empty)
    for _ in range(2):
        await leader.group.execute(ONE)
        await leader.group.snapshot()
    new.drop = lambda _: False
    members.world.hub.heal()
    assert (await new.value(), new.machine.restores) == (12, 1)
    first, second = leader.messages(SnapshotRequest)
    assert (first.offset, second.offset, second.digest) == (0, down.transferred, first.digest)
    await until(lambda: leader.pruned_index > index and len(leader.files) == 1)


@pytest.mark.slow
@pytest.mark.parametrize("is_silent", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_download_continues_from_peer_with_same_file(
    members: Members, monkeypatch: pytest.MonkeyPatch, *, is_silent: bool
) -> None:
    leader, *others = await members.form(3)
    await count_and_prune(leader, *others)
    if is_silent:
        monkeypatch.setattr(download, "SILENCE_TIMEOUT", 1.0)
    new = await stalled_newcomer(members)
    new.drop, leader.drop = lambda _: False, lambda _: True
    if not is_silent:
        await leader.group.close()
    assert await new.value() == 10
    offsets = [each.offset for other in others for each in other.messages(SnapshotRequest)]
    assert min(offsets) >= 20_000


@pytest.mark.slow
async def test_download_starts_over_if_new_leader_has_another_snapshot(members: Members) -> None:
    leader, *others = await members.form(3)
    await count_and_prune(leader)
    await count_and_prune(*others)
    new = await stalled_newcomer(members)
    new.drop = lambda _: False
    await leader.group.close()
    assert await new.value() == 20


@pytest.mark.slow
async def test_download_is_cancelled_if_new_leader_has_the_entries(members: Members) -> None:
    leader, other, _ = await members.form(3)
    await count_and_prune(leader)
    new = await stalled_newcomer(members)
    await leader.group.transfer_leadership(other.node.peer)
    assert (await new.value(), new.machine.restores) == (10, 0)
    assert new.transfers.download is None
    await until(lambda: not leader.transfers.uploader.uploads and not new.files)


@pytest.mark.slow
async def test_member_catches_up_with_one_snapshot_under_steady_writes(members: Members) -> None:
    """The leader takes several snapshots in the time that it needs to send one."""
    (leader,) = await members.form(1, rate=2 * len(BALLAST))
    await count_and_prune(leader)
    new = await members.add()
    online = asyncio.ensure_future(new.start().when().online())
    count = during_download = 0
    async with asyncio.timeout(20):
        while not online.done():
            await leader.group.execute(ONE)
            await leader.group.snapshot()
            count += 1
            during_download += new.transfers.download is not None
    assert during_download >= 2
    assert (await new.value(), new.machine.restores) == (10 + count, 1)
    assert len(leader.messages(SnapshotRequest)) == 1


@pytest.mark.slow
async def test_member_whose_downloads_are_always_outdated_reports_it(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inventory, "MIN_HELD_BYTES", 0)
    monkeypatch.setattr(inventory, "_HELD_INTERVALS", 0)
    (leader,) = await members.form(1, rate=2 * len(BALLAST))
    await count_and_prune(leader)
    new = await members.add()
    new.start()

    async def problems() -> set[str]:
        return {each.code for each in (await new.group.inspect()).problems}

    async with asyncio.timeout(30):
        while "cannot_catch_up" not in (codes := await problems()):
            await leader.group.execute(ONE)
            await leader.group.snapshot()
    assert "catching_up" not in codes
    await new.value()
    assert "cannot_catch_up" not in await problems()


def truncate(file: Path) -> None:
    file.write_bytes(file.read_bytes()[:-1])


@pytest.mark.slow
@pytest.mark.parametrize(
    "spoil",
    [corrupt, *(pytest.param(each, marks=pytest.mark.slow) for each in (truncate, Path.unlink))],
)
async def test_sender_replaces_its_unusable_snapshot(members: Members, spoil: Any) -> None:
    (leader,) = await members.form(1)
    await count_and_prune(leader)
    (file,) = leader.files
    spoil(file)
    new = await members.add()
    new.start()
    assert (await new.value(), new.machine.restores) == (10, 1)
    await until(lambda: len(leader.files) == 1 and file not in leader.files)


@pytest.mark.slow
async def test_bytes_corrupted_in_transit_are_not_installed(members: Members) -> None:
    (leader,) = await members.form(1)
    await count_and_prune(leader)
    before = leader.files
    new = await members.add()

    def corrupt_once(message: Any) -> bool:
        if not isinstance(message, SnapshotChunk) or not message.offset:
            return False
        new.drop = lambda _: False
        (bond,) = bonds_of(new.group)
        zeros = SnapshotChunk(message.token, message.offset, bytes(len(message.data)))
        new.transfers.on_message(bond, zeros)
        return True

    new.drop = corrupt_once
    new.start()
    assert (await new.value(), new.machine.restores) == (10, 1)
    assert [end.is_invalid for end in leader.messages(SnapshotEnd)] == [True, False]
    assert leader.files == before


@pytest.mark.slow
async def test_download_is_retried_after_full_disk(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    (leader,) = await members.form(1)
    await count_and_prune(leader)
    new = await members.add()
    new.store.before_put = fail(StorageFull("the disk is full"))
    new.start()
    await until(lambda: "failed: the disk is full" in caplog.text)
    new.store.before_put = lambda: None
    assert await new.value() == 10


@pytest.mark.parametrize("side", ["receiver", "sender"])
@pytest.mark.slow
async def test_close_during_transfer_leaves_no_file_or_task(members: Members, side: str) -> None:
    (leader,) = await members.form(1)
    await count_and_prune(leader)
    new = await stalled_newcomer(members)
    if side == "sender":
        await leader.group.close()
        assert "mosaik upload" not in {task.get_name() for task in asyncio.all_tasks()}
    await new.group.close()
    assert new.files == []
    assert "mosaik download" not in {task.get_name() for task in asyncio.all_tasks()}
    await until(lambda: not leader.transfers.uploader.uploads)


@pytest.mark.slow
async def test_download_is_cancelled_when_replica_leaves_its_cluster(members: Members) -> None:
    (leader,) = await members.form(1)
    await count_and_prune(leader)
    new = await stalled_newcomer(members)
    view = view_of(new.group)
    assert view is not None
    new.transfers.after_step(replace(view, cluster_id=b""))
    assert new.transfers.download is None
    await until(lambda: leader.messages(SnapshotEnd))


@pytest.mark.slow
async def test_leave_during_download_leaves_no_file(members: Members) -> None:
    (leader,) = await members.form(1)
    await count_and_prune(leader)
    new = await stalled_newcomer(members)
    await new.group.leave()
    assert new.files == []
    await until(lambda: not leader.transfers.uploader.uploads)


@pytest.mark.slow
@pytest.mark.parametrize("side", ["receiver", "sender"])
async def test_transfer_survives_reopened_store(members: Members, side: str) -> None:
    (leader,) = await members.form(1)
    await count_and_prune(leader)
    new = await stalled_newcomer(members)
    new.drop = lambda _: False
    driver_of((leader if side == "sender" else new).group)._on_storage_error(
        StoragePoisoned("failed")
    )
    assert await new.value() == 10
    await until(lambda: len(new.files) == 1)


@pytest.mark.slow
async def test_member_without_snapshot_store_stops_with_remedy(members: Members) -> None:
    (leader,) = await members.form(1)
    await count_and_prune(leader)
    new = await members.add(store=None)
    with pytest.raises(GroupTerminated, match=r"needs a snapshot.*data_dir") as ended:
        await new.start().when().online()
    assert isinstance(ended.value.__cause__, ConfigError)


@pytest.mark.slow
async def test_command_in_flight_across_install_is_applied_once(members: Members) -> None:
    """The follower is cut off once the leader has accepted its command."""
    leader, other, follower = await members.form(3)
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
        members.world.hub.isolate(follower.node.peer)

    requests._on_accepted = isolate  # type: ignore[method-assign,assignment]
    pending = asyncio.ensure_future(follower.group.execute(ONE, timeout=60))
    await until(lambda: not leader.group.bonds().contains_peer(follower.node.peer))
    await count_and_prune(leader, other)
    port.push = push  # type: ignore[method-assign]
    members.world.hub.heal()
    assert (await pending).result == 1
    assert (await follower.value(), follower.machine.restores) == (11, 1)
