"""The files that commands write, after a killed command and on a share that cannot sync a directory."""

import errno
import os
import stat
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from mosaik import GroupKey, Machine
from mosaik._system.drafts import draft_of
from mosaik._system.syncs import sync_directory
from mosaik.admin.state import StateReader
from mosaik.client import node_backup
from mosaik.errors import MosaikError, StorageUnavailable
from mosaik.primitives.peer import SecretKey
from mosaik.storage.backup.file import write_backup
from mosaik.transport.identity import write_key_file
from tests.platforms import needs_posix
from tests.support.fakes import KEY
from tests.support.members import SERVING, Members

pytestmark = needs_posix("fsync of a directory")

Write = Callable[[Path], Awaitable[object]]


class Totals(Machine, name="totals"):
    counts: dict[str, int] = {}


async def pieces(content: bytes = b"backup") -> AsyncIterator[bytes]:
    yield content


async def back_up(path: Path) -> None:
    await write_backup(path, pieces())


async def back_up_node(path: Path) -> None:
    async with Members(path.parent, SERVING) as members:
        member = await members.start(machine=Totals)
        options = {"bootstrap": member.addresses, "key": KEY, "transport": members.world.hub.bind}
        await node_backup.back_up_groups(
            [{"name": "app", **options}],  # type: ignore[typeddict-item]
            str(path),
            None,
            history=False,
            on_progress=lambda _: None,
        )


async def export(path: Path) -> None:
    async with Members(path.parent, SERVING) as members:
        member = await members.start(machine=Totals)
        async with member.operator() as it:
            backup, _ = await it.backup(path.parent.parent)
    StateReader(backup).state().export(path, format="csv")


async def write_group_key(path: Path) -> None:
    GroupKey.generate().write_file(path)


async def write_node_key(path: Path) -> None:
    write_key_file(path, SecretKey.generate())


WRITES = [back_up, back_up_node, export, write_group_key, write_node_key]


@pytest.fixture
def share(tmp_path: Path) -> Path:
    (tmp_path / "share").mkdir()
    return tmp_path / "share"


def fail_directory_syncs(monkeypatch: pytest.MonkeyPatch, share: Path, code: int) -> None:
    real = os.fsync

    def fsync(descriptor: int) -> None:
        opened = os.fstat(descriptor)
        on_share = (os.path.samestat(opened, each.stat()) for each in (share, *share.glob("out")))
        if stat.S_ISDIR(opened.st_mode) and any(on_share):
            raise OSError(code, os.strerror(code))
        real(descriptor)

    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr("mosaik._system.syncs._FULL_SYNC", None)


def files_in(directory: Path) -> list[Path]:
    return [each for each in directory.rglob("*") if each.is_file()]


@pytest.mark.parametrize("write", WRITES)
async def test_output_succeeds_with_a_warning_where_a_directory_cannot_be_synced(
    write: Write, share: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    fail_directory_syncs(monkeypatch, share, errno.EINVAL)
    await write(share / "out")
    assert len(files_in(share)) == 1
    assert "cannot sync a directory" in caplog.text


@pytest.mark.parametrize("write", WRITES)
async def test_output_leaves_no_file_if_the_sync_of_its_directory_fails(
    write: Write, share: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if write is export:
        (share / "out").mkdir()
    fail_directory_syncs(monkeypatch, share, errno.EIO)
    with pytest.raises(MosaikError, match="Input/output error"):
        await write(share / "out")
    assert not files_in(share)


def test_sync_of_a_store_directory_says_what_the_file_system_lacks(
    share: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fail_directory_syncs(monkeypatch, share, errno.EINVAL)
    with pytest.raises(OSError, match="cannot sync a directory"):
        sync_directory(share)


@pytest.mark.parametrize("write", [back_up, back_up_node, export])
async def test_draft_of_a_killed_command_is_removed_by_the_next(write: Write, share: Path) -> None:
    path = share / "out"
    drafts: dict[Write, Path] = {
        back_up: draft_of(path),
        back_up_node: draft_of(path) / "a.backup",
        export: draft_of(path / "counts.csv"),
    }
    killed = drafts[write]
    killed.parent.mkdir(exist_ok=True)
    killed.touch()
    await write(path)
    assert len(files_in(share)) == 1
    assert not killed.exists()


async def test_backup_removes_the_draft_of_another_name_only_if_it_is_old(share: Path) -> None:
    running, old, foreign = draft_of(share / "a"), draft_of(share / "b"), share / "c.part"
    for each in (running, old, foreign):
        each.touch()
    for each in (old, foreign):
        os.utime(each, (0, 0))
    await back_up(share / "out")
    assert {*files_in(share)} == {running, foreign, share / "out"}


async def test_backup_that_a_later_one_overtakes_fails_and_publishes_nothing(share: Path) -> None:
    path = share / "out"

    async def overtaken() -> AsyncIterator[bytes]:
        yield b"earlier"
        await write_backup(path, pieces(b"later"))

    with pytest.raises(StorageUnavailable, match=r"later backup|exists already"):
        await write_backup(path, overtaken())
    assert [each.read_bytes() for each in files_in(share)] == [b"later"]
