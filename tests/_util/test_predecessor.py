"""A starting node waits for what another process holds."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from mosaik import ConsensusConfig, GroupKey, Network, blocking
from mosaik._system.ports import free_ports
from mosaik._util.predecessor import PredecessorWait
from mosaik.config import Config
from mosaik.discovery.discovery import DiscoveryService
from mosaik.errors import ConfigError, GroupTerminated, NetworkError, StorageLocked
from mosaik.machines import Counter
from mosaik.transport import Identity
from tests.platforms import needs_linux, needs_posix
from tests.support.members import Members, Settings
from tests.waiting import until

pytestmark = pytest.mark.real_time

#: Holds lock files and ports. Each line of input releases the next one, and its end ends the process.
HOLD = """
import os, pathlib, socket, sys
from mosaik._system.file_lock import FileLock
releases = [
    socket.create_server(("127.0.0.1", int(each))).close
    if each.isdigit()
    else FileLock(pathlib.Path(each)).release
    for each in sys.argv[1:]
]
print(os.getpid(), flush=True)
for release, _ in zip(releases, sys.stdin):
    release()
sys.stdin.read()
os._exit(0)
"""
#: Longer than any test may take.
FOREVER = 3600


class Predecessor:
    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._input = process.stdin
        self.pid = int(process.stdout.readline())

    def release_next(self) -> None:
        self._input.write(b"\n")

    def exit(self) -> None:
        self._input.close()


@contextmanager
def holding(*resources: Path | int) -> Generator[Predecessor]:
    command = [sys.executable, "-c", HOLD, *map(str, resources)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, bufsize=0) as process:
        yield Predecessor(process)


@pytest.fixture
def refusals(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The error of each attempt that has failed so far."""
    seen: list[str] = []
    should_retry = PredecessorWait.should_retry

    async def record(self: PredecessorWait, error: Any) -> bool:
        seen.append(str(error))
        return await should_retry(self, error)

    monkeypatch.setattr(PredecessorWait, "should_retry", record)
    return seen


def node(directory: Path, timeout: float = FOREVER, **more: Any) -> Network:
    return Network("test", data_dir=directory, predecessor_timeout=timeout, **more)


def stored_in(store: Path) -> Settings:
    url = f"sqlite:///{store.as_posix().lstrip('/')}"
    return Settings(
        storage=url, consensus=ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.01)
    )


