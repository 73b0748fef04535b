"""Runs and bases reach the bucket through failovers and outages, and never from a forked log."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from mosaik import ConfigError, GroupKey, Network
from mosaik.errors import GroupTerminated
from mosaik.primitives.encryption import EncryptionKey
from mosaik.services.backup.shipping import status
from mosaik.services.backup.shipping.source import LogSource
from mosaik.storage.backup.bucket.end_marker import END_MARKER
from tests.services.backup.shipping.remote import (
    INTERVAL,
    URL,
    DurableMemory,
    Remote,
    add,
    link_of,
    problems,
    pruned,
    ship_first_base,
    shipping,
    snapshot_all,
)
from tests.support.fakes import KEY, FakeStore, fast
from tests.support.members import AnyGroup, Member, Members, Settings
from tests.support.probes import replica_of, snapshots_of
from tests.waiting import leave_time, until


@pytest.mark.slow
async def test_leader_ships_every_entry_and_then_nothing_while_idle(
    members: Members, remote: Remote
) -> None:
    leader, *followers = await ship_first_base(members, remote, 3)
    await remote.shipped(last := await add(followers[0]))
    names = {*remote.objects}
    await leave_time(30 * INTERVAL)
    assert {*remote.objects} == names
    assert await remote.read() == [*range(1, last + 1)]
    assert [link_of(each).puts for each in followers] == [[], []]
    for group in (leader, *followers):
        report = await group.inspect()
        assert report.backup is not None
        assert (report.backup.recovery_index, report.backup.lag, report.problems) == (last, 0, ())


@pytest.mark.slow
async def test_follower_ships_if_only_the_leader_lacks_the_bucket(
    members: Members, remote: Remote
) -> None:
    leader, follower, _ = await ship_first_base(members, remote, 3)
    link_of(leader).is_down = True
    await remote.shipped(await add(leader))
    assert leader.is_leader
    await until(lambda: problems(leader) == {"backup_failing"})
    assert [each.code for each in (await follower.inspect()).problems] == ["member_backup_problem"]


@pytest.mark.slow
async def test_clean_stop_ships_the_rest(members: Members, remote: Remote) -> None:
    group = (await members.start(steps=shipping(interval=60))).group
    await remote.shipped(await add(group))
    last = await add(group)
    await group.close()
    assert await remote.read() == [*range(1, last + 1)]


@pytest.mark.slow
async def test_hanging_bucket_delays_no_command_and_shows_as_lag(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(status, "MAX_LAG", 1.0)
    (group,) = await ship_first_base(members, remote)
    link_of(group).may_put.clear()
    await snapshot_all([group], await add(group))
    await until(lambda: problems(group) == {"backup_lagging"})
    link_of(group).may_put.set()
    await until(lambda: not problems(group))


@pytest.mark.slow
async def test_time_before_the_first_command_is_no_lag(members: Members, remote: Remote) -> None:
    group = (await members.start(steps=shipping())).group
    await leave_time(40 * INTERVAL)
    link_of(group).may_put.clear()
    written_at = replica_of(group).log_time()
    await add(group)
    await leave_time(4 * INTERVAL)
    backup = (await group.inspect()).backup
    assert 0 < backup.lag <= (replica_of(group).log_time() - written_at) / 1000 + 10 * INTERVAL


@pytest.mark.slow
async def test_failover_during_an_outage_leaves_no_gap(members: Members, remote: Remote) -> None:
    leader, *followers = groups = await ship_first_base(members, remote, 3)
    await leave_time(15 * INTERVAL)  # Each follower lists the bucket.
    remote.set_down(is_down=True)
    await snapshot_all(groups, await add(leader))
    await leader.close()
    await until(lambda: any(each.is_leader for each in followers))
    last = await add(followers[0])
    remote.set_down(is_down=False)
    await remote.shipped(last)
    assert not remote.coverage().gaps, "the backup has a gap"
    await until(lambda: all(map(pruned, followers)))  # The hold has ended.


@pytest.mark.slow
async def test_outage_beyond_the_hold_prunes_and_a_new_base_follows_the_gap(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(members, remote, steps=shipping(hold=2000))
    before = group.applied
    remote.set_down(is_down=True)
    for _ in range(4):
        await snapshot_all([group], await add(group, 20))
    assert pruned(group) > before
    remote.set_down(is_down=False)
    await remote.shipped(await add(group))
    await until(lambda: problems(group) == {"backup_gap"})
    report = await group.inspect()
    assert report.backup is not None
    assert [each.last_index for each in report.backup.ranges] == [before, group.applied]
    assert f"indices {before + 1} to" in report.problems[0].message


@pytest.mark.parametrize("is_measured", [True, False])
@pytest.mark.slow
async def test_hold_counts_the_entries_from_before_a_restart(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch, is_measured: bool
) -> None:
    async def skip(*_: object) -> None: ...

    if not is_measured:
        monkeypatch.setattr(LogSource, "measure_held", skip)
    (group,) = await ship_first_base(members, remote, steps=shipping(DurableMemory(), hold=2000))
    before = group.applied
    remote.set_down(is_down=True)
    await snapshot_all([group], await add(group, 100))
    group = await members[0].restart()
    await until(lambda: problems(group))
    await leave_time(4 * INTERVAL)
    await snapshot_all([group], await add(group))
    assert (pruned(group) > before) == is_measured


async def test_full_disk_prunes_what_the_backup_lacks(members: Members, remote: Remote) -> None:
    (group,) = await ship_first_base(members, remote)
    remote.set_down(is_down=True)
    await snapshot_all([group], last := await add(group))
    assert pruned(group) < last
    assert snapshots_of(group).free_space()
    await until(lambda: pruned(group) == last)


@pytest.mark.slow
async def test_deleted_run_is_shipped_again_while_the_log_has_it(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(members, remote)
    await remote.shipped(await add(group))
    await remote.shipped(last := await add(group))
    del remote.objects[remote.coverage().runs[-2].name]
    await remote.shipped(last)
    assert await remote.read() == [*range(1, last + 1)]


@pytest.mark.slow
async def test_emptied_bucket_gets_a_new_base_and_is_reported_as_a_gap(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(members, remote)
    await remote.shipped(last := await add(group))
    await snapshot_all([group], last)
    await until(lambda: pruned(group))
    remote.objects.clear()
    await until(lambda: problems(group) == {"backup_gap"})
    await remote.shipped(last)


async def run_rolled_back_disk(members: Members, remote: Remote, count: int) -> AnyGroup:
    """Restart a node on an earlier copy of its disk, and commit ``count`` other commands."""
    await ship_first_base(members, remote)
    (member,) = members
    roll_back = member.storage.back_up()
    await add(member.group, 20)
    await member.stop()
    roll_back()
    remote.set_down(is_down=True)
    group = await member.start()
    await add(group, count)
    return group


@pytest.mark.parametrize("count", [1, 50], ids=["behind the bucket", "beyond the bucket"])
async def test_rolled_back_disk_stops_its_backup(
    members: Members, remote: Remote, count: int
) -> None:
    group = await run_rolled_back_disk(members, remote, count)
    before = dict(remote.objects)
    remote.set_down(is_down=False)
    await until(lambda: problems(group) == {"backup_forked"})
    await snapshot_all([group], await add(group, 50))
    await group.close()
    assert remote.objects == before


@pytest.mark.slow
async def test_empty_durable_node_does_not_bootstrap_beside_a_backup(
    members: Members, remote: Remote
) -> None:
    (group,) = await ship_first_base(members, remote)
    await group.close()
    group = (await members.join()).group
    with pytest.raises(GroupTerminated, match=f"`mosaik log restore {URL} --new-cluster`"):
        await group.when().online()


async def test_empty_durable_node_waits_for_the_bucket_before_it_bootstraps(
    members: Members, remote: Remote
) -> None:
    remote.set_down(is_down=True)
    group = (await members.join()).group
    await leave_time(1)
    assert not (await group.inspect()).bootstrapped
    remote.set_down(is_down=False)
    await group.when().online()


async def test_cluster_without_a_command_ships_nothing(members: Members, remote: Remote) -> None:
    group = (await members.start()).group
    await leave_time(4 * INTERVAL)
    await group.close()
    assert not remote.objects


async def test_group_in_memory_begins_a_new_chain_and_names_the_old(
    members: Members, remote: Remote
) -> None:
    (old,) = await ship_first_base(
        members, remote, storage=lambda: FakeStore(durable=False), steps=shipping(retention=1)
    )
    cluster = (await old.inspect()).cluster_id
    await old.close()
    names = {*remote.objects}
    group = (await members.start()).group
    await add(group)
    report = await group.purge(backups=True)
    assert names < {*remote.objects}
    assert any(cluster[:10] in each for each in report.obstacles)
    assert report.backup is not None
    assert not report.is_complete
    assert report.backup.other_chains
    assert (backup := (await group.inspect()).backup) is not None
    assert backup.other_clusters == (cluster[:16],)


async def test_groups_share_a_url(members: Members, remote: Remote) -> None:
    first = await members.join()
    await members.join(host=first.host, key=GroupKey.generate())
    for count, group in enumerate(members.groups, 1):
        await group.when().online()
        await add(group, count)
        await group.close()
    assert len({each.chain.group for each in remote.stored()}) == 2


async def visit(member: Member) -> set[str]:
    """Run a member for some commands, and return the problems of its backup."""
    group = await member.start()
    await snapshot_all([group], await add(group))
    await leave_time(4 * INTERVAL)
    found = problems(group)
    await member.stop()
    return found


@pytest.mark.slow
async def test_each_key_has_its_chain_and_a_node_without_one_ships_nothing(
    members: Members, tmp_path: Path
) -> None:
    bucket, old, new = tmp_path / "bucket", EncryptionKey.generate(), EncryptionKey.generate()
    bucket.mkdir()
    members.defaults.update(Settings(backup=bucket.as_uri(), consensus=fast(bootstrap_expect=1)))
    encrypted = await members.add(network={"encryption_key": old})
    assert await visit(encrypted) == set()
    await encrypted.open(network={"encryption_key": new, "previous_encryption_keys": [old]})
    assert await visit(encrypted) == set()
    plain = await members.add(network={}, storage="memory")
    assert await visit(plain) == {"backup_unencrypted"}
    files = [each for each in bucket.rglob("*") if each.is_file() and each.name != END_MARKER]
    assert {each.name.split("-")[4] for each in files} == {old.id, new.id}
    assert {each.read_bytes()[:4] for each in files} == {b"MSKE"}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"url": "/backups"}, "file:///absolute/path"),
        ({"url": Path("/backups")}, r"Expected `str \| null`"),
        ({"url": URL, "retention": "1w"}, "number of seconds or a timedelta"),
        ({"url": URL, "interval": 0}, "interval"),
        ({"url": URL, "hold": 0}, "hold"),
    ],
)
async def test_with_backup_refuses_a_wrong_argument(arguments: Any, message: str) -> None:
    """The builder is the subject, so this test calls it directly."""
    async with Network("test") as network:
        with pytest.raises(ConfigError, match=message):
            network.groups().with_key(KEY).with_backup(**arguments).join()


@pytest.mark.slow
def test_node_without_a_backup_imports_none_of_its_code() -> None:
    program = """
import sys
from mosaik import GroupKey, blocking
with blocking.Network("test") as network:
    with network.groups().with_key(GroupKey.generate()).with_backup(None).join() as group:
        assert group.inspect().backup is None
assert not [name for name in sys.modules if ".shipping" in name or ".continuous" in name]
"""
    subprocess.run([sys.executable, "-c", program], check=True)
