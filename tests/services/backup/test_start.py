"""When a backup in a directory keeps a member from starting, and when it must not."""

import asyncio
import re
import shlex
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from mosaik.cli import main
from mosaik.cli.cluster.status import _find_obstacle
from mosaik.errors import GroupTerminated, SnapshotUnavailable
from mosaik.machines import Counter
from mosaik.services.backup.problems import BACKUP_PROBLEMS
from mosaik.services.backup.shipping.refusals import refuse_shorter_log
from mosaik.services.backup.shipping.shipper import Shipper
from mosaik.services.leadership import _is_ready
from mosaik.services.status.build import describe_to_peer
from mosaik.storage.backup.bucket.bucket import open_bucket
from mosaik.storage.backup.bucket.names import BackupObject, Chain
from mosaik.storage.snapshots.file import FileSnapshotStore
from tests.storage.backup.bucket.logs import Log
from tests.support.members import Member, Members
from tests.support.probes import replica_of
from tests.waiting import leave_time, until

ONE = Counter.Increment(1)


@pytest.fixture
def bucket(tmp_path: Path) -> Path:
    directory = tmp_path / "bucket"
    directory.mkdir()
    return directory


def unmount(bucket: Path) -> Callable[[], object]:
    """Hide the directory, and return a function that brings it back."""
    away = bucket.rename(bucket.with_name("away"))
    return lambda: away.rename(bucket)


def codes(member: Member) -> tuple[str, ...]:
    return describe_to_peer(replica_of(member.group)).all_problems


async def refusal_of(member: Member) -> str:
    """Start a member, and return why it has ended, or "" once it is online."""
    try:
        await member.start()
    except GroupTerminated as error:
        return str(error)
    return ""


async def roll_back(members: Members, bucket: Path, voters: int = 1) -> Member:
    """Return the stopped members to disk images with the value 1, beside a backup with 21."""
    await members.form(voters, backup=bucket.as_uri())
    await members[0].group.execute(ONE)
    await members.stop()
    images = [shutil.copytree(each.directory, f"{each.directory}.image") for each in members]
    await asyncio.gather(*(each.start() for each in members))
    await members[0].group.execute_many([ONE] * 20)
    await members.stop()
    for member, image in zip(members, images, strict=True):
        shutil.rmtree(member.directory)
        shutil.move(image, member.directory)
    return members[0]


# -- the rules -------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_empty_member_waits_for_the_directory(members: Members, bucket: Path) -> None:
    mount = unmount(bucket)
    member = await members.add(backup=bucket.as_uri())
    group = member.join()
    await leave_time(3)
    assert not (await group.inspect()).bootstrapped
    await until(lambda: "backup_failing" in codes(member))
    mount()
    await group.when().online()
    assert "backup_failing" not in codes(member)


async def test_sole_voter_behind_its_backup_is_refused_until_the_named_restore(
    members: Members, bucket: Path
) -> None:
    member = await roll_back(members, bucket)
    command = re.search("`mosaik (log restore .*?)`", await refusal_of(member))
    assert command is not None
    await member.stop()
    options = ["sqlite", "--data-dir", str(bucket.with_name("restored")), "--yes"]
    assert await asyncio.to_thread(main, [*shlex.split(command[1]), *options]) == 0


@pytest.mark.slow
async def test_several_voters_behind_their_backup_serve_and_report_a_fork(
    members: Members, bucket: Path
) -> None:
    await roll_back(members, bucket, voters=2)
    assert await asyncio.gather(*map(refusal_of, members)) == ["", ""]
    await until(lambda: any("backup_forked" in codes(each) for each in members))
    assert (await members[0].group.execute(ONE)).result == 2


# -- their limits and overrides ----------------------------------------------------------------------


async def test_upload_does_not_create_a_missing_directory(tmp_path: Path) -> None:
    with pytest.raises(SnapshotUnavailable, match="Mount its share, or create"):
        await Log().put_run(open_bucket((tmp_path / "missing").as_uri()), 0, 5)


@pytest.mark.slow
async def test_members_restart_and_join_without_the_directory_and_report_it(
    members: Members, bucket: Path
) -> None:
    (first,) = await members.form(1, backup=bucket.as_uri())
    await first.group.execute(ONE)
    await first.stop()
    mount = unmount(bucket)
    await first.start()
    joined = await members.start()
    assert (await joined.group.execute(ONE)).result == 2
    await until(lambda: all("backup_failing" in codes(each) for each in members))
    mount()
    await until(lambda: not any("backup_failing" in codes(each) for each in members))


