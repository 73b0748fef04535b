"""Runs the recipes of the documentation's page on servers, and reloads them under load.

The files and the commands come from the page. Only the ports differ, and the member imports its machine
through a module that a test can edit. The Django project of the page's reader is `DJANGO_PROJECT`.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Final, Self

from mosaik.blocking import Client
from mosaik.machines import Counter
from mosaik.testing import free_ports
from tests.blocking.support import until
from tests.docs.pages import DOCS, commands, files

PAGE: Final = DOCS / "how-to" / "run-in-your-server.md"
DJANGO_PROJECT: Final = """\
from django.http import HttpResponse
from django.urls import path

from mosaik.blocking import Client
from mosaik.machines import Counter

DEBUG = True
SECRET_KEY = "only for development"
ROOT_URLCONF = __name__

counter = Client.from_config(machine=Counter())


def count(request, user, key):
    return HttpResponse(counter.execute(Counter.Increment(1), idempotency_key=(user, key)).result)


urlpatterns = [path("count/<user>/<key>", count)]
"""
FILES: Final = files(PAGE) | {"project.py": DJANGO_PROJECT}
COMMANDS: Final = [command for block in commands(PAGE) for command in block]
#: Seconds for any one step, on a loaded machine.
TIMEOUT: Final = 90
#: Seconds for a worker's call, which may have to outlast a member's start. gunicorn allows 30.
CALL_TIMEOUT: Final = 25
#: Requests that each caller must get acknowledged before a reload, and again after it.
REQUESTS: Final = 10

#: Sends a request with this idempotency key, and returns the count. Raises `OSError` if it was cut off.
Send = Callable[[str], int]


class Project:
    """A directory with the page's files and keys, and the programs that run in it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.node_port, self.web_port = free_ports(2)
        self._processes: list[subprocess.Popen[bytes]] = []
        directory.mkdir(exist_ok=True)
        for name, text in FILES.items():
            text = text.replace("mosaik.machines:Counter", "machine:Counter")
            (directory / name).write_text(text.replace("4433", str(self.node_port)))
        self.machine = directory / "machine.py"
        self.machine.write_text("from mosaik.machines import Counter\n")

    def edit_machine(self, line: str) -> str:
        """Add a line to the machine's module, and return the text that it had."""
        before = self.machine.read_text()
        self.machine.write_text(f"{before}{line}\n")
        return before

    def __enter__(self) -> Self:
        for command in COMMANDS:
            if command.startswith("mosaik key"):
                assert self.start(command).wait(TIMEOUT) == 0
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        print(self.output[-20_000:])

    def start(self, command: str) -> subprocess.Popen[bytes]:
        path = os.pathsep.join([str(Path(sys.executable).parent), os.defpath])
        environ = {"PATH": path, "HOME": str(self.directory), "MOSAIK_ASSUME_DISK": "1"}
        # uvicorn abandons a reload if a new worker needs more than 5 s to start.
        environ["UVICORN_TIMEOUT_WORKER_HEALTHCHECK"] = str(TIMEOUT)
        environ["MOSAIK_CLIENTS__TIMEOUT"] = str(CALL_TIMEOUT)
        with (self.directory / "output").open("ab") as output:
            process = subprocess.Popen(
                shlex.split(command.replace("8000", str(self.web_port))),
                cwd=self.directory,
                env=environ,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self._processes.append(process)
        return process

    def start_node(self) -> None:
        self.start("mosaik node")
        until(lambda: "online" in self.output, TIMEOUT)

    @property
    def output(self) -> str:
        """What the programs have written, without the access log."""
        text = (self.directory / "output").read_text(errors="replace")
        return re.sub(r"(?m)^.*POST /count/.*\n", "", text)

    def post(self, key: str, *, cut_off: int | None = None) -> int:
        """Send a request. `cut_off` is a status that counts as a broken connection."""
        with closing(HTTPConnection("127.0.0.1", self.web_port, timeout=TIMEOUT)) as connection:
            try:
                connection.request("POST", f"/count/ann/{key}")
                response = connection.getresponse()
                body = response.read()
            except HTTPException as error:
                raise ConnectionError from error
        # Without a Content-Length, a response that was cut off before its body looks complete.
        if response.status == cut_off or (response.status, body) == (200, b""):
            raise ConnectionError
        assert response.status == 200, body
        return int(body)

    def count(self) -> int:
        """Ask the node, and not the host."""
        with Client.from_config(self.directory / "client.toml", machine=Counter()) as client:
            return client.query(Counter.Value(), timeout=TIMEOUT)


def stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    assert process.wait(TIMEOUT) in {0, -signal.SIGTERM, 128 + signal.SIGTERM}


class Caller:
    """Sends one request after another, and repeats each until it is acknowledged."""

    def __init__(self, send: Send) -> None:
        self.send = send
        self.counts: dict[str, int] = {}
        self.repeats = 0

    def run(self, stopping: threading.Event, abandoned: threading.Event) -> None:
        while not stopping.is_set():
            key, deadline = uuid.uuid4().hex, time.monotonic() + TIMEOUT
            while key not in self.counts and not abandoned.is_set():
                try:
                    self.counts[key] = self.send(key)
                except OSError:
                    assert time.monotonic() < deadline, "the host does not serve"
                    self.repeats += 1
                time.sleep(0.01)


def reload_under_load(
    project: Project, sends: Sequence[Send], reloads: Sequence[Callable[[], object]]
) -> int:
    """Run each reload while one caller uses each of `sends`, and check that the count is exact.

    A reload returns when the old code has stopped serving. The result is the number of requests that had
    to be repeated because of the reloads.
    """
    callers = [Caller(send) for send in sends]
    stopping, abandoned = threading.Event(), threading.Event()

    def serve(running: list[Future[None]]) -> None:
        goals = [len(caller.counts) + REQUESTS for caller in callers]
        for caller, goal in zip(callers, goals, strict=True):
            while len(caller.counts) < goal:
                for future in filter(Future[None].done, running):
                    future.result()
                time.sleep(0.01)

    with ThreadPoolExecutor(len(callers)) as pool:
        running = [pool.submit(caller.run, stopping, abandoned) for caller in callers]
        try:
            serve(running)
            repeats_at_start = sum(caller.repeats for caller in callers)
            for reload in reloads:
                reload()
                serve(running)
        except BaseException:
            abandoned.set()
            raise
        finally:
            stopping.set()
    for future in running:
        future.result()

    counts = sorted(count for caller in callers for count in caller.counts.values())
    assert counts == list(range(1, len(counts) + 1))
    for (
        caller
    ) in callers:  # A reload seldom cuts off a request that was applied, so act as if it had.
        key, count = next(iter(caller.counts.items()))
        assert caller.send(key) == count
    assert project.count() == len(counts)
    repeats = sum(caller.repeats for caller in callers) - repeats_at_start
    print(f"{len(counts)} requests were acknowledged and counted, after {repeats} repeats")
    return repeats
