"""Tests that a forked child cannot harm the open stores of its parent."""

import asyncio
import os
import platform
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import pytest

from mosaik.errors import StorageClosed, StorageUnavailable
from mosaik.storage import Change, Writer, open_storage
from mosaik.storage.framework.open import open_engine_store
from mosaik.storage.registry import open_existing
from mosaik.storage.writer import Worker
from tests.storage.framework.forking import run_forked
from tests.storage.stores import ROOT, require, url_of
from tests.storage.support import PEER, Disk, DiskEngine, entries, identity

#: The parent appends after its child has exited, and is then killed. The second argument selects
#: how the child exits.
PROGRAM = """
import os, signal, sys
from mosaik.storage import open_storage
from tests.storage.support import PEER, entries, identity

log = open_storage(sys.argv[1], peer=PEER).log(identity())
log.append(entries(5))
child = os.fork()
if child == 0:
    if sys.argv[2] == "exit":
        sys.exit(0)
    if sys.argv[2] == "drop":
        del log
        __import__("gc").collect()
else:
    signal.alarm(20)
    assert os.waitpid(child, 0)[1] == 0
    log.append(entries(20, log.last_id))
    os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.slow
@pytest.mark.parametrize("how", ["exit", "return", "drop"])
def test_exit_of_forked_child_loses_no_acknowledged_entry(
    durable_backend: str, how: str, tmp_path: Path
) -> None:
    url = url_of(durable_backend, tmp_path)
    program = subprocess.run([sys.executable, "-c", PROGRAM, url, how], cwd=ROOT, check=False)
    assert program.returncode == -signal.SIGKILL
    store = open_storage(url, peer=PEER)
    log = store.log(identity())
    assert (log.last_id.index, log.suspect) == (25, None)
    store.verify(log)
    store.close()


#: `abort` stands for a native exit handler that must not run in the child.
EXIT_HANDLER_PROGRAM = """
import ctypes, os, sys
from mosaik.storage import open_storage

store = open_storage(sys.argv[1], peer=bytes(range(32)))
libc = ctypes.CDLL(None)
libc.on_exit(libc["abort"], None)
if os.fork() == 0:
    sys.exit(3)
os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="on_exit needs glibc")
def test_child_of_rocksdb_user_skips_native_exit_handlers_and_keeps_status(tmp_path: Path) -> None:
    require("rocksdb")
    command = [sys.executable, "-c", EXIT_HANDLER_PROGRAM, url_of("rocksdb", tmp_path)]
    assert subprocess.run(command, cwd=ROOT, check=False).returncode == 3


@pytest.mark.slow_variants
def test_child_refuses_store_that_was_open_at_fork(durable_backend: str, tmp_path: Path) -> None:
    """In the child, the engine's tables still list the store as open after the parent has closed it."""
    store = open_storage(durable_backend, peer=PEER, data_dir=tmp_path)
    store.log(identity()).append(entries(1))
    closed, close = os.pipe()

    def work() -> object:
        os.read(closed, 1)
        with pytest.raises(StorageUnavailable, match="forked from one that had this store open"):
            open_existing(durable_backend, data_dir=tmp_path)
        return open_storage(durable_backend, peer=PEER, data_dir=tmp_path)

    wait_for_result = run_forked(work)
    store.close()
    os.write(close, b".")
    assert "method 'spawn'" in wait_for_result()
    os.close(closed)
    os.close(close)
    open_storage(durable_backend, peer=PEER, data_dir=tmp_path).close()


@pytest.mark.slow
def test_child_opens_store_that_was_closed_before_fork(tmp_path: Path) -> None:
    for name in ("sqlite", "lmdb"):
        require(name)
        open_storage(name, peer=PEER, data_dir=tmp_path).close()
        wait_for_result = run_forked(partial(open_storage, name, peer=PEER, data_dir=tmp_path))
        assert wait_for_result().startswith("Store")


def test_child_starts_own_writer_and_cannot_use_parents(monkeypatch: pytest.MonkeyPatch) -> None:
    """The process forks while another thread is starting a writer thread."""
    inside, resume = threading.Event(), threading.Event()
    start = Worker.start

    def slow(worker: Worker) -> None:
        inside.set()
        resume.wait(30)
        start(worker)

    async def use(writer: Writer) -> object:
        try:
            return await writer.call(writer.store.logs)
        finally:
            await writer.close()

    old = Writer(open_storage("memory", peer=PEER), owned=True)
    monkeypatch.setattr(Worker, "start", slow)
    writers: list[Writer] = []
    making = threading.Thread(
        target=lambda: writers.append(Writer(open_storage("memory", peer=PEER), owned=True))
    )
    making.start()
    assert inside.wait(10)

    def work() -> object:
        Worker.start = start  # type: ignore[method-assign]  # undoes what the parent has put in its place
        with pytest.raises(StorageClosed, match="cannot be used in a forked process"):
            asyncio.run(use(old))
        return asyncio.run(use(Writer(open_storage("memory", peer=PEER), owned=True)))

    assert run_forked(work)() == "[]"
    resume.set()
    making.join()
    for writer in (old, *writers):
        assert asyncio.run(use(writer)) == []


def test_child_does_not_wait_for_commit_of_parent() -> None:
    """The process forks while another thread is in the middle of a commit."""
    inside, resume = threading.Event(), threading.Event()

    class Busy(DiskEngine):
        def commit(self, changes: Sequence[Change]) -> None:
            inside.set()
            resume.wait(30)
            super().commit(changes)

    resume.set()
    store = open_engine_store(lambda: Busy(Disk()), key="busy", url="busy", peer=PEER)
    log = store.log(identity())
    inside.clear()
    resume.clear()
    writing = threading.Thread(target=log.append, args=(entries(1),))
    writing.start()
    assert inside.wait(10)
    child = os.fork()
    if child == 0:
        signal.alarm(5)  # Ends the child if it hangs.
        store.close()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    resume.set()
    writing.join()
    store.close()
