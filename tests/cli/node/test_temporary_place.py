"""`mosaik node` creates no durable log on a file system that is known to be temporary.

The tests start their own node, because the refusal belongs to that command.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from mosaik import GroupKey, Network
from mosaik._system.mounts import ASSUME_DISK_VARIABLE, ephemeral_file_system
from mosaik.config import Config
from mosaik.errors import ConfigError, GroupTerminated
from mosaik.machines import Counter
from mosaik.testing.processes.process import Process
from tests.platforms import needs_linux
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


async def test_existing_log_is_opened_but_gets_no_new_neighbour(temporary: Path) -> None:
    assert await count(temporary, "sqlite", is_embedded=True) == 1
    assert await count(temporary, "sqlite") == 2
    with pytest.raises(GroupTerminated, match="on tmpfs"):
        await count(temporary, "sqlite", key=GroupKey.generate())
    with pytest.raises(GroupTerminated, match="election_timeout"):
        await count(temporary, "sqlite", election_timeout=7)


async def test_log_in_memory_is_not_refused(temporary: Path) -> None:
    assert await count(temporary, "memory") == 1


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
