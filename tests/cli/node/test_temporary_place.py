"""A deployed node creates no durable log on a temporary file system, or inside a release directory.

The tests start their own node, because the refusal depends on how the node is created.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from mosaik import GroupKey, Network, blocking
from mosaik._system.mounts import ASSUME_DISK_VARIABLE, ephemeral_file_system
from mosaik._util.releases import release_link
from mosaik.config import Config
from mosaik.errors import ConfigError, GroupTerminated
from mosaik.machines import Counter
from mosaik.testing.processes.process import Process
from mosaik.web import Member
from tests.platforms import needs_linux, needs_posix
from tests.storage.stores import url_of
from tests.support.fakes import KEY

SETTINGS = {"network.name": "app", "consensus.bootstrap_expect": 1, "consensus.bootstrap_delay": 0}


@pytest.fixture
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory that counts as tmpfs, while all others count as disks."""
    place = (tmp_path / "temporary").resolve()

    def judge(directory: Path) -> str:
        return "tmpfs" if directory.resolve().is_relative_to(place) else ""

    monkeypatch.setattr("mosaik.storage.lasting.ephemeral_file_system", judge)
    return place


async def count(
    data_dir: Path, url: str, *, is_embedded: bool = False, key: GroupKey = KEY, **more: float
) -> int:
    consensus = {f"consensus.{name}": value for name, value in more.items()}
    config = Config.load(arguments={**SETTINGS, **consensus, "storage.url": url})
    network = Network(config=config, data_dir=data_dir)
    network._needs_lasting_log = not is_embedded
    async with (
        network,
        network.groups().with_key(key).with_state_machine(Counter()).join() as group,
    ):
        await group.when().online()
        return (await group.execute(Counter.Increment(1))).result


@pytest.mark.slow
@pytest.mark.parametrize("what", ["the store", "the data directory"])
async def test_new_log_is_refused_at_every_start(
    temporary: Path, tmp_path: Path, what: str
) -> None:
    disk = tmp_path / "disk"
    data_dir, store = (disk, temporary) if what == "the store" else (temporary, disk)
    for _ in range(2):
        with pytest.raises(
            GroupTerminated, match=rf"{what} .* on tmpfs.*{ASSUME_DISK_VARIABLE}=1"
        ) as ended:
            await count(data_dir, url_of("sqlite", store))
        assert isinstance(ended.value.__cause__, ConfigError)
    # With its volume, the node starts, although it may have another key by then.
    assert await count(disk, url_of("sqlite", disk)) == 1


@pytest.mark.slow
async def test_existing_log_is_opened_but_gets_no_new_neighbour(temporary: Path) -> None:
    assert await count(temporary, "sqlite", is_embedded=True) == 1
    assert await count(temporary, "sqlite") == 2
    with pytest.raises(GroupTerminated, match="on tmpfs"):
        await count(temporary, "sqlite", key=GroupKey.generate())
    with pytest.raises(GroupTerminated, match="election_timeout"):
        await count(temporary, "sqlite", election_timeout=7)


async def test_log_in_memory_is_not_refused(temporary: Path) -> None:
    assert await count(temporary, "memory") == 1


def write_config(directory: Path) -> Path:
    directory.mkdir(exist_ok=True)
    KEY.write_file(directory / "group.key")
    (directory / "mosaik.toml").write_text(
        'network = { name = "app", data_dir = "data" }\ngroup.key_file = "group.key"\n'
        "consensus.bootstrap_delay = 0"
    )
    return directory / "mosaik.toml"


@pytest.mark.slow
async def test_member_is_refused_unless_a_test_has_chosen_its_file(temporary, monkeypatch):
    monkeypatch.setattr("mosaik.web.member._is_under_pytest", lambda: False)  # as in a server
    member = Member(Counter, write_config(temporary))

    async def serve():
        async with member.lifespan():
            await member.group.when().online()
            return (await member.group.execute(Counter.Increment(1))).result

    with pytest.raises(GroupTerminated, match="on tmpfs"):
        await serve()
    with member.override(temporary / "mosaik.toml"):
        assert await serve() == 1
    assert await serve() == 2