@pytest.mark.slow
async def test_node_waits_for_directory_ports_and_store_with_one_log_line(
    members: Members, tmp_path: Path, refusals: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    pytest.importorskip("mosaik.monitoring.server")
    pytest.importorskip("mosaik.etcd.server")
    ports = free_ports(3)
    monitoring, etcd, listen = (f"127.0.0.1:{port}" for port in ports)

    async def serve() -> int:
        network = node(tmp_path, monitoring=monitoring, etcd=etcd, listen=listen)
        async with network:
            group = (await members.start(stored_in(tmp_path / "log.db"), host=network)).group
            return int((await group.execute(Counter.Increment(1))).result)

    with holding(tmp_path / "lock", *ports, tmp_path / "log.db.lock") as predecessor:
        serving = asyncio.create_task(serve())
        for text in ("data directory", monitoring, etcd, listen, "has this store open"):
            await until(lambda text=text: serving.done() or any(text in each for each in refusals))  # type: ignore[misc]
            assert not serving.done()
            predecessor.release_next()
        assert await serving == 1
    assert caplog.text.count("for a predecessor") == 1


async def test_error_after_the_timeout_names_the_holder_and_the_remedy(tmp_path: Path) -> None:
    with holding(tmp_path / "lock") as predecessor:
        remedy = "`mosaik node -- COMMAND`.*Client"
        expected = rf"in use by process {predecessor.pid}\b.*predecessor_timeout.*{remedy}"
        with pytest.raises(ConfigError, match=expected):
            await node(tmp_path, 0.2).start()


@pytest.mark.slow
async def test_timeout_of_zero_makes_one_attempt(tmp_path: Path, refusals: list[str]) -> None:
    config = Config.load(environ={"MOSAIK_NETWORK__PREDECESSOR_TIMEOUT": "0"})
    with holding(tmp_path / "lock"), pytest.raises(ConfigError, match="in use"):
        await Network("test", data_dir=tmp_path, config=config).start()
    assert len(refusals) == 1


@pytest.mark.parametrize("timeout", [-1, float("nan"), "25"])
def test_invalid_timeout_is_refused(tmp_path: Path, timeout: Any) -> None:
    with pytest.raises(ConfigError, match="predecessor_timeout"):
        node(tmp_path, timeout)


@pytest.mark.slow
async def test_store_gets_no_new_deadline(
    members: Members, tmp_path: Path, refusals: list[str]
) -> None:
    with holding(tmp_path / "log.db.lock") as predecessor:
        async with node(tmp_path, 0.2) as network:
            await asyncio.sleep(0.25)
            group = (await members.join(stored_in(tmp_path / "log.db"), host=network)).group
            with pytest.raises(GroupTerminated, match=f"process {predecessor.pid}") as ended:
                await group.when().online()
    assert isinstance(ended.value.__cause__, StorageLocked)
    assert len(refusals) == 1


@pytest.mark.slow
async def test_node_closes_while_its_group_waits(
    members: Members, tmp_path: Path, refusals: list[str]
) -> None:
    with holding(tmp_path / "log.db.lock"):
        async with node(tmp_path) as network:
            member = await members.join(stored_in(tmp_path / "log.db"), host=network)
            await until(lambda: refusals)
            await member.stop()


@pytest.mark.slow
async def test_cancelled_wait_releases_the_directory(tmp_path: Path, refusals: list[str]) -> None:
    (port,) = free_ports(1)
    with holding(port):
        starting = asyncio.create_task(node(tmp_path, listen=f"127.0.0.1:{port}").start())
        await until(lambda: refusals)
        starting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await starting
    Identity.in_directory(tmp_path).close()


async def test_start_cancelled_while_it_takes_the_lock_releases_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened: list[Identity] = []  # Keeps the garbage collector from releasing the lock.
    proceed = threading.Event()
    network = node(tmp_path)

    def open_slowly() -> Identity:
        opened.append(Identity.in_directory(tmp_path))
        proceed.wait()
        return opened[0]

    monkeypatch.setattr(network, "_open_identity", open_slowly)
    starting = asyncio.create_task(network.start())
    await until(lambda: opened)
    starting.cancel()
    await asyncio.wait([starting], timeout=0.05)
    proceed.set()
    with pytest.raises(asyncio.CancelledError):
        await starting
    Identity.in_directory(tmp_path).close()


@pytest.mark.slow
async def test_close_ends_the_wait(tmp_path: Path, refusals: list[str]) -> None:
    with holding(tmp_path / "lock"):
        network = node(tmp_path)
        starting = asyncio.create_task(network.start())
        await until(lambda: refusals)
        await network.close()
        with pytest.raises(NetworkError, match="closed while it was starting"):
            await starting


async def test_close_during_the_last_step_of_the_start_releases_the_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    network = node(tmp_path)
    monkeypatch.setattr(DiscoveryService, "start", network.close)
    with pytest.raises(NetworkError, match="closed while it was starting"):
        await network.start()
    Identity.in_directory(tmp_path).close()


@pytest.mark.slow
async def test_blocking_node_waits(tmp_path: Path, refusals: list[str]) -> None:
    with holding(tmp_path / "lock") as predecessor:
        network = blocking.Network("test", data_dir=tmp_path, predecessor_timeout=FOREVER)
        starting = asyncio.create_task(asyncio.to_thread(network.start))
        await until(lambda: refusals)
        predecessor.exit()
        await starting
        await asyncio.to_thread(network.close)


async def race(directory: Path, monkeypatch: pytest.MonkeyPatch) -> int:
    """Return how many of two waiting nodes run at once, after their predecessor has exited.

    Neither node makes an attempt during the exit. A node that the predecessor has refused could
    otherwise take the other node for the holder, and give up whatever the lock does.
    """
    waiting: set[PredecessorWait] = set()
    has_exited = asyncio.Event()
    should_retry = PredecessorWait.should_retry

    async def retry_after_the_exit(self: PredecessorWait, error: Any) -> bool:
        waiting.add(self)
        await has_exited.wait()
        return await should_retry(self, error)

    monkeypatch.setattr(PredecessorWait, "should_retry", retry_after_the_exit)
    Identity.in_directory(directory).close()
    networks = [node(directory), node(directory)]
    with holding(directory / "lock"):
        starts = asyncio.gather(*(each.start() for each in networks), return_exceptions=True)
        await until(lambda: len(waiting) == 2)
    has_exited.set()
    results = await starts
    for each in networks:
        await each.close()
    return results.count(None)


@pytest.mark.slow
async def test_only_one_of_two_waiters_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert await race(tmp_path, monkeypatch) == 1


async def test_directory_of_this_process_is_not_waited_for(tmp_path: Path) -> None:
    async with node(tmp_path):
        with pytest.raises(ConfigError, match=r"\(this one\).*reloader"):
            await node(tmp_path).start()


@needs_linux("/proc")
async def test_port_of_this_process_is_not_waited_for(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        network = node(tmp_path, listen=f"127.0.0.1:{taken.getsockname()[1]}")
        with pytest.raises(NetworkError, match=r"\(this one\)"):
            await network.start()


@pytest.mark.slow
@needs_linux("/proc")
async def test_port_holder_is_the_one_with_the_same_address(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with holding(port) as predecessor, socket.create_server(("127.0.0.2", port)):
        network = node(tmp_path, 0, listen=f"127.0.0.1:{port}")
        with pytest.raises(NetworkError, match=rf"by process {predecessor.pid} \(python"):
            await network.start()


@pytest.mark.slow
@needs_linux("/proc")
@pytest.mark.parametrize("note", [os.getpid, os.getppid, str], ids=["own", "parent", "empty"])
async def test_misleading_id_in_the_lock_file_is_ignored(tmp_path: Path, note: Any) -> None:
    """A process of another container may have the same id as this one or its parent."""
    with holding(tmp_path / "lock") as predecessor:
        (tmp_path / "lock").write_text(str(note()))
        with pytest.raises(ConfigError, match=rf"by process {predecessor.pid} .*Several workers"):
            await node(tmp_path, 0).start()


@pytest.mark.slow
@needs_linux("/proc")
def test_directory_of_a_grandparent_is_not_waited_for(tmp_path: Path) -> None:
    start = "from mosaik.blocking import Network; Network('a', data_dir='.').start()"
    command = ["sh", "-c", '"$0" -c "$1"; exit', sys.executable, start]
    with closing(Identity.in_directory(tmp_path)):
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert f"in use by process {os.getpid()}" in done.stderr
    assert "That process started this one. A reloader" in done.stderr
    assert "waiting" not in done.stderr


@pytest.mark.slow
@needs_posix("SIGTERM")
def test_node_command_stops_on_a_signal_while_it_waits(tmp_path: Path) -> None:
    GroupKey.generate().write_file(tmp_path / "group.key")
    network = f'[network]\nname = "a"\ndata_dir = "."\npredecessor_timeout = {FOREVER}\n'
    (tmp_path / "mosaik.toml").write_text(network + '[group]\nkey_file = "group.key"')
    command = [sys.executable, "-m", "mosaik", "node"]
    with (
        holding(tmp_path / "lock"),
        subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as process,
    ):
        try:
            assert process.stderr is not None
            assert "for a predecessor" in process.stderr.readline()
            process.send_signal(signal.SIGTERM)
            assert process.wait(timeout=30) == 0
        finally:
            process.kill()
