"""Nodes and clients after a fork in C, after the main thread's end, and in `multiprocessing` children."""

import subprocess
import sys
from pathlib import Path

import pytest

from mosaik.storage import list_backends
from tests.docs.pages import ROOT
from tests.platforms import needs_posix

pytestmark = pytest.mark.slow


def run(program: str, *arguments: object) -> str:
    options = ["-W", "ignore:This process", "-m", "tests.blocking.host_programs"]
    command = [sys.executable, *options, program, *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=100)
    assert not done.stderr, done.stderr
    assert done.returncode == 0
    return done.stdout


def embedded_backends() -> list[str]:
    installed = {each.scheme for each in list_backends() if each.importable}
    return sorted(installed & {"sqlite", "lmdb", "rocksdb"})


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux: fork through libc, /proc")
def test_child_of_a_fork_in_c_gets_its_own_session_and_leaves_the_node(tmp_path: Path) -> None:
    assert run("fork_unseen", tmp_path) == "7\n"


@needs_posix("fork")
def test_async_client_refuses_to_share_its_session_with_a_forked_child(tmp_path: Path) -> None:
    assert run("fork_with_async_client", tmp_path) == "refused\n"


def test_nodes_and_clients_work_in_a_thread_that_outlives_the_main_thread(tmp_path: Path) -> None:
    assert run("after_main_thread", tmp_path, *embedded_backends()) == "done\n"


@needs_posix("forkserver")
def test_nodes_and_clients_work_in_spawn_and_forkserver_children(tmp_path: Path) -> None:
    assert run("in_children", tmp_path, *embedded_backends()) == "done\n" * 2