def test_blocking_node_from_a_file_is_refused(temporary):
    network = blocking.Network.from_config(write_config(temporary))
    with network, network.join() as group, pytest.raises(GroupTerminated, match="on tmpfs"):
        group.when().online()


@pytest.mark.slow
@needs_posix("symbolic links")
async def test_only_a_deployed_node_refuses_a_new_log_inside_a_release(tmp_path):
    write_config(tmp_path / "1")
    (tmp_path / "current").symlink_to("1")
    data_dir = tmp_path / "current/data"
    async with (
        Network.from_config(tmp_path / "current/mosaik.toml") as network,
        network.join() as group,
    ):
        with pytest.raises(GroupTerminated, match="inside the release"):
            await group.when().online()
    with pytest.raises(GroupTerminated, match=r"the store .* inside the release"):
        await count(tmp_path / "outside", url_of("sqlite", tmp_path / "1"))
    assert await count(data_dir, "sqlite", is_embedded=True) == 1
    assert await count(data_dir, "sqlite") == 2


@needs_posix("symbolic links")
@pytest.mark.parametrize(
    ("directory", "path", "link"),
    [
        ("app/current", "app/current/data", "app/current"),
        ("app/releases/1", "app/releases/1/var/data", "app/current"),
        ("live", "disk/2/data", "live"),
        ("app/current", "app/current/shared/data", None),
        ("app/current", "app/data", None),
        ("app", "live/data", None),
        ("project", "project/data", None),
    ],
)
def test_release_is_recognized_by_its_link(tmp_path, monkeypatch, directory, path, link):
    root = tmp_path.resolve()
    for name, target in {
        "app/current": "app/releases/1",
        "app/current/shared": "app/shared",
        "live": "disk/2",
        "project": "disk/project",
    }.items():
        (root / target).mkdir(parents=True)
        (root / name).symlink_to(root / target)
    monkeypatch.chdir(root / directory)
    monkeypatch.setenv("PWD", str(root / directory))
    assert release_link(root / path) == (link and root / link)
    monkeypatch.setattr("os.path.ismount", lambda each: each.name == "data")
    assert release_link(root / path) is None


@needs_linux("tmpfs is recognized only there")
@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("command", [[], ["--", "sleep", "100"]], ids=["alone", "with a command"])
async def test_command_refuses_real_tmpfs_until_it_is_allowed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: list[str]
) -> None:
    monkeypatch.delenv(ASSUME_DISK_VARIABLE)
    if not (os.access("/dev/shm", os.W_OK) and ephemeral_file_system(Path("/dev/shm"))):
        pytest.skip("/dev/shm is no writable tmpfs")
    KEY.write_file(tmp_path / "group.key")
    monkeypatch.setenv("MOSAIK_NETWORK__NAME", "app")
    monkeypatch.setenv("MOSAIK_CONSENSUS__BOOTSTRAP_EXPECT", "1")
    monkeypatch.setenv("MOSAIK_CONSENSUS__BOOTSTRAP_DELAY", "0")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        node = [sys.executable, "-m", "mosaik", "node", "--storage=sqlite"]
        node += [f"--data-dir={directory}", f"--key-file={tmp_path / 'group.key'}"]
        done = subprocess.run([*node, *command], capture_output=True, text=True, timeout=100)
        assert done.returncode == 1
        assert f"set {ASSUME_DISK_VARIABLE}=1" in done.stderr
        for environ in ({ASSUME_DISK_VARIABLE: "1"}, {}):
            process = Process([*node, "--events"], log=tmp_path / "log", environ=environ)
            await process.start()
            try:
                await process.wait_for_event("online")
            finally:
                await process.stop()
