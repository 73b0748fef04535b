"""The unit on real systemd, installed by the commands of the guide. `make test-deploy` runs this file.

One throwaway machine serves all tests, and each test begins with an empty node. The machine has no network,
so the test first downloads the wheels that its pip needs.
"""

import json
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Generator, Iterable
from pathlib import Path
from typing import Final, NamedTuple

import pytest
from packaging.requirements import Requirement

from mosaik import GroupKey
from tests.deploy.hosts import DEPLOY, wait_for
from tests.deploy.real.nspawn import Container, require_root_file_system
from tests.docs.pages import DOCS, ROOT, commands
from tests.platforms import needs_linux

pytestmark = [needs_linux("systemd"), pytest.mark.root, pytest.mark.timeout(1200)]

UNIT: Final = "/etc/systemd/system/mosaik.service"
CONFIGURATION: Final = "/etc/mosaik/mosaik.toml"
KEY: Final = "/etc/mosaik/group.key"
#: The journal's priorities.
ERROR, WARNING, INFO = 3, 4, 6
#: systemd itself logs this on a host that has bound that controller to control groups of version 1.
NO_PIDS_CONTROLLER: Final = "mosaik.service: Failed to read pids.max for control group"
#: In seconds. It only ends a test that hangs.
TIMEOUT: Final = 180

MACHINE: Final = """
from mosaik import Machine, command, query

class Note(Machine, name="note"):
    text: str = ""

    @command
    def write(self, text: str) -> None:
        self.text = text

    @query
    def read(self) -> str:
        return self.text

    @query
    def release(self) -> str:
        return "{release}"
"""
APPLICATION: Final = """
import os

from flask import Flask
from mosaik.blocking import Client
from note import Note

client = Client.from_config(machine=Note())
app = Flask(__name__)

@app.get("/write/<text>")
def write(text):
    client.execute(Note.write(text))
    return ""

@app.get("/read")
def read():
    return client.query(Note.read(), consistency="strong")

@app.get("/releases")
def releases():
    return client.query(Note.release(), consistency="strong") + " {release}"

@app.get("/environment")
def environment():
    return dict(os.environ)
"""


def installation_commands() -> list[str]:
    blocks = commands(DOCS / "how-to" / "deploy.md")
    (block,) = [block for block in blocks if "sudo useradd --system mosaik" in block]
    return block


def for_python(version: str, lines: Iterable[str]) -> Generator[str]:
    """Yield the requirements that apply to this version. pip would evaluate their markers for its own."""
    python = {"python_version": version.rpartition(".")[0], "python_full_version": version}
    for each in (Requirement(line) for line in lines if not line.startswith("#")):
        if each.marker is None or each.marker.evaluate(python):
            each.marker = None
            yield str(each)


