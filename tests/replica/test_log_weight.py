"""A `Machine` takes snapshots sooner than its bytes say, and retains as much log as if it did not."""

from typing import Any

import pytest

from mosaik import Group, Machine, command
from mosaik.replica.snapshots.manager import SnapshotManager
from tests.planting import returns
from tests.support.members import Members
from tests.support.probes import applier_of, snapshots_of, view_of
from tests.waiting import turns

STATE = 100_000


class Notes(Machine, name="notes"):
    notes: dict[int, str] = {}

    @command
    def put(self, key: int, length: int) -> None:
        self.notes[key] = ("b" if self.notes.get(key, "").startswith("a") else "a") * length


async def start(members: Members) -> Group[Any, Any, Any]:
    """Return a group whose snapshots are as far apart as the size of its state demands."""
    (member,) = await members.form(1, machine=Notes, snapshots={"size": 1000})
    await member.group.execute(Notes.put(0, STATE))
    await member.group.snapshot()
    return member.group


async def write_until_snapshot(
    group: Group[Any, Any, Any], length: int, bytes_at: dict[int, int] | None = None
) -> int:
    """Return the bytes of log just before the next snapshot. ``bytes_at`` gets the sums by index."""
    manager, size = snapshots_of(group), 0
    while manager.bytes_since_snapshot >= size:
        size = manager.bytes_since_snapshot
        await group.execute_many([Notes.put(1, length)] * (10 if length < 1000 else 1))
        await turns(5)
        await manager.wait_idle()
        if bytes_at is not None:
            bytes_at[group.applied] = applier_of(group).applied_bytes
    return size


@pytest.mark.parametrize(("length", "share"), [(100, 0.25), (10_000, 0.9)])
async def test_only_small_entries_make_a_snapshot_due_sooner(
    members: Members, length: int, share: float
) -> None:
    size = await write_until_snapshot(await start(members), length)
    assert size == pytest.approx(share * STATE, rel=0.2)


@pytest.mark.slow
async def test_rows_in_a_file_make_no_snapshot_due_sooner(members: Members) -> None:
    member = await members.add(
        machine=Notes, snapshots={"size": 1000}, steps=lambda stage: stage.with_row_storage("file")
    )
    group = await member.start()
    await group.execute(Notes.put(0, STATE))
    await group.snapshot()
    assert await write_until_snapshot(group, 100) == pytest.approx(STATE, rel=0.2)


@pytest.mark.slow
async def test_log_reaches_back_as_far_as_without_the_weight(members: Members) -> None:
    group = await start(members)
    for _ in range(11):
        await write_until_snapshot(group, 100)
    first = group.applied
    size = await write_until_snapshot(group, 100)
    entry_size, view = size / (group.applied - first), view_of(group)
    assert view is not None
    assert view.pruned_index > 100
    retained = (group.applied - view.pruned_index) * entry_size
    assert retained == pytest.approx(2 * STATE, rel=0.2), "a follower needs a snapshot sooner"
    await group.execute(Notes.put(1, 100))
    await group.snapshot()
    view = view_of(group)
    assert view is not None
    assert view.pruned_index > first, "a requested snapshot must prune as `keep` says"


@pytest.mark.slow
@pytest.mark.parametrize(("before", "after"), [(1, 450), (10_000, 1)])
async def test_log_keeps_its_bytes_when_entries_change_their_size(
    members: Members, before: int, after: int
) -> None:
    group = await start(members)
    applier = applier_of(group)
    bytes_at = {0: 0}
    retained: list[float] = []
    for length in [before] * 9 + [after] * 7:
        await write_until_snapshot(group, length, bytes_at)
        view = view_of(group)
        assert view is not None
        pruned = max(size for index, size in bytes_at.items() if index <= view.pruned_index)
        retained.append((applier.applied_bytes - pruned) / STATE)
    assert retained[9:] == pytest.approx([2] * 7, rel=0.15)


@pytest.mark.slow
async def test_pruning_to_the_oldest_snapshot_leaves_followers_behind(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    returns(SnapshotManager._entries_to_retain, 0).plant(monkeypatch)
    with pytest.raises(AssertionError, match="needs a snapshot sooner"):
        await test_log_reaches_back_as_far_as_without_the_weight(members)
