"""The image and the Compose file on a real Docker engine. `make test-deploy` runs this file.

Everything here has a random name and is removed by that name. Only the base image and the build cache stay.
"""

import json
import re
import secrets
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import pytest
import yaml

from tests.deploy.hosts import DEPLOY, wait_for
from tests.deploy.real.engine import docker, logs, require_engine
from tests.docs.pages import DOCS, ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

NODES: Final = ["node-1", "node-2", "node-3"]
STATUS: Final = ["mosaik", "status", "--json", "--wait", "180", "--voters"]
APP: Final = """
def app(environ, start_response):
    start_response("200 OK", [])
    return [b"hello"]
"""
#: It retries, because gunicorn may not listen yet.
GET: Final = """
import time, urllib.request
for _ in range(600):
    try:
        print(urllib.request.urlopen("http://127.0.0.1:8000").read().decode())
        break
    except OSError:
        time.sleep(0.2)
"""


def unique_name() -> str:
    return f"mosaik-test-{secrets.token_hex(6)}"


@pytest.fixture(scope="module")
def image() -> Iterator[str]:
    require_engine()
    name = unique_name()
    docker("build", "--file", str(DEPLOY / "docker" / "Dockerfile"), "--tag", name, str(ROOT))
    yield name
    docker("image", "rm", name)


@pytest.fixture
def compose(tmp_path: Path) -> Iterator[Callable[..., str]]:
    """Run `docker compose` on the file, as a project of its own and with ports that the engine picks."""
    require_engine("compose")
    source = DEPLOY / "docker" / "compose.yaml"
    document = yaml.safe_load(re.sub(r"127\.0\.0\.1:\d+:", "127.0.0.1::", source.read_text()))
    file = tmp_path / "compose.yaml"
    file.write_text(yaml.safe_dump(document))
    options = ["--project-name", unique_name(), "--project-directory", str(source.parent)]
    run = partial(docker, "compose", "--file", str(file), *options)
    yield run
    run("down", "--volumes", "--remove-orphans", "--rmi", "local", "--timeout", "0")


@pytest.fixture
def start() -> Iterator[Callable[..., str]]:
    """Start an image as a group of one, with the limits of the Compose file but with no init process."""
    key, containers = unique_name(), list[str]()

    def run(image: str) -> str:
        options = ["--read-only", "--tmpfs=/tmp", "--cap-drop=ALL", f"--volume={key}:/etc/mosaik"]
        docker("run", "--rm", *options, image, "key", "generate", "/etc/mosaik/group.key")
        options += ["--env=MOSAIK_NETWORK__NAME=test", "--env=MOSAIK_CONSENSUS__BOOTSTRAP_EXPECT=1"]
        containers.append(docker("create", *options, image))
        return docker("start", containers[-1])

    yield run
    for container in containers:
        docker("rm", "--force", "--volumes", container)
    docker("volume", "rm", "--force", key)


def stop(container: str) -> str:
    """Send SIGTERM, and return the exit status. It is 137 if Docker had to kill the container."""
    docker("stop", "-t", "60", container)
    return docker("wait", container)


def test_compose_keeps_members_and_data_through_a_kill_and_new_addresses(
    compose: Callable[..., str],
) -> None:
    inside = partial(compose, "exec", "-T", "node-1")

    def members() -> dict[str, tuple[str, str]]:
        report = json.loads(inside(*STATUS, "3"))
        return {each["name"]: (each["peer"], each["store"]) for each in report["members"]}

    def addresses() -> set[str]:
        template = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
        containers = compose("ps", "--quiet", *NODES).split()
        return set(docker("inspect", "--format", template, *containers).split())

    compose("up", "--build", "--detach")
    before = members()
    assert sorted(before) == NODES
    inside("mosaik", "kv", "put", "color", "blue")

    compose("kill", *NODES)
    compose("start", *NODES)
    assert members() == before
    assert inside("mosaik", "kv", "get", "color") == "blue"
    inside("mosaik", "kv", "put", "color", "green")

    old = addresses()
    assert [stop(each) for each in compose("ps", "--quiet", *NODES).split()] == ["0"] * 3
    compose("rm", "--force", *NODES)
    for _ in old:  # Other containers take the addresses that have become free.
        compose("run", "--detach", "--entrypoint", "sleep", "key", "infinity")
    compose("up", "--detach")
    assert addresses().isdisjoint(old)
    assert members() == before
    assert inside("mosaik", "kv", "get", "color") == "green"
    assert json.loads(inside("mosaik", "reload", "--json"))["outcome"] == "unchanged"


def test_image_that_is_stopped_while_it_starts_exits_in_order(
    image: str, start: Callable[..., str]
) -> None:
    container = start(image)
    for _ in range(5):  # The signal arrives at another moment of Python's start each time.
        # No image can keep a signal that arrives before its first program has run.
        wait_for(lambda: "python" in docker("top", container))
        assert stop(container) == "0", logs(container)
        docker("start", container)
    assert "Traceback" not in logs(container)


@pytest.fixture
def web_image(image: str, tmp_path: Path) -> Iterator[str]:
    """An image that adds gunicorn, with the guide's command."""
    (command,) = re.findall(r"`(CMD \[.*?\])`", (DOCS / "how-to" / "deploy.md").read_text())
    lines = [f"FROM {image}", "USER 0", "RUN pip install --no-cache-dir gunicorn", "USER 10001"]
    lines += ["WORKDIR /srv/app", "COPY --chown=10001 app.py .", command]
    (tmp_path / "Dockerfile").write_text("\n".join(lines))
    (tmp_path / "app.py").write_text(APP)
    name = unique_name()
    docker("build", "--tag", name, str(tmp_path))
    yield name
    docker("image", "rm", name)


def test_gunicorn_in_the_image_serves_reloads_and_stops_without_an_error(
    web_image: str, start: Callable[..., str]
) -> None:
    container = start(web_image)
    docker("exec", container, *STATUS, "1")
    assert docker("exec", container, "python", "-c", GET) == "hello"
    docker("exec", container, "mosaik", "reload")
    assert docker("exec", container, "python", "-c", GET) == "hello"
    assert stop(container) == "0"
    output = logs(container)
    assert "Booting worker" in output
    assert not re.search("ERROR|Traceback", output), output
