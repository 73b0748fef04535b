"""A member reports a listing that ends early or moves back, deletes nothing because of it, and serves."""

from collections.abc import Callable

import pytest

from mosaik.errors import GroupTerminated
from mosaik.storage.backup.bucket.end_marker import END_MARKER
from tests.services.backup.shipping.remote import (
    INTERVAL,
    DurableMemory,
    Link,
    Remote,
    add,
    link_of,
    problems,
    ship_first_base,
    shipping,
    snapshot_all,
)
from tests.storage.backup.bucket.short import cut
from tests.support.members import AnyGroup, Members
from tests.waiting import leave_time, until


def list_as(monkeypatch: pytest.MonkeyPatch, change: Callable[[list[str]], list[str]]) -> None:
    list_all = Link.names

    async def names(link: Link, prefix: str) -> list[str]:
        return change(await list_all(link, prefix))

    monkeypatch.setattr(Link, "names", names)


async def messages(group: AnyGroup) -> str:
    return " ".join(each.message for each in (await group.inspect()).problems)


async def ship_objects_that_soon_expire(members: Members, remote: Remote) -> AnyGroup:
    (group,) = await ship_first_base(members, remote, steps=shipping(DurableMemory(), retention=4))
    await snapshot_all([group], await add(group))
    await until(lambda: len(remote.coverage().bases) == 2)
    await remote.shipped(await add(group))
    return group


@pytest.mark.slow
@pytest.mark.parametrize("is_marked", [True, False])
async def test_short_listing_is_reported_and_deletes_nothing(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch, is_marked: bool
) -> None:
    await ship_objects_that_soon_expire(members, remote)
    await members[0].stop()  # The next start knows of no earlier listing.
    before = remote.stored()
    if not is_marked:
        remote.objects.pop(END_MARKER, None)
    with monkeypatch.context() as patch:
        list_as(patch, lambda names: cut(names, 1))
        group = await members[0].start()
        last = await add(group)
        await leave_time(6)
        assert {*before} <= {*remote.stored()}, "objects were deleted"
        assert problems(group) == {"backup_failing"}, "not reported"
        assert "a listing that ends early" in await messages(group)
    await remote.shipped(last)
    await until(lambda: not problems(group) and before[0] not in remote.stored())


@pytest.mark.slow
async def test_end_that_moves_back_is_reported_and_deletes_nothing(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    group = await ship_objects_that_soon_expire(members, remote)
    await leave_time(24 * INTERVAL)  # The upkeep that is due now has then ended.
    await remote.shipped(last := await add(group))
    before = remote.stored()
    with monkeypatch.context() as patch:
        list_as(patch, lambda names: [each for each in names if f"-{last:020}-" not in each])
        await leave_time(6)
        assert before[0] in remote.stored(), "objects were deleted"
        assert f"moved back from index {last} to" in await messages(group), "not reported"
    await until(lambda: not problems(group) and before[0] not in remote.stored())


@pytest.mark.slow
async def test_one_listing_that_misses_the_end_is_no_problem(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    (group,) = await ship_first_base(members, remote)
    await remote.shipped(await add(group))
    misses = [1]
    list_as(monkeypatch, lambda names: [*cut(names, misses.pop() if misses else 0), END_MARKER])
    await until(lambda: not misses)
    await leave_time(INTERVAL)
    assert not problems(group), "reported"


async def test_deleted_marker_is_stored_again(members: Members, remote: Remote) -> None:
    (group,) = await ship_first_base(members, remote)
    del remote.objects[END_MARKER]
    await until(lambda: END_MARKER in remote.objects)
    assert not problems(group)


async def test_new_group_bootstraps_with_a_warning_beside_a_short_listing(
    members: Members,
    remote: Remote,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    remote.objects[END_MARKER] = []
    list_as(monkeypatch, lambda names: cut(names, 0))
    await add(group := (await members.start()).group)
    assert "only a part of the backup" in caplog.text
    await until(lambda: problems(group) == {"backup_failing"})
    assert not link_of(group).puts


async def test_empty_node_does_not_bootstrap_beside_objects_in_a_short_listing(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    (group,) = await ship_first_base(members, remote)
    await group.close()
    list_as(monkeypatch, lambda names: cut(names, 0))
    with pytest.raises(GroupTerminated, match="already holds a backup"):
        await (await members.join()).group.when().online()
