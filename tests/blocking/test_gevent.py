"""The blocking client in processes that gevent has patched."""

import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from mosaik.blocking import KV, Client, Lock, Network
from tests.blocking.support import until
from tests.docs.pages import ROOT

pytest.importorskip("gevent")


def python(*arguments: str) -> subprocess.CompletedProcess[str]:
    # Python warns about every fork of a process that has threads.
    command = [sys.executable, "-W", "ignore:This process", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=50)


def without_addresses(text: str) -> str:
    return re.sub(r" at 0x\w+", "", text)


def complaint_about_thread_from_before_the_patch() -> str:
    """Return what a fork prints without mosaik. The hook of gevent 26.9 fails for any such thread."""
    program = (
        "import os, threading; from gevent import monkey; "
        "threading.Thread(target=threading.Event().wait, daemon=True).start(); "
        "monkey.patch_all(); os.wait() if os.fork() else os._exit(0)"
    )
    return without_addresses(python("-c", program).stderr)


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["uvloop", pytest.param("asyncio", marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    "when", ["first", *(pytest.param(it, marks=pytest.mark.slow) for it in ("imported", "used"))]
)
def test_client_cooperates_with_greenlets_whenever_gevent_patches(
    network: Network, client: Client[Any, Any, Any], when: str, loop: str
) -> None:
    pytest.importorskip(loop)
    # Not with -m, which would import the packages of the tests, and mosaik, before the patch.
    program = "import runpy, sys; runpy.run_path(sys.argv.pop(1), run_name='__main__')"
    path = Path(__file__).with_name("gevent_program.py")
    done = python("-c", program, str(path), when, loop, network.addresses[0])
    expected = complaint_about_thread_from_before_the_patch() if when == "used" else ""
    assert without_addresses(done.stderr) == expected
    assert (done.stdout, done.returncode) == ("timed out\nb'child'\n", 0)
    assert Lock(client, when + loop).state().holder is None
    assert Lock(client, f"{when}{loop}/ended").state().holder is None
    assert Lock(client, f"{when}{loop}/running").state().holder is not None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "remedy"),
    [
        ("Network('test').start()", "use a Client"),
        (
            "Client('test', mdns=True, key=KEY, machine=KeyValue(), timeout=3).connect()",
            "bootstrap",
        ),
    ],
)
def test_node_and_mdns_are_refused_under_gevent(call: str, remedy: str) -> None:
    pytest.importorskip("zeroconf")
    imports = (
        "from gevent import monkey; monkey.patch_all(); from mosaik.blocking import Client, Network; "
        "from mosaik.machines import KeyValue; from tests.blocking.support import KEY"
    )
    error = python("-c", f"{imports}; {call}").stderr.splitlines()[-1]
    assert "that gevent has patched" in error
    assert remedy in error


@pytest.mark.slow
def test_locks_that_native_threads_share_stay_native_under_gevent() -> None:
    program = (
        "from _thread import RLock; from gevent import monkey; monkey.patch_all(); "
        "from mosaik._system import descriptors; from mosaik._util import loops; "
        "future = loops.LastingExecutor(1, 'test').submit(int); "
        "print(type(descriptors.tracking._lock) is type(future._condition._lock) is RLock)"
    )
    assert python("-c", program).stdout == "True\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    "start",
    [
        "loop.current()._start(); loop.current().call_soon(work)",
        "threads.LastingExecutor(1, 'test').submit(work)",
    ],
    ids=["loop", "executor"],
)
def test_exit_is_silent_if_greenlet_of_native_thread_is_freed_late(start: str) -> None:
    """A thread's greenlet is freed some time after its end. Here that is after gevent is torn down."""
    program = (
        "import logging, os, sys, threading; "
        "from mosaik._util import threads; from mosaik.blocking import loop; "
        "from gevent import getcurrent, monkey; from mosaik._system.gevent import Latch; "
        "monkey.patch_all(ssl=False); done = Latch(); os.modules = [*sys.modules.values()]; "
        "work = lambda: (threading.current_thread(), setattr(logging, 'kept', getcurrent()), done.set()); "
        f"{start}; done.block()"
    )
    done = python("-c", program)
    assert (done.stderr, done.returncode) == ("", 0)


@contextmanager
def gunicorn(node: str, log: Path, options: list[str]) -> Generator[Callable[[str], str]]:
    """Run `gevent_app` in one worker, and yield a function that requests a path."""
    with socket.create_server(("127.0.0.1", 0)) as listener, log.open("w") as output:
        port = listener.getsockname()[1]
        command = [sys.executable, "-m", "gunicorn", "--worker-class=gevent", *options]
        server = subprocess.Popen(
            [*command, f"--bind=fd://{listener.fileno()}", "tests.blocking.gevent_app:app"],
            cwd=ROOT,
            env={**os.environ, "HOME": str(log.parent), "NODE": node},
            pass_fds=[listener.fileno()],
            stderr=output,
            start_new_session=True,
        )

    def get(path: str) -> str:
        with closing(HTTPConnection("127.0.0.1", port, timeout=40)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    try:
        yield get
        server.terminate()
        assert server.wait(40) == 0
    finally:
        if server.poll() is None:
            os.killpg(server.pid, signal.SIGKILL)
            server.wait()
        print(log.read_text())


@pytest.mark.slow_variants
@pytest.mark.parametrize("options", [[], ["--preload"]], ids=["plain", "preload"])
def test_gevent_worker_serves_requests_while_others_wait_and_exits_cleanly(
    network: Network, client: Client[Any, Any, Any], tmp_path: Path, options: list[str]
) -> None:
    pytest.importorskip("gunicorn")
    kv = KV(client)
    kv.delete("watching")
    log = tmp_path / "log"
    by_name = network.addresses[0].replace("127.0.0.1", "localhost")
    lock = Lock(client, "web", ttl=60, timeout=30)
    with ThreadPoolExecutor(51) as pool, gunicorn(by_name, log, options) as get:
        event = pool.submit(get, "/watch")
        until(lambda: kv.get("watching"), within=40)
        with lock:
            counts = pool.map(get, ["/increment"] * 50)
            until(lambda: lock.state().waiters == 50, within=40)
        assert sorted(map(int, counts)) == list(range(1, 51))
        kv.put("signal", b"go")
        assert event.result() == "b'go'"
        assert get("/give_up") == "0"
        assert get("/keep") == "True"
    assert lock.state().holder is None
    assert not [line for line in log.read_text().splitlines() if "[INFO]" not in line]
