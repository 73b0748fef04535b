"""Each recipe for a server serves through a reload under load, with an exact count."""

import runpy
import shutil
import signal
import socket
import time
from contextlib import ExitStack, chdir, suppress
from functools import partial
from pathlib import Path
from typing import Literal, NamedTuple

import pytest

from tests.blocking import support
from tests.hosts.driver import (
    COMMANDS,
    FILES,
    TIMEOUT,
    Project,
    reload_under_load,
    stop,
)
from tests.process_table import children, descendants, running


class Recipe(NamedTuple):
    command: str
    reload: Literal["restart", "SIGHUP", "edit"]
    workers: int = 1


#: The conditions run `ps` or read the whole log.
until = partial(support.until, pause=0.25)

DEPLOYED = "the new code is deployed"
EMBEDDED_UVICORN = "uvicorn api:app --port 8000"
EMBEDDED_GUNICORN = "gunicorn web:app --bind 127.0.0.1:8000 --threads 4"
UVICORN = "mosaik node -- uvicorn api:app --port 8000 --workers 3"
GUNICORN = "mosaik node -- gunicorn web_client:app --bind 127.0.0.1:8000 --workers 3"
SEPARATE_GUNICORN = GUNICORN.replace("mosaik node --", "env MOSAIK_CONFIG=client.toml")
DEVELOP = "mosaik node --reload --"
UWSGI = (
    "mosaik node -- uwsgi --module web_client:app --http-socket 127.0.0.1:8000 --master --processes 3 "
    "--die-on-term --enable-threads --py-call-uwsgi-fork-hooks"
)
#: The harder case for a host that imports the application and then forks.
USED_BEFORE_THE_FORK = FILES["web_client.py"] + "\ncounter.connect()\n"
CELERY = "mosaik node -- celery --app tasks worker --concurrency 3"
RECIPES = {
    "uvicorn": Recipe(EMBEDDED_UVICORN, "restart"),
    "uvicorn-reload": Recipe(f"{EMBEDDED_UVICORN} --reload", "edit"),
    "gunicorn": Recipe(EMBEDDED_GUNICORN, "SIGHUP"),
    "gunicorn-separate": Recipe(SEPARATE_GUNICORN, "SIGHUP", 3),
    "node-uvicorn": Recipe(UVICORN, "SIGHUP", 3),
    "node-gunicorn": Recipe(GUNICORN, "SIGHUP", 3),
    "node-gunicorn-preload": Recipe(f"{GUNICORN} --preload", "SIGHUP", 3),
    "node-gunicorn-gevent": Recipe(f"{GUNICORN} --worker-class gevent", "SIGHUP", 3),
    "node-uwsgi": Recipe(UWSGI, "SIGHUP", 3),
    "node-uvicorn-reload": Recipe(f"{DEVELOP} {EMBEDDED_UVICORN} --reload", "edit"),
    "node-flask": Recipe(f"{DEVELOP} flask --app web_client run --port 8000 --debug", "edit"),
    "node-django": Recipe(f"{DEVELOP} python -m django runserver 8000 --settings project", "edit"),
}


class Server:
    def __init__(self, project: Project, recipe: Recipe) -> None:
        self.project = project
        self.recipe = recipe
        self.process = project.start(recipe.command)
        self._is_under_node = recipe.command.startswith("mosaik node")

    def restart(self) -> None:
        old = descendants(self.process.pid)
        stop(self.process)
        assert not (self._is_under_node and running(old))
        self.process = self.project.start(self.recipe.command)

    def workers(self) -> set[int]:
        """Return the processes below the server's first one."""
        servers = children(self.process.pid) if self._is_under_node else {self.process.pid}
        return {pid for server in servers for pid in descendants(server)}

    def reload(self) -> None:
        """Reload with new code for the machine, and wait until the old workers have ended."""
        if self.recipe.reload == "restart":
            self.restart()
            return
        until(lambda: len(self.workers()) >= self.recipe.workers, TIMEOUT)
        old, deploys = self.workers(), self.project.output.count(DEPLOYED)
        if self._is_under_node:
            self.project.edit_machine("# edited")
        if self.recipe.reload == "SIGHUP":
            self.process.send_signal(signal.SIGHUP)
        if self._is_under_node:
            until(lambda: self.project.output.count(DEPLOYED) > deploys, TIMEOUT)
        deadline = time.monotonic() + TIMEOUT
        while len(old - running(old)) < self.recipe.workers:
            assert time.monotonic() < deadline, "the old workers still run"
            # A reloader misses an edit that precedes its first look at the file.
            if self.recipe.reload == "edit":
                for file in self.project.directory.glob("*.py"):
                    file.touch()
                with suppress(AssertionError):
                    until(lambda: old - running(old), 10)
            time.sleep(0.1)


def test_every_command_of_the_page_is_tested() -> None:
    shown = {command for command in COMMANDS if not command.startswith("mosaik key")}
    assert shown == {CELERY, *(recipe.command for recipe in RECIPES.values())}


@pytest.mark.parametrize("recipe", RECIPES.values(), ids=list(RECIPES))
def test_web_server_counts_exactly_through_two_reloads_and_a_stop(
    recipe: Recipe, tmp_path: Path
) -> None:
    with Project(tmp_path) as project:
        if recipe.command == SEPARATE_GUNICORN:
            project.start_node()
        if recipe.command == UWSGI or "--preload" in recipe.command:
            (tmp_path / "web_client.py").write_text(USED_BEFORE_THE_FORK)
        server = Server(project, recipe)
        reload_under_load(
            project, [project.post] * 4, [server.reload, server.reload, server.restart]
        )
        stop(server.process)
        # uWSGI closes the descriptors of a running thread.
        assert recipe.command == UWSGI or "Traceback" not in project.output


