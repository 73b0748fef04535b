"""Signals and child processes. A child holds a connection, whose end shows that the child is gone."""

import asyncio
import os
import select
import socket
import subprocess
import sys
from collections.abc import Generator
from contextlib import suppress

import pytest

from mosaik._system.processes import Signals, send_signal, start_process

pytestmark = pytest.mark.real_time

_ECHO = """
import os, socket
with socket.create_connection(("127.0.0.1", int(os.environ["ECHO_PORT"]))) as link:
    while data := link.recv(1):
        link.send(data)
"""
_PARENT = """
import os, subprocess, sys
subprocess.run([sys.executable, "-c", sys.argv[1], str(os.getpid())])
"""
_BOUND = """
import sys
from mosaik._system import processes
{}
processes.exit_with_parent(int(sys.argv[1]))
"""
_TREE = """
import asyncio, os, sys
from mosaik._system.process_tree import ProcessTree
async def main():
    tree = ProcessTree()
    tree.start([sys.executable, "-c", *sys.argv[1:]], os.environ)
    getattr(tree, input())()
    input()
asyncio.run(main())
"""


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Generator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        monkeypatch.setenv("ECHO_PORT", str(listener.getsockname()[1]))
        yield listener


async def start(*program: str) -> asyncio.subprocess.Process:
    return await start_process([sys.executable, "-c", *program], os.environ, stdin=subprocess.PIPE)


def accept(server: socket.socket) -> socket.socket:
    link, _ = server.accept()
    link.settimeout(20)
    link.send(b"?")
    assert link.recv(1) == b"?"
    return link


def assert_ends(link: socket.socket) -> None:
    with suppress(ConnectionError):
        assert link.recv(1) == b""


async def test_child_stopped_twice_is_silent_until_continued_once(server: socket.socket) -> None:
    child = await start(_ECHO)
    with accept(server) as link:
        send_signal(child.pid, Signals.SIGSTOP)
        send_signal(child.pid, Signals.SIGSTOP)
        link.send(b"!")
        answered, _, _ = select.select([link], [], [], 0.3)
        send_signal(child.pid, Signals.SIGCONT)
        assert link.recv(1) == b"!"
    await child.wait()
    assert not answered


@pytest.mark.parametrize(
    "setup", ["", "processes.prctl = lambda *_: False"], ids=["as is", "no prctl"]
)
async def test_child_exits_when_its_parent_is_killed(server: socket.socket, setup: str) -> None:
    parent = await start(_PARENT, _BOUND.format(setup) + _ECHO)
    with accept(server) as link:
        send_signal(parent.pid, Signals.SIGKILL)
        assert_ends(link)
    await parent.wait()


@pytest.mark.slow
@pytest.mark.parametrize("how", ["terminate", "kill", "close", "owner is killed"])
async def test_process_tree_ends_its_grandchild(server: socket.socket, how: str) -> None:
    # On POSIX, the grandchild leaves the command's process group.
    owner = await start(_TREE, _PARENT, "import os; getattr(os, 'setpgrp', int)()" + _ECHO)
    assert owner.stdin is not None
    with accept(server) as link:
        if how == "owner is killed":
            owner.kill()
        else:
            owner.stdin.write(f"{how}\n".encode())
        assert_ends(link)
    await owner.communicate(b"\n")
    assert (owner.returncode == 0) == (how != "owner is killed")
