"""The monitoring server limits what a client can cost, and leaves the application's process as it was."""

import asyncio
import logging
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from bench.groups.on_mosaik import enable_monitoring, monitoring_url
from mosaik import GroupKey, Network
from mosaik.config import Config
from mosaik.errors import NetworkError
from mosaik.machines import Map
from mosaik.monitoring import server
from mosaik.testing import Cluster
from mosaik.transport import listener
from mosaik.transport.address import HostPort
from tests.monitoring.endpoint import get_until, http_client, new_group_on, served_node
from tests.platforms import needs_posix
from tests.support.members import Members
from tests.waiting import until

REQUEST = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"
UNFINISHED = REQUEST[:-2]


@contextmanager
def connection(network: Network, sent: bytes = b"") -> Generator[socket.socket]:
    """Yield a blocking socket. While a test waits on it, the node's event loop does not run."""
    assert network.monitoring_address is not None
    with socket.create_connection(HostPort.parse(network.monitoring_address), timeout=10) as client:
        client.sendall(sent)
        yield client


def read_until_closed(client: socket.socket) -> bytes:
    received = b""
    with suppress(ConnectionResetError):
        while chunk := client.recv(4096):
            received += chunk
    return received


@needs_posix("the text of EADDRINUSE")
async def test_busy_port_raises_bind_error_and_releases_the_data_directory(tmp_path: Path) -> None:
    async with served_node() as (first, _):
        address = first.monitoring_address
        second = Network("test", data_dir=tmp_path, monitoring=address, predecessor_timeout=0)
        with pytest.raises(NetworkError, match=r"already in use.* or \[monitoring\] listen"):
            await second.start()
    async with Network("test", data_dir=tmp_path):
        pass


@pytest.mark.slow
def test_node_command_with_a_busy_port_prints_one_line_and_fails(tmp_path: Path) -> None:
    GroupKey.generate().write_file(tmp_path / "group.key")
    (tmp_path / "mosaik.toml").write_text(
        '[network]\nname = "a"\npredecessor_timeout = 0\n[group]\nkey_file = "group.key"'
    )
    with socket.create_server(("127.0.0.1", 0)) as busy:
        address = f"127.0.0.1:{busy.getsockname()[1]}"
        command = [
            sys.executable,
            "-m",
            "mosaik",
            "node",
            "--storage=memory",
            "--monitoring",
            address,
        ]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    (line,) = done.stderr.splitlines()
    assert f"cannot listen on {address}" in line
    assert "choose another address with --monitoring" in line
    assert line.count("Address already in use") == 1
    assert done.returncode != 0


async def test_close_drops_connections_and_frees_the_port() -> None:
    async with served_node() as (network, http):
        address = network.monitoring_address
        with connection(network, UNFINISHED) as client:
            await http.get("/healthz")
            await network.close()
            assert read_until_closed(client) == b""
    async with Network("test", monitoring=address):
        pass
    await until(lambda: "mosaik monitoring" not in [each.name for each in threading.enumerate()])


async def test_server_leaves_signal_handlers_and_logging_unchanged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def settings() -> list[object]:
        loggers = map(logging.getLogger, ("", "uvicorn", "uvicorn.error", "uvicorn.access"))
        return [
            *map(signal.getsignal, (signal.SIGINT, signal.SIGTERM)),
            *((each.level, each.propagate, list(each.handlers)) for each in loggers),
        ]

    caplog.set_level(logging.INFO)
    before = settings()
    async with served_node() as (network, http):
        caplog.clear()
        await http.get("/healthz")
        with connection(network, b"not HTTP\r\n\r\n") as client:
            assert read_until_closed(client).startswith(b"HTTP/1.1 400")
        assert settings() == before
        assert {record.name for record in caplog.records} == {"httpx"}


@pytest.mark.parametrize("sent", [b"", UNFINISHED, REQUEST + UNFINISHED])
async def test_connection_without_a_complete_request_is_dropped_in_time(
    sent: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "REQUEST_TIMEOUT", 0.1)
    async with served_node() as (network, _):
        with connection(network, sent) as client:
            read_until_closed(client)


async def test_oversized_request_is_dropped_but_many_small_ones_are_served(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server, "MAX_REQUEST_BYTES", 1000)
    async with served_node() as (network, http):
        with connection(network, UNFINISHED + b"Padding: " + b"x" * 1000 + b"\r\n\r\n") as client:
            assert read_until_closed(client) == b""
        for _ in range(3):
            assert (await http.get("/healthz", headers={"padding": "x" * 500})).status_code == 200