def test_embedded_gunicorn_reloads_while_a_slow_request_holds_the_old_worker(
    tmp_path: Path,
) -> None:
    with Project(tmp_path) as project:
        server = Server(project, RECIPES["gunicorn"])

        def reload() -> None:
            with socket.create_connection(("127.0.0.1", project.web_port), TIMEOUT) as slow:
                slow.sendall(b"POST /slow HTTP/1.1\r\n")
                time.sleep(1)
                server.process.send_signal(signal.SIGHUP)
                until(lambda: "for a predecessor" in project.output, TIMEOUT)
                slow.sendall(b"Host: localhost\r\n\r\n")
                assert slow.recv(12) == b"HTTP/1.1 404"

        reload_under_load(project, [project.post] * 4, [reload])


def test_connected_gunicorn_outlasts_a_node_that_is_down(tmp_path: Path) -> None:
    with Project(tmp_path) as project:
        server = Server(project, RECIPES["gunicorn-separate"])
        until(lambda: "Booting worker" in project.output, TIMEOUT)
        with pytest.raises(ConnectionError):
            project.post("early", cut_off=503)
        assert "errors.Offline" in project.output
        project.start_node()
        assert project.post("early") == 1
        stop(server.process)


#: Keeps mosaik's thread awake in the process that imports it, as pings do only now and then.
AWAKE = """
import asyncio
from mosaik.blocking.loop import current

async def tick():
    while True:
        await asyncio.sleep(0.001)

async def start():
    current().spawn(tick())

current().run(start)
"""


def test_uwsgi_master_survives_reloads_while_the_background_thread_runs(tmp_path: Path) -> None:
    with Project(tmp_path) as project:
        (tmp_path / "web_client.py").write_text(USED_BEFORE_THE_FORK + AWAKE)
        server = Server(project, RECIPES["node-uwsgi"])
        reload_under_load(project, [project.post], [server.reload] * 3)


def three_hosts(stack: ExitStack, tmp_path: Path) -> list[Project]:
    projects = [stack.enter_context(Project(tmp_path / each)) for each in "abc"]
    bootstrap = [f"127.0.0.1:{project.node_port}" for project in projects]
    for project in projects[1:]:
        shutil.copy(projects[0].directory / "group.key", project.directory)
    for project in projects:
        config = project.directory / "mosaik.toml"
        text = config.read_text().replace("bootstrap_expect = 1", "bootstrap_expect = 3")
        config.write_text(text.replace("[network]", f"[network]\nbootstrap = {bootstrap}"))
    return projects


@pytest.mark.parametrize("name", ["uvicorn", "gunicorn"])
def test_three_embedded_members_count_exactly_while_reloaded_in_turn(
    name: str, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        projects = three_hosts(stack, tmp_path)
        servers = [Server(project, RECIPES[name]) for project in projects]
        sends = [project.post for project in projects]
        reload_under_load(projects[0], sends, [server.reload for server in servers])
        assert not any("Traceback" in project.output for project in projects)


def refuse_broken_code(server: Server) -> None:
    before = descendants(server.process.pid)
    working = server.project.edit_machine("import missing_library")
    server.process.send_signal(signal.SIGHUP)
    until(lambda: "the new code is refused" in server.project.output, TIMEOUT)
    assert "No module named 'missing_library'" in server.project.output
    time.sleep(2)  # A server that had got the signal would start a worker by now.
    assert descendants(server.process.pid) == before
    server.project.machine.write_text(working)


def kill_and_start(server: Server) -> None:
    before = descendants(server.process.pid)
    server.process.kill()
    until(lambda: not running(before), TIMEOUT)
    server.process = server.project.start(server.recipe.command)


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("name", ["node-uvicorn", "node-gunicorn"])
def test_three_hosts_count_exactly_through_broken_code_new_code_and_sigkill(
    name: str, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        projects = three_hosts(stack, tmp_path)
        servers = [Server(project, RECIPES[name]) for project in projects]
        actions = (refuse_broken_code, Server.reload)
        steps = [partial(action, server) for action in actions for server in servers]
        steps.append(partial(kill_and_start, servers[0]))
        reload_under_load(projects[0], [project.post for project in projects], steps)
        assert not any("Traceback" in project.output for project in projects)


@pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SADeprecationWarning")  # in Celery's broker
def test_celery_counts_exactly_through_a_reload_and_a_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Project(tmp_path) as project, chdir(tmp_path):
        monkeypatch.setenv("MOSAIK_CONFIG", "client.toml")
        tasks = runpy.run_path("tasks.py", run_name="tasks")

        def send(key: str) -> int:
            result = tasks["count"].apply_async(task_id=key)
            count: int = result.get(TIMEOUT, interval=0.05)
            result.forget()  # A repeat must get its answer from mosaik.
            return count

        server = Server(project, Recipe(CELERY, "SIGHUP", 3))
        reload_under_load(project, [send] * 4, [server.reload, server.restart])
        stop(server.process)
        tasks["counter"].close()
        assert "Traceback" not in project.output
