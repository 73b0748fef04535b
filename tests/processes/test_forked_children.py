"""A forked child keeps none of a node's descriptors, and leaves its parent undisturbed."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import closing
from pathlib import Path

import pytest

from mosaik import GroupKey
from mosaik._system.descriptors import new_socket, track_socket, tracking
from mosaik.machines import Counter
from mosaik.storage import SqliteLogStore, open_storage
from mosaik.storage.adapter.plugin import open_instance
from tests.platforms import needs_linux
from tests.processes.support.forking import descriptors
from tests.storage.framework.forking import run_forked
from tests.storage.stores import ROOT, require
from tests.storage.support import PEER

slow = pytest.mark.slow


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loop", "how", "backend"),
    [
        ("asyncio", "unwind", "sqlite"),
        ("uvloop", "thread", "lmdb"),
        pytest.param("asyncio", "multiprocessing", "rocksdb", marks=slow),
        pytest.param("asyncio", "thread", "sqlite", marks=slow),
        pytest.param("uvloop", "multiprocessing", "sqlite", marks=slow),
    ],
)
@needs_linux("/proc")
def test_child_keeps_no_descriptor_and_runs_its_own_node(
    loop: str, how: str, backend: str, tmp_path: Path
) -> None:
    pytest.importorskip(loop)
    require("sqlite")
    require(backend)
    command = [
        sys.executable,
        "-m",
        "tests.processes.support.forking",
        loop,
        how,
        backend,
        str(tmp_path),
    ]
    done = subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=90, check=False
    )
    assert done.returncode == 0, done.stderr


@needs_linux("/proc")
def test_child_keeps_an_application_socket_that_reuses_a_number() -> None:
    with new_socket(socket.AF_INET) as closed:
        number = closed.fileno()
    with socket.socket() as application:
        assert application.fileno() == number
        assert run_forked(lambda: descriptors()[number])() == repr(descriptors()[number])


def test_child_keeps_no_file_of_a_user_store_with_a_path(tmp_path: Path) -> None:
    class Wrapper:
        """Keeps a file open at its own path, and stores the log elsewhere."""

        durable = True
        path = tmp_path / "raft"

        def __init__(self) -> None:
            self._inner = inner = SqliteLogStore(tmp_path / "inner.db")
            self.state, self.read, self.write = inner.state, inner.read, inner.write

        def open(self) -> None:
            self._inner.open()
            self._file = self.path.open("wb")

        def close(self) -> None:
            self._file.close()
            self._inner.close()

    def files() -> list[str]:
        return sorted(name for name in descriptors().values() if name.startswith(str(tmp_path)))

    require("sqlite")
    application = tmp_path / "raft.log"
    with closing(open_instance(Wrapper(), peer=PEER, data_dir=None)), application.open("w"):
        assert {str(Wrapper.path), str(tmp_path / "inner.db")} <= set(files())
        assert run_forked(files)() == repr([str(application)])


def test_fork_waits_for_a_socket_that_another_thread_is_registering() -> None:
    sockets: list[socket.socket] = []
    created = threading.Event()

    def create() -> None:
        with tracking:
            sockets.append(socket.socket())
            created.set()
            time.sleep(0.1)  # the fork begins meanwhile
            track_socket(sockets[0].fileno())

    thread = threading.Thread(target=create)
    thread.start()
    assert created.wait(10)
    assert run_forked(lambda: descriptors()[sockets[0].fileno()])() == repr(os.devnull)
    thread.join()
    sockets[0].close()


def machine_with_worker() -> Counter:
    """Fork a worker and terminate it, as a process pool does, then return a machine for `mosaik node`."""
    reader, writer = os.pipe()
    if (worker := os.fork()) == 0:
        os.write(writer, b".")
        time.sleep(5)  # until the signal comes
        os._exit(0)
    os.read(reader, 1)
    os.kill(worker, signal.SIGTERM)
    assert os.waitpid(worker, 0)[1] == signal.SIGTERM
    return Counter()


@slow
async def test_sigterm_to_a_worker_does_not_stop_mosaik_node(tmp_path: Path) -> None:
    GroupKey.generate().write_file(tmp_path / "key")
    node = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "mosaik", "node", "--events", "--key-file", str(tmp_path / "key")),
        *("--storage", "memory", "--machine", f"{__name__}:machine_with_worker"),
        env={**os.environ, "MOSAIK_NETWORK__NAME": "n", "MOSAIK_CONSENSUS__BOOTSTRAP_DELAY": "0.3"},
        cwd=ROOT,
        stdout=subprocess.PIPE,
    )
    assert node.stdout is not None
    try:
        events: list[str] = []
        while "online" not in events and (line := await node.stdout.readline()):
            events.append(json.loads(line)["event"])
        assert "online" in events
    finally:
        if node.returncode is None:
            node.terminate()
        await node.communicate()


@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb"])
def test_executed_program_inherits_no_file_of_a_store(backend: str, tmp_path: Path) -> None:
    require(backend)
    with closing(open_storage(backend, peer=PEER, data_dir=tmp_path)):
        files = {fd: name for fd, name in descriptors().items() if name.startswith(str(tmp_path))}
        assert files
        assert not [name for fd, name in files.items() if os.get_inheritable(fd)]
