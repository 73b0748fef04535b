"""The data of mosaik 0.12.0 is refused with the steps, and nothing is changed.

The data is what 0.12.0 recorded. `tests.storage.test_golden` has the stores of every backend.
"""

import re
import shlex
import shutil
from pathlib import Path
from typing import Final
from unittest.mock import Mock

import pytest

from mosaik import ConsensusConfig, EncryptionKey, GroupKey, GroupTerminated
from mosaik.cli import main
from mosaik.errors import StorageMismatch
from mosaik.machines import KeyValue
from mosaik.storage import registry
from mosaik.storage.data_dir import store_check
from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.storage.snapshots.file import FileSnapshotStore
from mosaik.transport.identity import KEY_NAME, read_key_file
from tests.golden import unpack
from tests.support.members import Members, Settings

STEPS: Final = (
    r"written by mosaik 0\.12 or earlier.*`mosaik snapshot`.*majority.*0\.13\.0, run `mosaik log convert`"
    r".*with this release.*--new-cluster.*upgrade-from-0\.12\.md.*3ef6f40c"
)
CONFIG: Final = """
[network]
name = "golden"
[group]
key_file = "keys/group.key"
machine = "mosaik.machines:KeyValue"
[storage]
url = "sqlite"
"""


@pytest.fixture(autouse=True)
def recorded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    unpack("release-0.12")
    Path("mosaik.toml").write_text(CONFIG)


def files() -> dict[Path, bytes]:
    """Return the contents of all files but the locks, which name their last holder."""
    paths = [
        each for each in Path().rglob("*") if each.is_file() and not each.name.endswith("lock")
    ]
    return {each: each.read_bytes() for each in paths}


def assert_steps(message: str) -> None:
    assert re.search(STEPS, " ".join(message.split())), message
    assert not re.search(r"reset|corrupt", message), message


def golden_node(directory: str) -> Settings:
    key = EncryptionKey.from_file("keys/encryption.key") if directory == "encrypted" else None
    return Settings(
        network={"name": "golden", "encryption_key": key},
        directory=Path(directory),
        key=GroupKey.from_file("keys/group.key"),
        machine=KeyValue,
        consensus=ConsensusConfig(),
    )


async def refusal_of_node(members: Members, directory: str, storage: str = "sqlite") -> str:
    member = await members.join(golden_node(directory), storage=storage)
    group = member.group
    with pytest.raises(GroupTerminated) as raised:
        await group.when().online()
    await member.stop()
    assert isinstance(raised.value.__cause__, StorageMismatch)
    return str(raised.value.__cause__).replace(str(Path.cwd()), "")


@pytest.mark.slow_variants
@pytest.mark.parametrize("lost", ["", "manifest", "sqlite.db", "sqlite.db.watermark", "snapshots"])
@pytest.mark.parametrize("directory", ["plain", "encrypted"])
async def test_node_refuses_old_directory_unchanged(
    members: Members, directory: str, lost: str
) -> None:
    if lost:
        shutil.move(Path(directory, lost), "lost")
    before = files()
    assert_steps(await refusal_of_node(members, directory))
    assert files() == before


@pytest.mark.slow_variants
@pytest.mark.parametrize("storage", ["lmdb", "memory"])
async def test_node_with_another_store_refuses_old_directory_unchanged(
    members: Members, storage: str
) -> None:
    before = files()
    assert_steps(await refusal_of_node(members, "plain", storage))
    assert files() == before


async def test_node_refuses_old_directory_before_it_opens_the_store(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    open_storage = Mock(wraps=registry.open_storage)
    monkeypatch.setattr(store_check, "open_storage", open_storage)
    await refusal_of_node(members, "plain")
    assert not open_storage.called


@pytest.mark.slow_variants
@pytest.mark.parametrize("directory", ["plain", "encrypted"])
@pytest.mark.parametrize(
    "command",
    [
        "log inspect {url}",
        "log dump {url}",
        "log verify {url}",
        "log backup {url} new.backup",
        "log copy {url} lmdb://{new}",
        "log reset {url} --yes",
        "log reset --data-dir {directory} --yes",
        "log rebind --config mosaik.toml --data-dir {directory}",
        "log restore {directory}.backup sqlite --data-dir new",
        "log restore {directory}.backup sqlite --data-dir new --new-cluster --all-groups --yes",
        "recover plan {url}",
        "recover repair {url}",
        "state show --from {directory}.backup",
        "state history orders --from {directory}.backup",
        "state export new --from {directory}.backup",
    ],
)
def test_command_refuses_old_data_unchanged(
    command: str, directory: str, capsys: pytest.CaptureFixture[str]
) -> None:
    url, new = f"sqlite://{Path(directory, 'sqlite.db').absolute()}", Path("new").absolute()
    words = [each.format(url=url, new=new, directory=directory) for each in shlex.split(command)]
    key = ["--encryption-key-file", "keys/encryption.key"] if directory == "encrypted" else []
    before = files()
    assert main([*words, *key]) == 1
    assert_steps("".join(capsys.readouterr()).replace(str(Path.cwd()), ""))
    assert files() == before


@pytest.mark.slow
@pytest.mark.real_time
async def test_new_backup_is_not_restored_into_old_directory(
    members: Members, capsys: pytest.CaptureFixture[str]
) -> None:
    member = await members.start(golden_node("new"))
    group = member.group
    await group.backup("new.backup")
    await member.stop()
    before = files()
    assert main(["log", "restore", "new.backup", "lmdb", "--data-dir", "plain"]) == 1
    assert_steps(capsys.readouterr().err.replace(str(Path.cwd()), ""))
    assert files() == before


def test_old_store_can_be_deleted(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["storage", "delete", "sqlite", "--data-dir", "plain", "--yes"]) == 0
    assert not Path("plain/sqlite.db").exists()
    printed = capsys.readouterr().out
    assert "written by mosaik 0.12 or earlier" in printed
    assert "left unchanged" not in printed


@pytest.mark.parametrize("clusters", [None, {b""}])
async def test_old_snapshot_is_neither_listed_nor_deleted(
    clusters: set[bytes] | None, caplog: pytest.LogCaptureFixture
) -> None:
    group = bytes.fromhex(Path("groups").read_text().split()[0])
    peer = read_key_file(Path("plain", KEY_NAME)).peer
    archive = SnapshotArchive(
        FileSnapshotStore(Path("plain/snapshots").absolute()), group=group, peer=peer
    )
    before = files()
    assert await archive.list() == []
    await archive.retain([], clusters)
    (warning,) = caplog.messages
    assert_steps(warning.replace(str(Path.cwd()), ""))
    assert files() == before
