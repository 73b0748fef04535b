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

from mosaik.replica.sessions.session_table import SessionTable
from mosaik.services.backup.shipping import status
from mosaik.services.operations.timers import list_sweeps
from mosaik.services.purge import leftovers, progress
from mosaik.services.purge.unfinished import prepare_unfinished_work
from tests.planting import Change, edits, returns, skips
from tests.services.purge.accounts import Accounts, stop_index_build_at_mark
from tests.services.purge.nodes import Nodes
from tests.services.purge.people import People, holders
from tests.support.fakes import KEY
from tests.support.probes import replica_of, view_of
from tests.waiting import until


class Verdict(NamedTuple):
    is_complete: bool
    obstacles: Sequence[str]


class InPython:
    """An operator who uses `Operator`."""

    def __init__(self, nodes: Nodes) -> None:
        self.nodes = nodes

    async def purge(self) -> Verdict:
        async with self.nodes.operator() as operator:
            report = await operator.purge(backups=self.nodes.backup_url is not None)
        return Verdict(report.is_complete, report.obstacles)

    async def forget(self, peer: str) -> None:
        async with self.nodes.operator() as operator:
            await operator.forget(peer)


class InShell(InPython):
    """An operator who uses the command line."""

    async def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        addresses = [each.addresses[0] for each in self.nodes.networks.values()]
        config, key = self.nodes.directory / "mosaik.toml", self.nodes.directory / "group.key"
        if not key.exists():
            KEY.write_file(key)
        config.write_text(
            f'[network]\nname = "purge"\nbootstrap = {addresses}\n[group]\nkey_file = "group.key"\n'
        )
        command = [sys.executable, "-m", "mosaik", *words, f"--config={config}", "--timeout=60"]
        return await asyncio.to_thread(
            lambda: subprocess.run(command, text=True, capture_output=True, check=False)
        )

    async def purge(self) -> Verdict:
        backups = ["--backups"] if self.nodes.backup_url else []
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
    """Nodes that have stored and deleted the mark, and the means to follow each kind of remedy."""

    def __init__(self, nodes: Nodes, operator: InPython) -> None:
        self.nodes = nodes
        self.operator = operator
        #: The names of the stopped nodes, by the start of their peer ids.
        self.stopped: dict[str, str] = {}
        #: False if even the incomplete purge must erase the mark.
        self.keeps_mark = True

    async def stop(self, name: str) -> None:
        self.stopped[self.nodes.networks[name].peer.short] = name
        await self.nodes.stop(name)

    async def follow(self, obstacle: str) -> None:
        directory = self.nodes.directory
        if found := re.search(r"delete them and run `mosaik member forget (\w+)`", obstacle):
            shutil.rmtree(directory / self.stopped[found[1]])
            await self.operator.forget(found[1])
        elif found := re.match(r"(\w+) is unavailable; start it", obstacle):
            await self.nodes.start(self.stopped[found[1]])
        elif found := re.search(r": (.+) was not rewritten; delete it", obstacle):
            Path(found[1]).unlink()
        elif found := re.search(r"delete those whose names begin with ([\w-]+)", obstacle):
            for path in (directory / "bucket").glob(f"{found[1]}*"):
                path.unlink()
        elif "correct the rows that `mosaik status` names" in obstacle:
            group = self.nodes.groups["sqlite"]
            await group.execute(Accounts.put(["twin"]))
            await until(lambda: not list_sweeps(replica_of(group)), 60)
        else:
            pytest.fail(f"no remedy in: {obstacle}")

    async def check(self) -> None:
        first = await self.operator.purge()
        assert bool(holders(self.nodes.directory)) == self.keeps_mark
        assert not first.is_complete, "the purge claims success"
        for obstacle in first.obstacles:
            await self.follow(obstacle)
        second = await self.operator.purge()
        assert second.is_complete, second.obstacles
        assert not holders(self.nodes.directory)


async def member_is_down(scene: Scene) -> None:
    scene.nodes.settings = {"max_voters": 1}
    await scene.nodes.start("lmdb")
    await scene.nodes.start("sqlite")
    await scene.nodes.store_and_delete()
    await scene.stop("sqlite")


