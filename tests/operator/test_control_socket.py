"""The control socket: only its owner may use it, and no client can stall the node."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import stat
import threading
from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import msgspec
import pytest

from mosaik.cli import main
from mosaik.cli.node.status import _lines
from mosaik.errors import ConfigError, DialError, StorageUnavailable
from mosaik.groups.status import GroupReport, LogReport, MemberReport
from mosaik.operator import client, protocol
from mosaik.operator import server as node_server
from mosaik.operator.client import back_up_node, inspect_node
from mosaik.operator.protocol import NodeReport
from mosaik.operator.server import serve_control_socket
from mosaik.operator.socket import SOCKET_NAME, connect_socket, create_listener
from tests.storage.support import PEER

Capsys = pytest.CaptureFixture[str]

REPORT = GroupReport(
    group="ab" * 32,
    components={},
    cluster_id="",
    bootstrapped=False,
    online=True,
    cluster_lost=False,
    quarantined=False,
    role="leader",
    leader=None,
    term=3,
    commit_index=7,
    applied=7,
    last_index=9,
    members=(),
    bonds=(),
    refused={},
    log=None,
)


class Group:
    """A fake group with a fixed report and a scripted backup."""

    def __init__(self, *chunks: bytes) -> None:
        self.chunks = chunks
        self.error: Exception | None = None
        self.ended = asyncio.Event()

    async def inspect(self) -> GroupReport:
        return REPORT

    async def stream_backup(self) -> AsyncGenerator[bytes, None]:
        try:
            for chunk in self.chunks:
                yield chunk
            if self.error is not None:
                raise self.error
        finally:
            self.ended.set()


def served(directory: Path, group: Group) -> AbstractAsyncContextManager[None]:
    return serve_control_socket(directory, group, PEER, lambda: ("127.0.0.1:1",))


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A directory whose path is too long for a socket address."""
    deep = tmp_path / ("d" * 100) / ("e" * 100)
    deep.mkdir(parents=True)
    return deep


def other_uid(*_: object) -> int:
    """Return the id of another user."""
    return 12345


def ignore_progress(_: int) -> None:
    """Ignore progress."""


# -- requests --------------------------------------------------------------------------------------


async def test_inspect_returns_node_report(directory: Path) -> None:
    async with served(directory, Group()):
        result = await inspect_node(directory)
    assert result.group == REPORT
    assert (result.peer, result.pid, result.addresses) == (
        PEER.hex(),
        os.getpid(),
        ("127.0.0.1:1",),
    )


async def test_backup_arrives_unchanged(directory: Path, tmp_path: Path) -> None:
    chunks = (b"a", b"b" * 3_000_000, b"c" * (1 << 20), b"d")
    done: list[int] = []
    async with served(directory, Group(*chunks)):
        target, size = await back_up_node(directory, tmp_path / "file", done.append)
    assert isinstance(target, Path)
    assert target.read_bytes() == b"".join(chunks)
    assert size == sum(done) == sum(map(len, chunks))
    assert stat.S_IMODE(target.stat().st_mode) == 0o600


async def test_failed_backup_leaves_no_file(directory: Path, tmp_path: Path) -> None:
    group = Group(b"x" * 1000)
    group.error = StorageUnavailable("the log was closed")
    async with served(directory, group):
        with pytest.raises(StorageUnavailable, match="the log was closed"):
            await back_up_node(directory, tmp_path / "file", ignore_progress)
    assert not list(tmp_path.glob("file*"))


async def test_node_stopping_during_backup_leaves_no_file(directory: Path, tmp_path: Path) -> None:
    begun = asyncio.Event()

    class Hanging(Group):
        async def stream_backup(self) -> AsyncGenerator[bytes, None]:
            try:
                yield b"x" * 1000
                begun.set()
                await asyncio.Event().wait()
            finally:
                self.ended.set()

    group = Hanging()
    async with served(directory, group):
        writing = asyncio.create_task(back_up_node(directory, tmp_path / "file", ignore_progress))
        await begun.wait()
    assert group.ended.is_set()
    with pytest.raises(DialError, match="incomplete response"):
        await writing
    assert not list(tmp_path.glob("file*"))


async def test_client_disconnect_ends_backup(directory: Path) -> None:
    group = Group(*[b"x" * 1_000_000] * 1000)
    async with served(directory, group):
        connection = await asyncio.to_thread(connect_socket, directory)
        connection.sendall(b'{"op": "backup"}\n')
        await asyncio.to_thread(connection.recv, 1)
        assert not group.ended.is_set()
        connection.close()
        await asyncio.wait_for(group.ended.wait(), 10)


