"""The requests that a node makes do not multiply with its groups."""

import pytest

from mosaik import GroupKey
from tests.services.backup.shipping.remote import INTERVAL, Link, Remote, add
from tests.support.members import Members
from tests.waiting import leave_time


async def test_groups_that_started_apart_share_their_listings(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await members.world.node()
    for _ in range(4):
        member = await members.start(host=node, key=GroupKey.generate())
        await add(member.group)
    await leave_time(24 * INTERVAL)
    listings: list[Link] = []

    async def names(link: Link, prefix: str) -> list[str]:
        listings.append(link)
        return [*remote.objects]

    monkeypatch.setattr(Link, "names", names)
    periods = 4
    await leave_time(periods * 12 * INTERVAL)
    assert 0 < len(listings) <= 2 * periods