def download_wheels(directory: Path, python_version: str) -> None:
    """Download what the guide's `pip install` needs, and gunicorn and Flask."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    requirements = ["gunicorn", "flask", *project["build-system"]["requires"]]
    requirements += project["project"]["dependencies"]
    (extras,) = re.findall(r"\.\[(.+)\]", "\n".join(installation_commands()))
    for extra in extras.split(","):
        requirements += project["project"]["optional-dependencies"][extra]
    locked = directory.with_name("constraints.txt")
    pins = (ROOT / "constraints.txt").read_text().splitlines()
    locked.write_text("\n".join(for_python(python_version, pins)))
    pip = [sys.executable, "-m", "pip", "download", "--quiet", "--only-binary=:all:"]
    options = ["--python-version", python_version, "--constraint", str(locked)]
    download = [*pip, *options, "--dest", str(directory), *for_python(python_version, requirements)]
    done = subprocess.run(download, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def install(container: Container) -> None:
    version = container.run("python3 -c 'import platform; print(platform.python_version())'")
    download_wheels(container.shared / "wheels", version)
    container.write("/etc/pip.conf", "[global]\nno-index = true\nfind-links = /mnt/wheels\n")

    # sudo complains if it cannot resolve the host name.
    container.run('echo "127.0.0.1 localhost $(uname -n)" > /etc/hosts')

    clone = container.shared / "clone"
    for name in ("mosaik", "migrations", "deploy"):
        ignore = shutil.ignore_patterns("__pycache__")
        shutil.copytree(ROOT / name, clone / name, symlinks=True, ignore=ignore)
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, clone)
    GroupKey.generate().write_file(clone / "group.key")

    container.run("\n".join(["cd /mnt/clone", *installation_commands()]))
    container.run("/opt/mosaik/bin/pip install gunicorn flask")
    print(container.run("systemctl --version").splitlines()[0], "with Python", version)


@pytest.fixture(scope="module")
def container(tmp_path_factory: pytest.TempPathFactory) -> Generator[Container]:
    root = require_root_file_system()
    directory = tmp_path_factory.mktemp("systemd")
    container = Container(root, directory)
    try:
        container.boot()
        install(container)
        yield container
    finally:
        container.destroy()
        shutil.rmtree(directory)


class Line(NamedTuple):
    priority: int
    text: str


class Service:
    """The unit as it is shipped, with a `KeyValue` node that is the only voter."""

    def __init__(self, container: Container) -> None:
        self.container = container
        self.unit = (DEPLOY / "systemd" / "mosaik.service").read_text()
        shipped = (DEPLOY / "systemd" / "mosaik.toml").read_text()
        alone = shipped.replace("bootstrap_expect = 3", "bootstrap_expect = 1")
        self.configuration = re.sub(r"(?m)^bootstrap = .*\n", "", alone)
        self._cursor = ""
        self.mark_journal()

    def install(self) -> None:
        self.container.write(UNIT, self.unit)
        self.container.write(CONFIGURATION, self.configuration)
        self.container.run(f"cat /mnt/clone/group.key > {KEY}; systemctl daemon-reload")

    def remove(self) -> None:
        self.container.run("systemctl disable --now mosaik; rm -rf /var/lib/mosaik /srv/app")

    def show(self, name: str) -> str:
        return self.container.run(f"systemctl show mosaik --value --property {name}")

    def mark_journal(self) -> None:
        """Make `journal` leave out what has been logged so far."""
        last = self.container.run("journalctl --sync; journalctl --lines 1 --output json")
        self._cursor = json.loads(last)["__CURSOR"]

    def journal(self) -> list[Line]:
        # With --unit, a cursor of another unit's entry makes journalctl skip one entry.
        show = f"journalctl --all --output json --after-cursor '{self._cursor}'"
        entries = map(json.loads, self.container.run(f"journalctl --sync; {show}").splitlines())
        return [
            Line(int(entry["PRIORITY"]), str(entry["MESSAGE"]))
            for entry in entries
            if "mosaik.service" in (entry.get("_SYSTEMD_UNIT"), entry.get("UNIT"))
        ]

    def priorities(self, pattern: str) -> set[int]:
        """Return the priorities of the journal's lines that match."""
        return {line.priority for line in self.journal() if re.search(pattern, line.text)}

    def complaints(self) -> list[Line]:
        """Return the journal's warnings and errors, also those that only their text marks."""
        return [
            line
            for line in self.journal()
            if (line.priority <= WARNING or re.search("WARNING|ERROR|Traceback", line.text))
            and not line.text.startswith(NO_PIDS_CONTROLLER)
        ]

    def call(self, arguments: str) -> str:
        return self.container.run(f"cd /etc/mosaik; sudo -u mosaik mosaik {arguments}")

    def write(self, text: str) -> None:
        self.call(f"kv put note {text}")

    def read(self) -> str:
        return self.call("kv get note")


class WebService(Service):
    """The unit with its commented lines for an application, which gunicorn serves."""

    def __init__(self, container: Container) -> None:
        super().__init__(container)
        without_start = re.sub(r"(?m)^ExecStart=.*\n", "", self.unit)
        application_lines = r"(?m)^#(?=WorkingDirectory=|Environment=|ExecStart=)"
        self.unit = re.sub(application_lines, "", without_start)
        self.unit = self.unit.replace("--workers 4", "--workers 1")
        with_machine = '[group]\nmachine = "note:Note"'
        self.configuration = self.configuration.replace("[group]", with_machine)

    def install(self) -> None:
        super().install()
        self.put_release("first")

    def put_release(self, release: str, machine: str = MACHINE) -> None:
        self.container.write(f"/srv/app/{release}/note.py", machine.format(release=release))
        self.container.write(f"/srv/app/{release}/app.py", APPLICATION.format(release=release))
        self.container.run(f"ln -sfn {release} /srv/app/current")

    def get(self, path: str) -> str:
        # The unit is ready before gunicorn listens.
        retry = f"--retry {TIMEOUT} --retry-delay 1 --retry-connrefused"
        return self.container.run(f"curl --silent --fail {retry} 127.0.0.1:8000/{path}")

    def write(self, text: str) -> None:
        self.get(f"write/{text}")

    def read(self) -> str:
        return self.get("read")


def installed(service: Service) -> Generator[Service]:
    service.install()
    yield service
    service.remove()


@pytest.fixture
def plain(container: Container) -> Generator[Service]:
    yield from installed(Service(container))


@pytest.fixture
def gunicorn(container: Container) -> Generator[Service]:
    yield from installed(WebService(container))


@pytest.fixture(params=["plain", "gunicorn"])
def service(request: pytest.FixtureRequest) -> Service:
    chosen: Service = request.getfixturevalue(request.param)
    return chosen


def start_and_write(service: Service) -> None:
    service.container.run("systemctl enable --now mosaik")
    service.write("kept")


def test_start_and_stop_log_no_warning(service: Service) -> None:
    start_and_write(service)
    service.container.run("systemctl stop mosaik")
    assert service.show("Result") == "success"
    assert service.priorities("INFO") == {INFO}
    assert service.complaints() == []


def test_start_returns_once_the_store_is_open_and_needs_no_quorum(plain: Service) -> None:
    plain.container.run(f"cp /mnt/clone/deploy/systemd/mosaik.toml {CONFIGURATION}")
    files = plain.container.run("systemctl start mosaik; find /var/lib/mosaik -type f")
    assert "/sqlite.db" in files
    assert plain.show("ActiveState") == "active"
    assert plain.container.run("curl -so /dev/null -w %{http_code} 127.0.0.1:9100/readyz") == "503"


