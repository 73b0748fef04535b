"""`FileLock` is exclusive, ends with its process, and is not inherited by children."""

import errno
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from mosaik._system import file_lock
from mosaik._system.file_lock import FileLock, LockHeld
from mosaik._system.processes import Signals, send_signal
from tests.platforms import needs_posix


def test_lock_is_released_when_its_process_dies(tmp_path: Path) -> None:
    code = (
        "import os, sys; from pathlib import Path; from mosaik._system.file_lock import FileLock\n"
        "lock = FileLock(Path(sys.argv[1])); print(os.getpid(), flush=True); sys.stdin.read()"
    )
    holder = subprocess.Popen(
        [sys.executable, "-c", code, str(tmp_path / "lock")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    with holder:
        assert holder.stdout is not None
        pid = int(holder.stdout.readline())  # On Windows, `holder` may be only a launcher.
        with pytest.raises(LockHeld, match=f"process {pid}"):
            FileLock(tmp_path / "lock")
        send_signal(pid, Signals.SIGKILL)
        holder.wait()
    FileLock(tmp_path / "lock").release()


@needs_posix("fork")
def test_lock_is_not_inherited_across_exec(tmp_path: Path) -> None:
    lock = FileLock(tmp_path / "lock")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, close_fds=False) as child:
        lock.release()
        FileLock(tmp_path / "lock").release()
        child.kill()


def test_lock_is_acquired_on_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The process id in the file serves only error messages, so failing to write it is harmless."""

    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, "no space left on device")

    monkeypatch.setattr(file_lock, "write_at", full)
    lock = FileLock(tmp_path / "lock")
    with pytest.raises(LockHeld, match="this one"):
        FileLock(tmp_path / "lock")
    lock.release()


def _forked() -> int:
    """Fork a long-running child. Return its pid once its fork handlers have run."""
    ready, notify = os.pipe()
    pid = os.fork()
    if pid == 0:
        os.write(notify, b"x")
        signal.pause()
        os._exit(0)
    os.read(ready, 1)
    os.close(ready)
    os.close(notify)
    return pid


@needs_posix("fork")
def test_lock_is_not_inherited_across_fork(tmp_path: Path) -> None:
    lock = FileLock(tmp_path / "lock")
    child = _forked()
    lock.release()
    try:
        FileLock(tmp_path / "lock").release()
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)


@needs_posix("fork")
def test_fork_waits_while_a_lock_is_being_acquired(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the child would keep a descriptor that is not yet registered."""
    taken, go_on = threading.Event(), threading.Event()
    real, locks = file_lock._lock_exclusively, list[FileLock]()

    def slow(descriptor: int) -> None:
        real(descriptor)
        taken.set()
        go_on.wait(10)

    monkeypatch.setattr(file_lock, "_lock_exclusively", slow)
    taking = threading.Thread(target=lambda: locks.append(FileLock(tmp_path / "lock")))
    taking.start()
    taken.wait(10)
    threading.Timer(0.2, go_on.set).start()  # the fork must wait for it
    child = _forked()
    try:
        go_on.set()
        taking.join()
        locks[0].release()
        FileLock(tmp_path / "lock").release()
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
