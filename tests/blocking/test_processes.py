"""The blocking API across a fork and at the interpreter's exit."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from mosaik.blocking import Client, Lock, Network
from tests.docs.pages import ROOT


def run(program: str, argument: object) -> str:
    """Run a program of `tests.blocking.programs`, which must succeed without any warning."""
    # Python warns about every fork of a process that has threads.
    options = ["-W", "error", "-W", "ignore:This process"]
    command = [sys.executable, *options, "-m", "tests.blocking.programs", program, str(argument)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=50)
    assert not done.stderr, done.stderr
    assert done.returncode == 0
    return done.stdout


def test_forked_child_reconnects_and_leaves_the_parents_lock_and_watch(network: Network) -> None:
    run("fork_with_client", network.addresses[0])


@pytest.mark.slow
def test_forked_child_is_refused_the_parents_node(tmp_path: Path) -> None:
    run("fork_with_node", tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_forked_child_inherits_no_lock_of_the_running_callback(loop: str) -> None:
    pytest.importorskip(loop)
    run("fork_while_loop_is_busy", loop)


@pytest.mark.slow
def test_exit_releases_locks_except_those_of_running_daemon_threads(
    network: Network, client: Client[Any, Any, Any]
) -> None:
    run("exit_with_open_handles", network.addresses[0])
    state = Lock(client, "exit").state()
    assert (state.holder, state.waiters) == (None, 0)
    assert Lock(client, "daemon").state().holder is not None


@pytest.mark.slow
def test_exit_wakes_a_daemon_thread_only_if_the_process_lingers() -> None:
    assert run("exit_during_call", "leave") == ""
    assert run("exit_during_call", "join") == "ended\n"


@pytest.mark.slow
def test_exit_closes_a_node_that_outlived_the_main_thread(tmp_path: Path) -> None:
    assert run("exit_with_open_node", tmp_path) == "2\n"
    assert not list(tmp_path.rglob("*-wal"))  # SQLite deletes it when the store is closed.
    assert run("exit_with_open_node", tmp_path) == "3\n"