def test_control_socket_works_on_uvloop(directory: Path) -> None:
    uvloop = pytest.importorskip("uvloop")

    async def both() -> None:
        async with served(directory, Group()):
            assert (await inspect_node(directory)).group == REPORT

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(both())


# -- access control and limits ---------------------------------------------------------------------


async def test_socket_is_private_and_removed_on_exit(directory: Path) -> None:
    before = os.umask(0)
    try:
        async with served(directory, Group()):
            assert stat.S_IMODE((directory / SOCKET_NAME).stat().st_mode) == 0o600
    finally:
        os.umask(before)
    assert not list(directory.iterdir())


async def ask(directory: Path, request: bytes) -> bytes:
    """Send raw bytes, and return everything that the node sends until it disconnects."""
    connection = await asyncio.to_thread(connect_socket, directory)
    reader, writer = await asyncio.open_unix_connection(sock=connection)
    try:
        writer.write(request)
        return await asyncio.wait_for(reader.read(), 10)
    finally:
        writer.close()
        await writer.wait_closed()


async def test_server_refuses_another_user(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_server, "peer_uid", other_uid)
    async with served(directory, Group()):
        assert b"user 12345 may not control" in await ask(directory, b'{"op": "inspect"}\n')


@pytest.mark.parametrize(
    "request_",
    [b"\n", b"[]\n", b'{"op": "shutdown"}\n', b'{"op": "inspect", "x": 1}\n', b"x" * 10_000],
    ids=["empty", "array", "unknown", "more", "long"],
)
async def test_server_refuses_invalid_request(directory: Path, request_: bytes) -> None:
    async with served(directory, Group()):
        assert b"invalid control request" in await ask(directory, request_)
        assert (await inspect_node(directory)).group == REPORT


async def test_server_drops_client_with_incomplete_request(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_server, "_TIMEOUT", 0.05)
    async with served(directory, Group()):
        assert await ask(directory, b'{"op"') == b""


async def test_server_drops_client_that_does_not_read(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_server, "_TIMEOUT", 0.2)
    group = Group(*[b"x" * 1_000_000] * 1000)
    async with served(directory, group):
        connection = await asyncio.to_thread(connect_socket, directory)
        connection.sendall(b'{"op": "backup"}\n')
        await asyncio.wait_for(group.ended.wait(), 10)
        connection.close()


async def test_server_limits_concurrent_requests(directory: Path) -> None:
    async with served(directory, Group()):
        waiting = [await asyncio.to_thread(connect_socket, directory) for _ in range(4)]
        assert b"too many control requests" in await ask(directory, b'{"op": "inspect"}\n')
        for each in waiting:
            each.sendall(b'{"op": "inspect"}\n')
            assert await asyncio.to_thread(each.recv, 1)
            each.close()


# -- existing files at the socket's path -----------------------------------------------------------


async def test_stale_socket_is_replaced(directory: Path) -> None:
    create_listener(directory).close()
    assert (directory / SOCKET_NAME).is_socket()
    with pytest.raises(DialError, match="no `mosaik node` runs"):
        await inspect_node(directory)
    async with served(directory, Group()):
        assert (await inspect_node(directory)).group == REPORT


@pytest.mark.parametrize("kind", ["file", "link"])
async def test_file_or_symlink_is_neither_replaced_nor_followed(kind: str, directory: Path) -> None:
    place = directory / SOCKET_NAME
    if kind == "file":
        place.write_text("precious")
    else:
        (directory / "elsewhere").mkdir()
        create_listener(directory / "elsewhere").close()
        place.symlink_to(directory / "elsewhere" / SOCKET_NAME)
    with pytest.raises(ConfigError, match="is not a socket"):
        async with served(directory, Group()):
            pass
    assert place.read_text() == "precious" if kind == "file" else place.is_symlink()
    with pytest.raises(DialError, match="is not a socket"):
        connect_socket(directory)