def test_start_fails_with_a_broken_configuration(service: Service) -> None:
    service.container.write(CONFIGURATION, service.configuration + "nonsense = 1\n")
    assert service.container.attempt("systemctl start mosaik").returncode != 0
    assert service.priorities("nonsense") == {ERROR}


def test_reload_right_after_restart_leaves_the_node_running(service: Service) -> None:
    start_and_write(service)
    service.container.run("systemctl restart mosaik; systemctl reload mosaik")
    assert service.read() == "kept"
    assert service.show("ActiveState") == "active"
    assert service.show("NRestarts") == "0"
    assert service.complaints() == []


def test_reload_fails_until_a_broken_key_is_put_back(plain: Service) -> None:
    start_and_write(plain)
    pid = plain.show("MainPID")
    plain.container.write(KEY, "not a key\n")
    assert plain.container.attempt("systemctl reload mosaik").returncode != 0
    assert ERROR in plain.priorities("group.key")

    plain.mark_journal()
    plain.container.run(f"cat /mnt/clone/group.key > {KEY}; systemctl reload mosaik")
    assert plain.complaints() == []
    assert plain.read() == "kept"
    assert plain.show("MainPID") == pid


def test_reload_returns_once_the_new_release_runs(gunicorn: WebService) -> None:
    start_and_write(gunicorn)
    gunicorn.put_release("second")
    gunicorn.container.run("systemctl reload mosaik")
    assert gunicorn.get("releases").startswith("second ")
    # gunicorn replaces its workers in its own time.
    wait_for(lambda: gunicorn.get("releases") == "second second", TIMEOUT)
    assert gunicorn.read() == "kept"
    assert gunicorn.priorities("deployed") == {INFO}
    assert gunicorn.show("NRestarts") == "0"
    assert not [line for line in gunicorn.complaints() if line.priority != WARNING]


def test_reload_fails_for_a_broken_release_and_the_old_one_serves(gunicorn: WebService) -> None:
    start_and_write(gunicorn)
    gunicorn.put_release("broken", machine="import missing_module\n")
    assert gunicorn.container.attempt("systemctl reload mosaik").returncode != 0
    assert ERROR in gunicorn.priorities("missing_module")
    assert INFO not in gunicorn.priorities("missing_module")
    assert gunicorn.show("ActiveState") == "active"
    assert gunicorn.get("releases") == "first first"
    assert gunicorn.read() == "kept"


def test_slow_start_and_reload_outlast_the_timeout_of_systemd(gunicorn: WebService) -> None:
    gunicorn.unit = gunicorn.unit.replace("[Service]", "[Service]\nTimeoutStartSec=15")
    gunicorn.install()
    # Only the member is slow.
    slow = "import sys, time\nif 'gunicorn' not in sys.modules:\n    time.sleep(17)\n" + MACHINE
    gunicorn.put_release("slow", machine=slow)
    gunicorn.container.run("systemctl start mosaik")
    gunicorn.put_release("slower", machine=slow)
    gunicorn.container.run("systemctl reload mosaik")
    assert gunicorn.get("releases").startswith("slower ")


def test_killed_node_is_restarted_with_its_data(service: Service) -> None:
    start_and_write(service)
    service.container.run("systemctl kill --kill-whom=main --signal=KILL mosaik")
    wait_for(lambda: service.show("NRestarts") != "0", TIMEOUT)
    wait_for(lambda: service.show("ActiveState") == "active", TIMEOUT)
    assert service.read() == "kept"
    assert service.show("NRestarts") == "1"


def test_node_starts_with_its_data_after_a_reboot(service: Service) -> None:
    start_and_write(service)
    invocation = service.show("InvocationID")
    service.container.reboot()
    assert service.show("ActiveState") == "active"
    assert service.show("InvocationID") != invocation
    assert service.read() == "kept"


def test_application_cannot_notify_systemd(gunicorn: WebService) -> None:
    gunicorn.container.run("systemctl start mosaik")
    environment = json.loads(gunicorn.get("environment"))
    assert "INVOCATION_ID" in environment
    assert "NOTIFY_SOCKET" not in environment


def test_socket_activation_passes_the_socket_to_gunicorn(gunicorn: WebService) -> None:
    container = gunicorn.container
    container.write("/run/systemd/system/mosaik.socket", "[Socket]\nListenStream=127.0.0.1:8080\n")
    container.run("systemctl daemon-reload; systemctl start mosaik.socket")
    curl = f"curl --silent --show-error --fail --max-time {TIMEOUT} 127.0.0.1:8080"
    try:
        assert gunicorn.show("ActiveState") == "inactive"
        container.run(f"{curl}/write/kept")
        container.run("systemctl restart mosaik")
        assert container.run(f"{curl}/read") == "kept"
    finally:
        container.run("systemctl stop mosaik.socket; rm /run/systemd/system/mosaik.socket")
