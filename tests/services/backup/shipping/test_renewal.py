"""The base of the newest restore is shipped again before a lifecycle rule can take it away."""

from collections.abc import AsyncGenerator

import pytest

from mosaik.errors import SnapshotUnavailable
from tests.services.backup.shipping.remote import (
    Remote,
    add,
    link_of,
    problems,
    ship_first_base,
    shipping,
    snapshot_all,
)
from tests.support.members import Members
from tests.support.probes import snapshots_of
from tests.waiting import leave_time, until


@pytest.mark.slow
async def test_idle_group_renews_its_base_under_one_name_once_per_retention(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    (group,) = await ship_first_base(members, remote, steps=shipping(retention=2))
    link, (base,) = link_of(group), remote.stored()
    deleted: list[str] = []

    async def delete(name: str) -> None:
        deleted.append(name)

    monkeypatch.setattr(link, "delete", delete)
    await until(lambda: deleted or len(link.puts) == 3)
    assert not deleted, "the only base was deleted"
    await leave_time(1)
    assert link.puts == [base.name] * 3


@pytest.mark.slow
async def test_archived_base_is_replaced_by_one_with_the_later_entries(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    (group,) = await ship_first_base(members, remote, steps=shipping(retention=1))
    link, (archived,) = link_of(group), remote.stored()
    get = link.get

    def refuse(name: str, offset: int = 0) -> AsyncGenerator[bytes]:
        if name == archived.name:
            raise SnapshotUnavailable("403 InvalidObjectState")
        return get(name, offset)

    monkeypatch.setattr(link, "get", refuse)
    last = await add(group)
    await until(lambda: [each.last for each in remote.coverage().bases] == [last])
    assert await remote.read() == [*range(1, last + 1)]


async def test_prune_during_the_upload_of_a_base_is_not_called_corruption(
    members: Members, remote: Remote, caplog: pytest.LogCaptureFixture
) -> None:
    group = (await members.join()).group
    link = link_of(group)
    link.may_put.clear()
    await group.when().online()
    last = await add(group)
    await until(lambda: link.puts)
    await group.snapshot()
    assert await snapshots_of(group).prune_to_recorded(force=True)
    link.may_put.set()
    await remote.shipped(last)
    assert "was pruned before it could be shipped" in caplog.text


@pytest.mark.slow
async def test_renewal_that_fails_is_a_problem(members: Members, remote: Remote) -> None:
    (group,) = await ship_first_base(members, remote, steps=shipping(retention=1))
    link_of(group).is_read_only = True
    await until(lambda: problems(group) == {"backup_failing"})


@pytest.mark.slow
async def test_member_with_an_older_snapshot_takes_one_to_renew_the_base(
    members: Members, remote: Remote
) -> None:
    leader, follower = await ship_first_base(members, remote, 2, steps=shipping(retention=1))
    await snapshot_all([leader], index := await add(leader))
    await until(lambda: remote.coverage().bases[-1].after == index)
    link_of(leader).is_down = True
    await remote.shipped(last := await add(follower))
    await until(lambda: remote.coverage().bases[-1].after == last)