async def test_new_connection_at_the_limit_replaces_the_oldest(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server, "MAX_CONNECTIONS", 2)
    async with served_node() as (network, http):
        with connection(network, UNFINISHED) as oldest, connection(network, UNFINISHED) as newer:
            assert (await http.get("/healthz")).status_code == 200
            assert read_until_closed(oldest) == b""
            newer.sendall(b"\r\n")
            assert newer.recv(4096).startswith(b"HTTP/1.1 200")


async def test_rush_beyond_the_limit_is_answered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "MAX_CONNECTIONS", 2)
    monkeypatch.setattr(listener, "_GRACE", 600.0)
    async with served_node() as (network, _):
        with ExitStack() as stack:
            clients = [stack.enter_context(connection(network)) for _ in range(20)]
            for client in clients:
                client.sendall(REQUEST)
            assert {client.recv(12) for client in clients} == {b"HTTP/1.1 200"}


@pytest.mark.slow
async def test_group_commits_while_every_connection_is_stuck_in_a_request(members: Members) -> None:
    async with served_node() as (network, http):
        member = await members.start(new_group_on(network))
        with ExitStack() as stuck:
            for _ in range(server.MAX_CONNECTIONS):
                stuck.enter_context(connection(network, UNFINISHED))
            await member.group.execute(Map.Insert("a", "b"))
            assert (await http.get("/readyz")).status_code == 200


@pytest.mark.slow
async def test_server_thread_uses_a_small_share_of_a_core_under_constant_requests() -> None:
    async with served_node() as (network, _):
        with connection(network, REQUEST) as client:
            client.recv(1)
            (thread,) = (each for each in threading.enumerate() if each.name == "mosaik monitoring")
            assert thread.ident is not None
            clock = time.pthread_getcpuclockid(thread.ident)
            started_at, used = time.monotonic(), time.clock_gettime(clock)
            client.sendall(REQUEST * 100 + UNFINISHED + b"Connection: close\r\n\r\n")
            assert read_until_closed(client).count(b"200 OK") == 102
            share = (time.clock_gettime(clock) - used) / (time.monotonic() - started_at)
    assert share < 0.25  # A loaded machine only lowers it.


@pytest.mark.slow
async def test_cluster_nodes_serve_their_status_and_stay_alive_without_a_quorum(
    tmp_path: Path,
) -> None:
    consensus = {"bootstrap_delay": 0.3, "heartbeat_interval": 0.1, "election_timeout": 1.0}
    async with enable_monitoring(Cluster(tmp_path, storage="lmdb", consensus=consensus)) as cluster:
        await cluster.wait_online()
        first, *others = cluster.nodes
        async with http_client(monitoring_url(first)) as http:
            await get_until(http, "/readyz", 200)
            assert (await http.get("/status")).json()["peer"] == first.peer.hex()
            await asyncio.gather(*(node.kill() for node in others))
            await get_until(http, "/readyz", 503, "no quorum")
            assert (await http.get("/healthz")).status_code == 200


async def test_endpoint_on_all_interfaces_accepts_only_private_and_allowed_hosts() -> None:
    config = Config.load(environ={"MOSAIK_MONITORING__ALLOWED_HOSTS": "*.Example.org"})
    allowed = ("10.1.2.3:9100", "node-1:9100", "a.b.svc.cluster.local", "n.example.org", "me.test")
    async with Network("n", monitoring="0.0.0.0:0", advertise=["me.test:1"], config=config) as node:
        port = HostPort.parse(node.monitoring_address or "").port
        async with http_client(f"http://127.0.0.1:{port}") as http:
            for host in (*allowed, "example.com", "local.example.com", "example."):
                response = await http.get("/healthz", headers={"host": host})
                assert response.status_code == (200 if host in allowed else 403), host


async def test_loopback_endpoint_refuses_a_foreign_host_name() -> None:
    async with served_node() as (_, http):
        for host in ("localhost:8080", "app.LOCALHOST", "127.0.0.1", "[::1]:9100", "10.0.0.1:80"):
            assert (await http.get("/status", headers={"host": host})).status_code == 200, host
        for host in ("example.com:9100", "localhost.example.com", "127.0.0.1.example.com", "["):
            response = await http.get("/status", headers={"host": host})
            assert (response.status_code, "Host" in response.text) == (403, True), host