@pytest.mark.slow
async def test_sole_voter_starts_if_the_backup_hangs_and_a_later_fork_does_not_stop_it(
    members: Members, bucket: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await roll_back(members, bucket)
    answers, names = asyncio.Event(), FileSnapshotStore.names

    async def hang(store: FileSnapshotStore, prefix: str) -> list[str]:
        if store.directory == bucket:
            await answers.wait()
        return await names(store, prefix)

    monkeypatch.setattr(FileSnapshotStore, "names", hang)
    group = await member.start()
    answers.set()
    await until(lambda: "backup_forked" in codes(member))
    problem = (await group.inspect()).problems[0]
    assert (problem.code, problem.severity) == ("backup_forked", "critical")
    assert (await group.execute(ONE)).result == 2


@pytest.mark.slow
async def test_sole_voter_behind_its_backup_serves_with_another_url(
    members: Members, bucket: Path, tmp_path: Path
) -> None:
    member = await roll_back(members, bucket)
    assert "set [backup] url to another location" in await refusal_of(member)
    await member.stop()
    (tmp_path / "other").mkdir()
    group = await member.start(backup=(tmp_path / "other").as_uri())
    assert await group.query(Counter.Value()) == 1


@pytest.mark.parametrize(
    ("field", "last", "is_refused"),
    [("key", 11, True), ("key", 10, False), ("cluster", 11, False), ("group", 11, False)],
)
def test_log_is_refused_only_for_later_entries_of_its_cluster_under_any_key(
    field: str, last: int, is_refused: bool
) -> None:
    chain = Chain("group", "family", "cluster", "")
    stored = BackupObject(chain._replace(**{field: "other"}), 0, last, 0, 0, 0, 0, is_base=True)
    assert (refuse_shorter_log("s3://bucket", [stored], chain, 10) is not None) == is_refused


@pytest.mark.parametrize(("end_ms", "is_named"), [(999, False), (1000, False), (1001, True)])
def test_refusal_of_a_log_names_another_cluster_only_if_its_backup_ends_later(
    end_ms: int, is_named: bool
) -> None:
    chain = Chain("group", "family", "own", "")
    own = BackupObject(chain, 0, 11, 0, 0, 0, 1000, is_base=True)
    other = own._replace(chain=chain._replace(cluster="other"), last=5, end_ms=end_ms)
    refusal = str(refuse_shorter_log("s3://bucket", [other, own], chain, 10))
    assert "--cluster own`" in refusal
    assert ("--cluster other`" in refusal) == is_named


@pytest.mark.slow
async def test_ended_group_is_created_again_without_the_objects_that_its_error_names(
    members: Members, bucket: Path
) -> None:
    (member,) = await members.form(1, backup=bucket.as_uri())
    await member.group.execute(ONE)
    await until(lambda: any(bucket.glob("*.base")))
    await member.group.leave(end_cluster=True)
    prefix = re.search(r"names begin with (\w+)", await refusal_of(member))
    assert prefix is not None
    await member.stop()
    stored = open_bucket(bucket.as_uri())
    await stored.delete(await stored.list(prefix[1]))
    assert await (await member.start()).query(Counter.Value()) == 0


@pytest.mark.slow
async def test_problems_of_the_backup_hold_up_neither_a_restart_nor_a_transfer(
    members: Members, bucket: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, follower, _ = await members.form(3, backup=bucket.as_uri())

    def problems(shipper: Shipper) -> dict[str, dict[str, object]]:
        if shipper._group is not replica_of(follower.group):
            return {}
        return {
            code: dict.fromkeys(re.findall(r"{(\w+)", message + remedy), 1)
            for code, (_, message, remedy) in BACKUP_PROBLEMS.items()
        }

    monkeypatch.setattr(Shipper, "problems", problems)
    await leave_time(2)
    for member in (leader, follower):
        report = await member.group.inspect()
        assert report.problems
        assert report.online
        assert _find_obstacle(report, 3, 0) is None
    assert _is_ready(describe_to_peer(replica_of(follower.group)), 0)
    await leader.group.transfer_leadership(follower.peer)
    await until(lambda: follower.group.is_leader)