async def test_another_users_socket_is_neither_replaced_nor_used(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_listener(directory).close()
    monkeypatch.setattr("mosaik.operator.socket._socket_owner", other_uid)
    with pytest.raises(ConfigError, match="belongs to user 12345"):
        async with served(directory, Group()):
            pass
    assert (directory / SOCKET_NAME).is_socket()
    with pytest.raises(DialError, match="neither you nor the directory's owner"):
        connect_socket(directory)


async def test_client_refuses_listener_of_another_user(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with served(directory, Group()):
        monkeypatch.setattr("mosaik.operator.socket.peer_uid", other_uid)
        with pytest.raises(DialError, match="runs as user 12345"):
            connect_socket(directory)


async def test_node_runs_on_file_system_without_sockets(
    directory: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise OSError(95, "Operation not supported")

    monkeypatch.setattr(node_server, "create_listener", refuse)
    async with served(directory, Group()):
        pass
    assert "will not work" in caplog.text


# -- the commands -----------------------------------------------------------------------------------


@pytest.mark.parametrize("command", [["inspect"], ["backup", "file"]])
def test_node_commands_fail_when_no_node_runs(
    command: list[str], tmp_path: Path, capsys: Capsys
) -> None:
    for place in (tmp_path, tmp_path / "nowhere"):
        assert main(["node", *command, "--data-dir", str(place)]) == 1
        assert f"no `mosaik node` runs in {place}" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


def test_node_commands_take_data_dir_from_configuration(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = tmp_path / "mosaik.toml"
    settings.write_text('[network]\ndata_dir = "here"\n')
    for arguments in (
        ["node", "inspect", "--config", str(settings)],
        ["node", "--config", str(settings), "inspect"],
    ):
        assert main(arguments) == 1
        assert f"no `mosaik node` runs in {tmp_path}/here" in capsys.readouterr().err
    monkeypatch.chdir(tmp_path)
    settings.write_text("")
    assert main(["node", "inspect"]) == 1
    assert "--data-dir" in capsys.readouterr().err


def test_client_reports_malformed_response(tmp_path: Path) -> None:
    async def speak(nonsense: bytes) -> None:
        listening = create_listener(tmp_path)

        async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.readline()
            writer.write(nonsense)
            writer.close()

        server = await asyncio.start_unix_server(answer, sock=listening)
        try:
            await inspect_node(tmp_path)
        finally:
            server.close()

    encode_frame = protocol.encode_frame
    for nonsense, message in [
        (b"\xff\xff\xff\xff\x02", "oversized frame of 4294967295 bytes"),
        (
            encode_frame(protocol.ControlFrame.VALUE, b"{}")
            + encode_frame(protocol.ControlFrame.END),
            "cannot decode the response",
        ),
        (encode_frame(protocol.ControlFrame.END), "cannot decode the response"),
        (b"\0\0\0\0\x09", "incomplete response"),
        (b"", "incomplete response"),
    ]:
        with pytest.raises(DialError, match=message):
            asyncio.run(speak(nonsense))


def test_node_report_fits_80_columns() -> None:
    member = MemberReport(
        peer=PEER.hex(), store="cd" * 16, incarnation=1, role="voter", bonded=True, is_leader=True
    )
    log = LogReport(
        url="sqlite:///var/lib/app/raft.db",
        engine="SQLite 3",
        capabilities=("kill-safe",),
        settings={},
        pruned_index=0,
        last_index=9,
        suspect=(8, 9),
    )
    refused = {"NOT_ALLOWED": 3, "TIMEOUT": 1}
    group = msgspec.structs.replace(
        REPORT, members=(member,), log=log, quarantined=True, refused=refused
    )
    report = NodeReport(peer=PEER.hex(), pid=1, version="1", addresses=("a:1",), group=group)
    text = "\n".join(_lines(report))
    assert "replica    cdcdcdcdcd.1" in text
    assert "7070707070  leader  up" in text
    assert "8 to 9 (corrupt" in text
    assert "does not vote or replicate" in text
    assert "3 NOT_ALLOWED" in text
    assert max(map(len, text.splitlines())) <= 80
    assert json.dumps(msgspec.to_builtins(report))


async def test_client_cancelled_while_connecting_closes_socket(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    ours, theirs = socket.socketpair()
    begun, may_connect = threading.Event(), threading.Event()

    def connect_late(_: Path) -> socket.socket:
        begun.set()
        assert may_connect.wait(10)
        return ours

    monkeypatch.setattr(client, "connect_socket", connect_late)
    asking = asyncio.create_task(inspect_node(tmp_path))
    await asyncio.to_thread(begun.wait)
    asking.cancel()
    await asyncio.wait([asking])
    may_connect.set()
    with theirs:
        reader, writer = await asyncio.open_connection(sock=theirs)
        async with asyncio.timeout(10):
            assert await reader.read() == b"", "our end was closed"
        writer.close()
    assert ours.fileno() == -1
