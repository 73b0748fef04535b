"""A purge never succeeds while a file has the mark, and succeeds once its remedies are followed."""

import asyncio
import json
import re
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from mosaik.services.operations.timers import list_sweeps
from tests.services.purge.accounts import Accounts, stop_index_build_at_mark
from tests.services.purge.backends import backed_up_to, on, start_with_learner, store_and_delete
from tests.services.purge.people import People, holders
from tests.support.fakes import KEY
from tests.support.members import Members
from tests.support.probes import replica_of, view_of
from tests.waiting import until


class Verdict(NamedTuple):
    is_complete: bool
    obstacles: Sequence[str]


class InPython:
    """An operator who uses `Operator`."""

    def __init__(self, members: Members, directory: Path) -> None:
        self.members = members
        self.directory = directory
        self.purges_backups = False

    async def purge(self) -> Verdict:
        async with self.members[0].operator(timeout=60) as operator:
            report = await operator.purge(backups=self.purges_backups)
        return Verdict(report.is_complete, report.obstacles)

    async def forget(self, peer: str) -> None:
        async with self.members[0].operator(timeout=60) as operator:
            await operator.forget(peer)


class InShell(InPython):
    """An operator who uses the command line."""

    async def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        addresses = [*self.members[0].addresses]
        config, key = self.directory / "mosaik.toml", self.directory / "group.key"
        if not key.exists():
            KEY.write_file(key)
        config.write_text(
            f'[network]\nname = "test"\nbootstrap = {addresses}\n[group]\nkey_file = "group.key"\n'
        )
        command = [sys.executable, "-m", "mosaik", *words, f"--config={config}", "--timeout=60"]
        return await asyncio.to_thread(
            lambda: subprocess.run(command, text=True, capture_output=True, check=False)
        )

    async def purge(self) -> Verdict:
        backups = ["--backups"] if self.purges_backups else []
        purged = await self.run("purge", "--yes", "--json", *backups)
        report = json.loads(purged.stdout)
        assert purged.returncode == (0 if report["is_complete"] else 1)
        shown = await self.run("purge", "--status")
        assert shown.returncode == purged.returncode
        assert all(each in shown.stdout for each in report["obstacles"])
        assert ("every member has erased" in shown.stdout) == report["is_complete"]
        return Verdict(not purged.returncode, report["obstacles"])

    async def forget(self, peer: str) -> None:
        assert not (await self.run("member", "forget", peer)).returncode


class Scene:
    """Members that have stored and deleted the mark, and the means to follow each kind of remedy."""

    def __init__(self, members: Members, directory: Path, operator: type[InPython]) -> None:
        self.members = members
        self.directory = directory
        self.operator = operator(members, directory)
        #: False if even the incomplete purge must erase the mark.
        self.keeps_mark = True

    async def follow(self, obstacle: str) -> None:
        by_id = {each.peer.short: each for each in self.members}
        if found := re.search(
            r"delete them and run `mosaik member forget (\w+) --group \w+`", obstacle
        ):
            shutil.rmtree(by_id[found[1]].directory)
            await self.operator.forget(found[1])
        elif found := re.match(r"(\w+) is unavailable; start it", obstacle):
            await by_id[found[1]].start()
        elif found := re.search(r": (.+) was not rewritten; delete it", obstacle):
            Path(found[1]).unlink()
        elif found := re.search(r"delete those whose names begin with ([\w-]+)", obstacle):
            for path in (self.directory / "bucket").glob(f"{found[1]}*"):
                path.unlink()
        elif "correct the rows that `mosaik status --group " in obstacle:
            group = self.members[0].group
            await group.execute(Accounts.put(["twin"]))
            await until(lambda: not list_sweeps(replica_of(group)), 60)
        else:
            pytest.fail(f"no remedy in: {obstacle}")

    async def check(self) -> None:
        first = await self.operator.purge()
        assert bool(holders(self.directory)) == self.keeps_mark
        assert not first.is_complete, "the purge claims success"
        for obstacle in first.obstacles:
            await self.follow(obstacle)
        second = await self.operator.purge()
        assert second.is_complete, second.obstacles
        assert not holders(self.directory)


async def member_is_down(scene: Scene) -> None:
    _, learner = await start_with_learner(scene.members)
    await learner.stop()


async def member_was_removed_automatically(scene: Scene) -> None:
    voter, learner = await start_with_learner(scene.members, dead_voter_timeout=1.5)
    await learner.stop()
    await until(lambda: (view := view_of(voter.group)) and not view.configuration.learners, 60)
    for _ in range(2):  # Only the snapshots then know of the member.
        await voter.group.execute(People.add())
        await voter.group.snapshot()
    await voter.restart()


async def snapshot_store_was_moved(scene: Scene) -> None:
    member = await scene.members.start(on("sqlite"))
    await store_and_delete(scene.members)
    await member.stop()
    moved = shutil.copytree(member.directory / "snapshots", scene.directory / "moved")
    await member.start(snapshots={"keep": 2, "url": moved.as_uri()})


async def index_build_is_stopped(scene: Scene) -> None:
    await stop_index_build_at_mark(scene.members)
    scene.keeps_mark = False


async def backup_has_an_earlier_cluster(scene: Scene) -> None:
    bucket = scene.directory / "bucket"
    scene.operator.purges_backups = True
    member = await scene.members.start(on("sqlite", network=backed_up_to(bucket)))
    await store_and_delete(scene.members)
    await member.stop()
    data_dir = member.directory
    (data_dir / "key").rename(scene.directory / "key")
    shutil.rmtree(data_dir)
    data_dir.mkdir(0o700)
    (scene.directory / "key").rename(data_dir / "key")
    command = [
        "log",
        "restore",
        bucket.as_uri(),
        "sqlite",
        "--new-cluster",
        "--yes",
        f"--data-dir={data_dir}",
    ]
    await asyncio.to_thread(subprocess.run, [sys.executable, "-m", "mosaik", *command], check=True)
    await member.start()


Arrange = Callable[[Scene], Awaitable[None]]


@pytest.mark.slow
@pytest.mark.parametrize(
    "arrange",
    [
        member_was_removed_automatically,
        member_is_down,
        snapshot_store_was_moved,
        index_build_is_stopped,
    ],
)
async def test_report_is_complete_only_after_the_remedies(
    members: Members, tmp_path: Path, arrange: Arrange
) -> None:
    await arrange(scene := Scene(members, tmp_path, InPython))
    await scene.check()


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "arrange", [member_was_removed_automatically, member_is_down, backup_has_an_earlier_cluster]
)
async def test_exit_status_is_0_only_after_the_remedies(
    members: Members, tmp_path: Path, arrange: Arrange
) -> None:
    await arrange(scene := Scene(members, tmp_path, InShell))
    await scene.check()


async def test_purge_with_a_continuous_backup_erases_the_mark_there_too(
    members: Members, tmp_path: Path
) -> None:
    group = (await members.start(on("lmdb", network=backed_up_to(tmp_path / "bucket")))).group
    await store_and_delete(members)
    retained = await group.purge()
    assert retained.backup is not None
    assert (retained.is_complete, retained.backup.state) == (True, "retained")
    assert {each.split("/")[0] for each in holders(tmp_path)} == {"bucket"}
    assert (await group.purge(backups=True)).is_complete
    assert not holders(tmp_path)