async def member_was_removed_automatically(scene: Scene) -> None:
    nodes = scene.nodes
    nodes.settings = {"max_voters": 1, "dead_voter_timeout": 1.5}
    group = await nodes.start("lmdb")
    await nodes.start("sqlite")
    await nodes.store_and_delete()
    await scene.stop("sqlite")
    await until(lambda: not view_of(group).configuration.learners, 60)
    for _ in range(2):  # Only the snapshots then know of the member.
        await group.execute(People.add())
        await group.snapshot()
    await nodes.stop("lmdb")
    await nodes.start("lmdb")


async def snapshot_store_was_moved(scene: Scene) -> None:
    nodes = scene.nodes
    await nodes.start("sqlite")
    await nodes.store_and_delete()
    await nodes.stop("sqlite")
    moved = shutil.copytree(nodes.directory / "sqlite" / "snapshots", nodes.directory / "moved")
    nodes.snapshots_url = moved.as_uri()
    await nodes.start("sqlite")


async def index_build_is_stopped(scene: Scene) -> None:
    await stop_index_build_at_mark(scene.nodes)
    scene.keeps_mark = False


async def backup_has_an_earlier_cluster(scene: Scene) -> None:
    nodes = scene.nodes
    (nodes.directory / "bucket").mkdir()
    nodes.backup_url = (nodes.directory / "bucket").as_uri()
    await nodes.start("sqlite")
    await nodes.store_and_delete()
    await nodes.stop("sqlite")
    data_dir = nodes.directory / "sqlite"
    (data_dir / "key").rename(nodes.directory / "key")
    shutil.rmtree(data_dir)
    data_dir.mkdir(0o700)
    (nodes.directory / "key").rename(data_dir / "key")
    command = [
        "log",
        "restore",
        nodes.backup_url,
        "sqlite",
        "--new-cluster",
        "--yes",
        f"--data-dir={data_dir}",
    ]
    await asyncio.to_thread(subprocess.run, [sys.executable, "-m", "mosaik", *command], check=True)
    await nodes.start("sqlite")


Arrange = Callable[[Scene], Awaitable[None]]
SCENES: list[Arrange] = [
    member_was_removed_automatically,
    member_is_down,
    snapshot_store_was_moved,
    index_build_is_stopped,
    backup_has_an_earlier_cluster,
]


@pytest.mark.slow
@pytest.mark.parametrize("arrange", SCENES[:4])
async def test_report_is_complete_only_after_the_remedies(nodes: Nodes, arrange: Arrange) -> None:
    await arrange(scene := Scene(nodes, InPython(nodes)))
    await scene.check()


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("arrange", SCENES)
async def test_exit_status_is_0_only_after_the_remedies(nodes: Nodes, arrange: Arrange) -> None:
    await arrange(scene := Scene(nodes, InShell(nodes)))
    await scene.check()


async def test_purge_with_a_continuous_backup_erases_the_mark_there_too(nodes: Nodes) -> None:
    (nodes.directory / "bucket").mkdir()
    nodes.backup_url = (nodes.directory / "bucket").as_uri()
    group = await nodes.start("lmdb")
    await nodes.store_and_delete()
    retained = await group.purge()
    assert (retained.is_complete, retained.backup.state) == (True, "retained")
    assert {each.split("/")[0] for each in holders(nodes.directory)} == {"bucket"}
    assert (await group.purge(backups=True)).is_complete
    assert not holders(nodes.directory)


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.parametrize(
    ("arrange", "bug"),
    [
        (member_is_down, returns(progress._obstacles_of_member, ())),
        (member_was_removed_automatically, skips(SessionTable.change_configuration)),
        (snapshot_store_was_moved, returns(leftovers._Search._is_accounted, True)),
        (index_build_is_stopped, edits(prepare_unfinished_work, '!= "check"', '== "check"')),
        (backup_has_an_earlier_cluster, returns(status.other_chains, ())),
    ],
    ids=[
        "absence is no obstacle",
        "removal is forgotten",
        "any file passes",
        "sweeps pass",
        "old chains pass",
    ],
)
async def test_check_finds_false_success_with_planted_bug(
    nodes: Nodes, arrange: Arrange, bug: Change, monkeypatch: pytest.MonkeyPatch
) -> None:
    bug.plant(monkeypatch)
    await arrange(scene := Scene(nodes, InPython(nodes)))
    with pytest.raises(AssertionError, match="the purge claims success"):
        await scene.check()
