"""Both ends of the socket of `mosaik reload`, around a reload that the test ends."""

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest

from mosaik._system import local_socket
from mosaik.cli.node.reloads import MAX_MESSAGE, Outcome, Reloads, Result, socket_name
from mosaik.cli.reload import ask_node
from tests.platforms import needs_linux, needs_posix
from tests.waiting import until

pytestmark = [pytest.mark.real_time, needs_posix("Unix sockets")]

TIMEOUT = 120
DEPLOYED = Result(Outcome.DEPLOYED, "first")
REFUSED = Result(Outcome.REFUSED, "second")


class Node:
    def __init__(self, home: Path) -> None:
        self.home = home
        self.reloads = Reloads(str(home), None)
        self.begun = 0
        self.results: asyncio.Queue[Result] = asyncio.Queue()

    async def reload(self, _is_explicit: bool) -> Result:
        self.begun += 1
        return await self.results.get()

    def start(self) -> None:
        self.serving = asyncio.create_task(self.reloads.serve(self.reload))

    def ask(self, timeout: float = TIMEOUT) -> asyncio.Task[Result]:
        return asyncio.create_task(asyncio.to_thread(ask_node, self.home, timeout))


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    node = Node(tmp_path.resolve())
    with node.reloads:
        node.start()
        yield node
        node.serving.cancel()
        await asyncio.wait([node.serving])


async def test_requests_during_a_reload_share_the_next_one(node: Node) -> None:
    first = node.ask()
    await until(lambda: node.begun == 1, TIMEOUT)
    later = [node.ask(), node.ask()]
    await until(lambda: len(node.reloads._callers) == 2, TIMEOUT)  # pyright: ignore[reportPrivateUsage]
    node.results.put_nowait(DEPLOYED)
    node.results.put_nowait(REFUSED)
    assert await asyncio.gather(first, *later) == [DEPLOYED, REFUSED, REFUSED]
    assert node.begun == 2


async def test_outcome_is_unknown_if_the_node_ends_meanwhile(node: Node) -> None:
    asking = node.ask()
    await until(lambda: node.begun == 1, TIMEOUT)
    node.serving.cancel()
    assert (await asking).outcome is Outcome.UNKNOWN
    await asyncio.wait([node.serving])
    assert (await node.ask()).outcome is Outcome.NO_NODE


async def test_caller_that_gives_up_leaves_the_node_serving(node: Node) -> None:
    result = await node.ask(timeout=0.05)
    assert (result.outcome, "goes on" in result.message) == (Outcome.UNKNOWN, True)
    await until(lambda: node.begun == 1, TIMEOUT)
    node.results.put_nowait(DEPLOYED)
    node.results.put_nowait(Result(Outcome.REFUSED, "\0" * (1 << 20)))
    assert await node.ask() == Result(Outcome.REFUSED, "\0" * MAX_MESSAGE)


async def test_node_of_another_directory_is_not_reloaded(node: Node) -> None:
    (node.home / "other").mkdir()
    for name in ("other", "missing"):
        assert ask_node(node.home / name, TIMEOUT).outcome is Outcome.NO_NODE
    assert node.begun == 0


@needs_linux("abstract sockets")
async def test_node_denies_another_user(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        local_socket, "_own_users", tuple
    )  # The caller trusts the directory's owner.
    node.results.put_nowait(DEPLOYED)
    assert (await node.ask()).outcome is Outcome.DENIED
    assert node.begun == 0


@needs_linux("abstract sockets")
async def test_caller_does_not_believe_a_stranger_that_has_the_name(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stranger(_: socket.socket) -> int:
        return os.geteuid() + 1

    def permit(_: socket.socket) -> bool:
        return True

    monkeypatch.setattr(local_socket, "_user_of", stranger)
    monkeypatch.setattr(local_socket, "is_permitted", permit)
    node.results.put_nowait(DEPLOYED)
    assert (await node.ask()).outcome is Outcome.DENIED


async def test_socket_file_is_private_and_replaces_only_an_abandoned_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_socket, "_IS_ABSTRACT", False)  # As on macOS.
    node = Node(tmp_path.resolve())
    name = socket_name(node.home)
    with local_socket.listen(name) as killed:
        path = Path(killed.getsockname())
        with pytest.raises(OSError, match="in use"):
            local_socket.listen(name)
    assert (await node.ask()).outcome is Outcome.NO_NODE
    with node.reloads:
        assert path.stat().st_mode & 0o777 == 0o600
        node.start()
        node.results.put_nowait(DEPLOYED)
        assert await node.ask() == DEPLOYED
        node.serving.cancel()
        await asyncio.wait([node.serving])
    assert not path.exists()


def fill_queue(name: str) -> None:
    with suppress(BlockingIOError):
        while True:
            with socket.socket(socket.AF_UNIX) as caller:
                caller.setblocking(False)
                caller.connect(f"\0{name}")


@needs_linux("abstract sockets")
async def test_flood_of_connections_takes_few_descriptors_at_a_time(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    counts: list[int] = []

    def deny(_: socket.socket) -> bool:
        counts.append(len(os.listdir("/proc/self/fd")))
        return False

    monkeypatch.setattr(local_socket, "is_permitted", deny)
    before = len(os.listdir("/proc/self/fd"))
    fill_queue(socket_name(node.home))
    await until(lambda: len(counts) > 100, TIMEOUT)
    assert max(counts) < before + 10


@needs_linux("abstract sockets")
def test_caller_reports_a_queue_that_stays_full(tmp_path: Path) -> None:
    with local_socket.listen(socket_name(tmp_path)):
        fill_queue(socket_name(tmp_path))
        assert ask_node(tmp_path, 0.05).outcome is Outcome.FAILED


async def test_node_whose_name_is_taken_warns_and_listens_once_it_is_free(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    node = Node(tmp_path.resolve())
    squatter = local_socket.listen(socket_name(node.home))
    with squatter, node.reloads:
        node.start()
        await until(lambda: "cannot reach this node" in caplog.text, TIMEOUT)
        local_socket.close(squatter)
        await until(lambda: node.reloads._listener is not None, TIMEOUT)  # pyright: ignore[reportPrivateUsage]
        node.results.put_nowait(DEPLOYED)
        assert await node.ask() == DEPLOYED
        node.serving.cancel()
        await asyncio.wait([node.serving])
