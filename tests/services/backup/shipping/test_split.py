"""Members that do not see the same backup say so, and keep a purge of the backups from being complete."""

import pytest

from mosaik.cli.cluster.status import _find_obstacle
from mosaik.replica.bonds.wire import BackupStatus
from mosaik.services.backup.service import describe_backup
from mosaik.services.leadership import _is_ready
from mosaik.services.purge.progress import report_purge
from mosaik.services.status.build import describe_to_peer
from mosaik.storage.backup.bucket.end_marker import END_MARKER
from tests.services.backup.shipping.remote import (
    INTERVAL,
    Remote,
    add,
    link_of,
    problems,
    ship_first_base,
)
from tests.support.members import AnyGroup, Members
from tests.support.probes import replica_of
from tests.waiting import leave_time, until


@pytest.mark.slow
async def test_member_with_its_own_bucket_is_a_problem_that_holds_up_nothing(
    members: Members, remote: Remote
) -> None:
    leader, stray, _ = await ship_first_base(members, remote, 3)
    link_of(stray)._objects = dict(remote.objects)
    await add(leader)
    await until(lambda: problems(stray) == {"backup_split"})
    for group, code in (stray, "backup_split"), (leader, "member_backup_problem"):
        report = await group.inspect()
        assert [each.code for each in report.problems] == [code]
        assert _find_obstacle(report, 3, 0) is None
    assert _is_ready(describe_to_peer(replica_of(stray)), 0)
    link_of(stray)._objects = remote.objects
    await add(leader)
    await until(lambda: not problems(stray))


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["leader is cut off", "bucket is emptied"])
async def test_follower_that_ships_to_the_common_bucket_reports_no_split(
    members: Members, remote: Remote, fault: str
) -> None:
    leader, follower = await ship_first_base(members, remote, 2)
    await remote.shipped(last := await add(leader))
    await until(
        lambda: (it := describe_to_peer(replica_of(follower)).backup) and it.last_index >= last
    )
    link_of(leader).is_down = True
    if fault == "bucket is emptied":
        remote.objects.clear()
    await remote.shipped(await add(leader))
    assert "backup_split" not in problems(follower)


def has_erased(group: AnyGroup) -> bool:
    return bool(describe_backup(replica_of(group)).erased_index)


@pytest.mark.slow_variants
@pytest.mark.parametrize("is_reachable", [True, False])
async def test_purge_is_incomplete_while_another_member_may_see_older_objects(
    members: Members, remote: Remote, is_reachable: bool
) -> None:
    leader, stray, other = await ship_first_base(members, remote, 3)
    link = link_of(stray)
    # Without the marker, the member would refuse the empty listing and keep its previous one.
    link._objects, link.is_read_only = {END_MARKER: remote.objects[END_MARKER]}, True
    await leave_time(24 * INTERVAL)
    assert describe_to_peer(replica_of(stray)).backup == BackupStatus(), "its listing is not empty"
    link._objects, link.is_down = dict(remote.objects), not is_reachable
    await leader.purge(backups=True)
    if stray.is_leader:
        await stray.transfer_leadership()
    await until(lambda: has_erased(leader) and has_erased(other))
    await leave_time(1)
    report = await report_purge(replica_of(leader))
    assert not report.is_complete, "the stray copy was overlooked"
    assert "may STILL hold erased values" in report.obstacles[0]
