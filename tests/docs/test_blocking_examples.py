"""The examples for synchronous code do what their READMEs say, as real processes."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from mosaik import GroupKey
from mosaik.testing import free_ports
from tests.blocking.support import until
from tests.docs.pages import ROOT

pytestmark = pytest.mark.slow


class Terminals:
    """Runs programs in a copy of an example. They all append their output to one file."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: list[subprocess.Popen[bytes]] = []

    def copy(self, example: str, ports: dict[int, int]) -> None:
        ignored = shutil.ignore_patterns("data", "*.key")
        shutil.copytree(ROOT / "examples" / example, self.directory, ignore=ignored)
        for file in self.directory.glob("*.toml"):
            text = re.sub(r":(44\d\d)", lambda port: f":{ports[int(port[1])]}", file.read_text())
            file.write_text(text)
        GroupKey.generate().write_file(self.directory / "group.key")

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        # A shell ignores SIGINT in its background jobs, and children would inherit that.
        previous = signal.signal(signal.SIGINT, signal.default_int_handler)
        with (self.directory / "output").open("ab") as output:
            process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=self.directory,
                env={**os.environ, "HOME": str(self.directory)},
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        signal.signal(signal.SIGINT, previous)
        self.processes.append(process)
        return process

    @property
    def output(self) -> str:
        return (self.directory / "output").read_text()


@pytest.fixture
def terminals(tmp_path: Path) -> Iterator[Terminals]:
    terminals = Terminals(tmp_path / "example")
    yield terminals
    for process in terminals.processes:
        if process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
    if terminals.processes:
        print(terminals.output)


def test_four_gunicorn_workers_allow_exactly_the_limit(terminals: Terminals) -> None:
    pytest.importorskip("flask")
    pytest.importorskip("gunicorn")
    node_port, web_port = free_ports(2)
    terminals.copy("flask-rate-limit", {4433: node_port})
    issue = ("key", "issue", "web", "--role", "write", "--output", "web.key")
    assert terminals.start("-m", "mosaik", *issue).wait(60) == 0
    terminals.start("-m", "mosaik", "node", "--config", "mosaik.toml")
    until(lambda: "online" in terminals.output, within=60)
    server = terminals.start(
        *("-m", "gunicorn", "--preload", "--workers", "4"),
        f"--bind=127.0.0.1:{web_port}",
        "app:app",
    )
    until(lambda: terminals.output.count("Booting worker") == 4, within=60)

    def get(_: int) -> tuple[int, int | None]:
        with closing(HTTPConnection("127.0.0.1", web_port, timeout=30)) as connection:
            connection.request("GET", "/")
            response = connection.getresponse()
            return response.status, json.load(response).get("worker")

    with ThreadPoolExecutor(12) as pool:
        responses = list(pool.map(get, range(150)))
    assert Counter(status for status, _ in responses) == {200: 100, 429: 50}
    assert len({worker for _, worker in responses if worker}) > 1
    server.terminate()
    assert server.wait(30) == 0
    assert "Traceback" not in terminals.output


def test_job_runs_on_one_host_and_moves_when_that_host_stops(terminals: Terminals) -> None:
    ports = free_ports(3)
    terminals.copy("singleton-job", dict(zip((4401, 4402, 4403), ports, strict=True)))
    hosts = {f"127.0.0.1:{port}": terminals.start("job.py", f"127.0.0.1:{port}") for port in ports}

    def steps() -> list[tuple[int, str, int]]:
        found = re.findall(r"step (\d+) on (\S+) with token (\d+)\n", terminals.output)
        return [(int(step), host, int(token)) for step, host, token in found]

    until(lambda: len(steps()) >= 3, within=60)
    first = steps()[-1][1]
    hosts[first].kill()
    hosts[first].wait()
    until(lambda: steps()[-1][1] != first, within=60)
    second = steps()[-1][1]
    hosts[second].send_signal(signal.SIGINT)
    terminals.start("job.py", first)
    assert hosts[second].wait(60) == 0
    until(lambda: steps()[-1][1] != second, within=60)

    numbers, tokens = [step for step, _, _ in steps()], [token for _, _, token in steps()]
    assert numbers == sorted(set(numbers)), "a step ran twice"
    assert tokens == sorted(tokens), "two hosts ran at the same time"
    assert "Traceback" not in terminals.output
