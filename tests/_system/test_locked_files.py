"""Files that are locked for as long as their writer stands by them. The writer is another process."""

import errno
import os
import subprocess
import sys
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import pytest

from mosaik._system import locked_files
from mosaik._system.locked_files import LockedFiles, temporary_locked_files
from tests.platforms import needs_linux

pytestmark = needs_linux("record locks")

#: It loads the one module, which is much faster than the package. Its child is forked in C.
WRITER = """
import ctypes, fcntl, os, runpy, sys
exec(sys.argv[4])
files = runpy.run_path(sys.argv[1])["LockedFiles"](sys.argv[2], 0)
files.publish("name", sys.argv[3].encode())
if ctypes.CDLL(None).fork():
    print(flush=True)
os.read(0, 1)
os._exit(0)
"""


@pytest.fixture
def files(tmp_path: Path) -> LockedFiles:
    return LockedFiles(str(tmp_path), tmp_path.stat().st_uid)


@contextmanager
def writer(files: LockedFiles, content: str, bug: str = "") -> Generator[subprocess.Popen[bytes]]:
    """Run a process that has published a file, and has a child. Both end with the block."""
    arguments = [locked_files.__file__, files.path, content, bug]
    command = [sys.executable, "-S", "-c", WRITER, *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline()
        yield process


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    "bug",
    ["", "fcntl.lockf = lambda fd, _: fcntl.fcntl(fd, 37, b'\\1' + bytes(31))"],
    ids=["no bug", "the lock belongs to the descriptor"],
)
def test_file_of_a_killed_writer_is_unlocked_although_its_child_lives(
    files: LockedFiles, bug: str
) -> None:
    with writer(files, "one", bug) as process:
        file = files.open("name")
        assert (file.read(), file.is_locked()) == (b"one", True)
        process.kill()
        process.wait()
        assert file.is_locked() == bool(bug)


@pytest.mark.slow
@pytest.mark.parametrize(
    "bug",
    [
        "",
        "import tempfile; name = sys.argv[2] + '/name'; "
        "os.chmod(name, 0o600); tempfile.mkstemp = lambda dir: (os.open(name, os.O_RDWR), name)",
    ],
    ids=["no bug", "the file is used again"],
)
def test_successor_does_not_lock_the_file_that_a_reader_has_read(
    files: LockedFiles, bug: str
) -> None:
    with writer(files, "one"):
        old = files.open("name")
        assert old.read() == b"one"
    with writer(files, "two", bug):
        new = files.open("name")
        assert (new.read(), new.is_locked()) == (b"two", True)
        assert old.is_locked() == bool(bug)


def test_withdrawn_file_is_unlocked_and_gone(files: LockedFiles) -> None:
    withdraw = files.publish("name", b"one")
    file = files.open("name")
    assert file.is_locked()
    withdraw()
    assert not file.is_locked()
    assert not os.listdir(files.path)


def test_lock_of_a_reader_does_not_make_a_file_look_locked(files: LockedFiles) -> None:
    if sys.platform == "linux":
        import fcntl

        Path(files.path, "name").touch()
        with Path(files.path, "name").open("rb") as held:
            fcntl.lockf(held, fcntl.LOCK_SH)
            assert not files.open("name").is_locked()


def test_file_of_another_user_is_refused(files: LockedFiles) -> None:
    withdraw = files.publish("name", b"one")
    with pytest.raises(PermissionError, match="another user"):
        files._replace(owner=files.owner + 1).open("name")
    withdraw()


@pytest.mark.parametrize("written", [None, 1])
def test_full_directory_keeps_no_part_of_a_file(
    files: LockedFiles, monkeypatch: pytest.MonkeyPatch, written: int | None
) -> None:
    def write(descriptor: int, content: bytes) -> int:
        if written is None:
            raise OSError(errno.ENOSPC, "full")
        return written

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", write)
        with pytest.raises(OSError, match="full"):
            files.publish("name", b"one")
    assert not os.listdir(files.path)


def test_temporary_directory_is_readable_by_others_and_deleted_afterwards() -> None:
    with temporary_locked_files() as files:
        if files is None:
            pytest.skip("/dev/shm is not writable")
        withdraw = files.publish("name", b"one")
        modes = [Path(files.path, name).stat().st_mode & 0o777 for name in (".", "name")]
        withdraw()
        assert modes == [0o711, 0o444]
    assert not Path(files.path).exists()


def test_system_without_a_directory_in_memory_has_no_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locked_files, "_MEMORY_FILE_SYSTEM", str(tmp_path / "missing"))
    with temporary_locked_files() as files:
        assert files is None


def test_new_directory_replaces_only_those_that_were_abandoned(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locked_files, "_MEMORY_FILE_SYSTEM", str(tmp_path))
    for name in ("mosaik-witness-abandoned", "other"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").touch()
    with temporary_locked_files() as first, temporary_locked_files() as second:
        assert first is not None
        assert second is not None
        assert {*tmp_path.iterdir()} == {Path(first.path), Path(second.path), tmp_path / "other"}
