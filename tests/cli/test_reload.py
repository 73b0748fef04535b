"""`mosaik node` under a stand-in for systemd, and `mosaik reload`. `make test-deploy` has the real one."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from mosaik import GroupKey
from mosaik._system.ports import free_ports
from mosaik.cli import main
from mosaik.cli.node.reloads import Outcome
from mosaik.cli.reload import ask_node
from tests.blocking.support import until
from tests.docs.pages import DOCS
from tests.platforms import needs_linux, needs_posix
from tests.storage.stores import require

pytestmark = needs_posix("signals")

TIMEOUT = 120
#: Alone, it never has a quorum.
CONFIG = """
[network]
name = "test"
data_dir = "data"
[storage]
url = "sqlite"
[group]
key_file = "group.key"
machine = "shop:Shop"
[consensus]
bootstrap_expect = 3
"""
SOLE = CONFIG.replace("= 3", "= 1\nbootstrap_delay = 0")
SHOP = """
from mosaik import Machine

class Shop(Machine, name="shop"):
    total: int = 0
"""
#: Its import lasts for as long as the file `gate` exists.
GATE = """
import pathlib, time
pathlib.Path("gate").touch()
while pathlib.Path("gate").exists():
    time.sleep(0.05)
"""
#: `python -m mosaik`, which gets a signal as it begins its first slow import.
SIGNALLED = """
import runpy, signal, sys

class Finder:
    def find_spec(self, name, *_):
        if name in ("click", "logging", "socket"):
            sys.meta_path.remove(self)
            signal.raise_signal(signal.{})

signal.signal(signal.SIGHUP, signal.SIG_DFL)
sys.meta_path.insert(0, Finder())
runpy.run_module("mosaik", run_name="__main__")
"""
#: `python -m mosaik`, which extends the timeout often.
HASTY = """
from mosaik._system import service_manager
from mosaik.cli import main
service_manager._EXTENSION_INTERVAL = 0.2
raise SystemExit(main())
"""
#: A server that handles SIGHUP once the file `handle` exists.
SERVER = """
import os, pathlib, signal, time
signal.signal(signal.SIGHUP, signal.SIG_DFL)
inherited = [os.environ.get("NOTIFY_SOCKET"), signal.pthread_sigmask(signal.SIG_BLOCK, [])]
pathlib.Path("inherited").write_text(str(inherited))
while not os.path.exists("handle"):
    time.sleep(0.05)
signal.signal(signal.SIGHUP, lambda *_: pathlib.Path("reloaded").touch())
time.sleep(600)
"""
WITH_SERVER = ("--", sys.executable, "-c", SERVER)
#: A program that runs on after SIGINT, as a shell or a debugger does.
STUBBORN = """
import pathlib, signal, time
signal.signal(signal.SIGHUP, lambda *_: pathlib.Path("reloaded").touch())
signal.signal(signal.SIGINT, lambda *_: pathlib.Path("survived").touch())
pathlib.Path("listens").touch()
time.sleep(600)
"""


class Service:
    """A node whose log is the journal, and the socket for its notifications."""

    def __init__(self, root: Path, undo: ExitStack) -> None:
        self.root = root
        self._undo = undo
        GroupKey.generate().write_file(root / "group.key")
        (root / "mosaik.toml").write_text(CONFIG)
        (root / "shop.py").write_text(SHOP)
        self._address = undo.enter_context(TemporaryDirectory()) + "/notify"  # It must be short.
        self._manager = undo.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        self._manager.bind(self._address)

    def start(self, *options: str, program: Sequence[str] = ("-m", "mosaik")) -> None:
        with (self.root / "log").open("w") as log:
            status = os.fstat(log.fileno())
            journal = f"{status.st_dev}:{status.st_ino}"
            self.process = subprocess.Popen(
                [sys.executable, *program, "node", *options],
                cwd=self.root,
                env=os.environ | {"NOTIFY_SOCKET": self._address, "JOURNAL_STREAM": journal},
                stdin=subprocess.DEVNULL,
                stderr=log,
                start_new_session=True,
            )
        self._undo.enter_context(self.process)
        self._undo.callback(self.process.kill)
        self._undo.callback(lambda: print(self.log))

    @property
    def log(self) -> str:
        return (self.root / "log").read_text()

    def next_message(self) -> str:
        """Return the next notification, or "" if the node has exited."""
        self._manager.settimeout(0.1)
        while True:
            has_exited = self.process.poll() is not None
            with suppress(TimeoutError):
                return self._manager.recv(4096).decode()
            if has_exited:
                return ""

    def becomes_ready(self) -> bool:
        return "READY=1" in iter(self.next_message, "")

    def falls_silent(self) -> bool:
        """Return True if no further notifications come than those that may be under way."""
        self._manager.setblocking(False)
        with suppress(BlockingIOError):
            while True:
                self._manager.recv(4096)
        self._manager.settimeout(2)
        try:
            for _ in range(3):
                self._manager.recv(4096)
        except TimeoutError:
            return True
        return False

    def pass_gate_after_extensions(self) -> None:
        until((self.root / "gate").exists, TIMEOUT)
        self._manager.setblocking(False)
        with suppress(BlockingIOError):
            while True:
                assert self._manager.recv(4096) != b"READY=1"
        for _ in range(2):
            assert self.next_message().startswith("EXTEND_TIMEOUT_USEC=")
        (self.root / "gate").unlink()

    def reload(self, *options: str) -> int:
        return main(["reload", "--config", str(self.root / "mosaik.toml"), *options])

    def stop(self) -> int:
        self.process.terminate()
        return self.process.wait(TIMEOUT)


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    with ExitStack() as undo:
        yield Service(tmp_path.resolve(), undo)


@pytest.mark.slow
def test_node_without_a_quorum_is_ready_and_tells_the_outcome_of_each_reload(
    service: Service, capsys: pytest.CaptureFixture[str]
) -> None:
    assert service.reload() == 3
    service.start(program=["-c", SIGNALLED.format("SIGHUP")])
    assert service.becomes_ready()
    until(lambda: "code is unchanged" in service.log, TIMEOUT)
    assert service.log.index("started Shop") < service.log.index("code is unchanged")
    assert service.reload("--json") == 0
    assert json.loads(capsys.readouterr().out)["outcome"] == "unchanged"

    (service.root / "group.key").rename(service.root / "hidden")
    assert service.reload() == 1
    assert "keeping the previous group key" in capsys.readouterr().err
    (service.root / "hidden").rename(service.root / "group.key")

    (service.root / "shop.py").write_text(SHOP + "    note: str = ''\n")
    assert service.reload() == 1
    assert re.search("changed.*shop.py.*restart", capsys.readouterr().err)
    assert service.stop() == 0
    marks = {(line[:3], line.split()[2]) for line in service.log.splitlines()}
    assert marks == {("<6>", "INFO"), ("<4>", "WARNING"), ("<3>", "ERROR")}


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), WITH_SERVER], ids=["alone", "with a command"])
def test_sigterm_at_the_first_import_stops_the_node_before_it_starts_anything(
    service: Service, options: Sequence[str]
) -> None:
    service.start(*options, program=["-c", SIGNALLED.format("SIGTERM")])
    assert not service.becomes_ready()
    assert (service.process.returncode, service.log) == (0, "")
    assert not (service.root / "data").exists()


@pytest.mark.slow
def test_sigterm_ends_a_setup_that_hangs(service: Service) -> None:
    (service.root / "mosaik.toml").write_text(
        CONFIG.replace("[group]", '[group]\nsetup = "boot:f"')
    )
    (service.root / "boot.py").write_text(GATE)
    service.start()
    until((service.root / "gate").exists, TIMEOUT)
    assert service.stop() == 0


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), WITH_SERVER], ids=["alone", "with a command"])
def test_node_whose_store_cannot_be_opened_is_never_ready(
    service: Service, options: Sequence[str]
) -> None:
    (service.root / "broken.db").write_text("This is no database. " * 1000)
    service.start("--storage", f"sqlite://{service.root}/broken.db", *options)
    assert not service.becomes_ready()
    assert service.process.returncode == 1
    assert "listening" in service.log
    assert "\n<3>mosaik: " in service.log


@pytest.mark.slow
def test_reload_during_a_slow_start_waits_while_the_timeout_is_extended(service: Service) -> None:
    (service.root / "data").mkdir()
    (service.root / "shop.py").write_text(SHOP + GATE)
    service.start(program=["-c", HASTY])
    until((service.root / "gate").exists, TIMEOUT)
    with ThreadPoolExecutor() as threads:
        status = threads.submit(service.reload)
        service.pass_gate_after_extensions()
        assert service.becomes_ready()
        assert status.result() == 0


@pytest.mark.slow
@needs_linux("/proc")
def test_deploy_waits_for_the_commands_handler_and_tells_why_it_is_refused(
    service: Service, capsys: pytest.CaptureFixture[str]
) -> None:
    (service.root / "mosaik.toml").write_text(SOLE)
    patient = "from mosaik.cli.node.host import supervisor; supervisor._HANDLER_TIMEOUT = 600"
    service.start(*WITH_SERVER, program=["-c", patient + HASTY])
    assert service.becomes_ready()
    with ThreadPoolExecutor() as threads:
        status = threads.submit(service.reload)
        until(lambda: "code is unchanged" in service.log, TIMEOUT)
        for _ in range(3):
            assert service.next_message()
        (service.root / "handle").touch()
        assert status.result() == 0
        until((service.root / "reloaded").exists, TIMEOUT)
        assert (service.root / "inherited").read_text() == "[None, set()]"

        (service.root / "shop.py").write_text(SHOP + GATE + "raise ValueError('a typo')")
        status = threads.submit(service.reload)
        service.pass_gate_after_extensions()
        assert status.result() == 1
        assert re.search("refused.*ValueError: a typo", capsys.readouterr().err)

        (service.root / "shop.py").write_text(SHOP + GATE)
        result = threads.submit(ask_node, service.root / "data", TIMEOUT)
        until((service.root / "gate").exists, TIMEOUT)
        service.process.kill()
        assert result.result().outcome is Outcome.UNKNOWN


#: A server that does something with SIGHUP. uvicorn with one worker keeps the disposition that it inherits.
DISPOSED = """
import pathlib, signal, time
def die(*_):
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    signal.raise_signal(signal.SIGHUP)
signal.signal(signal.SIGHUP, {})
pathlib.Path("listens").touch()
time.sleep(600)
"""


@pytest.mark.slow
@needs_linux("/proc")
def test_deploy_is_refused_first_if_sighup_would_kill_the_command(service):
    (service.root / "mosaik.toml").write_text(SOLE)
    impatient = "from mosaik.cli.node.host import supervisor; supervisor._HANDLER_TIMEOUT = 0"
    command = ("--", sys.executable, "-c", DISPOSED.format("signal.SIG_DFL"))
    service.start(*command, program=["-c", impatient + HASTY])
    assert service.becomes_ready()
    until((service.root / "listens").exists, TIMEOUT)
    for code in (SHOP, SHOP + "    extra: int = 0\n"):
        (service.root / "shop.py").write_text(code)
        result = ask_node(service.root / "data", TIMEOUT)
        assert (result.outcome, "not handle SIGHUP" in result.message) == (Outcome.REFUSED, True)
    assert service.log.count("the member is process") == 1
    assert service.process.poll() is None


@pytest.mark.slow
@needs_linux("/proc")
def test_reload_fails_if_the_command_ignores_sighup(service: Service) -> None:
    service.start("--", sys.executable, "-c", DISPOSED.format("signal.SIG_IGN"))
    assert service.becomes_ready()
    until((service.root / "listens").exists, TIMEOUT)
    result = ask_node(service.root / "data", TIMEOUT)
    assert (result.outcome, "ignores SIGHUP" in result.message) == (Outcome.FAILED, True)
    assert service.process.poll() is None


@pytest.mark.slow
def test_node_fails_if_the_command_dies_of_the_sighup_that_it_handles(service):
    service.start("--", sys.executable, "-c", DISPOSED.format("die"))
    assert service.becomes_ready()
    until((service.root / "listens").exists, TIMEOUT)
    assert not ask_node(service.root / "data", TIMEOUT).is_success
    # systemd would take a death by SIGHUP for success, and not restart the node.
    assert service.process.wait(TIMEOUT) == 128 + signal.SIGHUP


#: A server that gives up soon after SIGHUP, as gunicorn does if its new workers cannot start.
QUITTER = """
import pathlib, signal, sys, time
signal.signal(signal.SIGHUP, lambda *_: (time.sleep(0.5), sys.exit(3)))
pathlib.Path("listens").touch()
time.sleep(600)
"""


@pytest.mark.slow
def test_reload_fails_if_the_command_exits_soon_after_sighup(service: Service) -> None:
    service.start("--", sys.executable, "-c", QUITTER)
    assert service.becomes_ready()
    until((service.root / "listens").exists, TIMEOUT)
    assert ask_node(service.root / "data", TIMEOUT).outcome is Outcome.UNKNOWN
    assert service.process.wait(TIMEOUT) == 3


#: Logs an exception, and then lets one escape from a command.
TRACEBACKS = """
import click, logging
from mosaik.cli.app import run_command
from mosaik.cli.node.run import configure_logging
from mosaik.config import LoggingSection

configure_logging(LoggingSection())
logging.warning("logged", exc_info=ValueError("first\\nsecond"))
logging.root.handlers[0].flush()
run_command(click.Command("broken", callback=lambda: 1 / 0), [])
"""


@pytest.mark.slow
def test_each_line_of_a_traceback_has_its_priority_only_in_the_journal(service: Service) -> None:
    service.start(program=["-c", TRACEBACKS])
    service.process.wait(TIMEOUT)
    lines = service.log.splitlines()
    assert lines[1:3] == ["<4>ValueError: first", "<4>second"]
    assert {line[:3] for line in lines[3:]} == {"<3>"}
    assert "ZeroDivisionError" in lines[-1]
    environ = os.environ | {"JOURNAL_STREAM": "1:1"}
    redirected = subprocess.run(
        [sys.executable, "-c", TRACEBACKS], env=environ, capture_output=True
    )
    assert b"first\nsecond\nTraceback" in redirected.stderr


@pytest.mark.slow
def test_importing_the_command_line_installs_no_handler() -> None:
    program = (
        "import signal; before = list(map(signal.getsignal, (1, 2, 15))); import mosaik.cli.app; "
        "assert before == list(map(signal.getsignal, (1, 2, 15)))"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_main_restores_the_handlers_of_its_caller() -> None:
    signums = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)
    before = list(map(signal.getsignal, signums))
    assert main(["node", "--help"]) == 0
    assert list(map(signal.getsignal, signums)) == before


def test_reload_without_settings_says_that_it_found_no_configuration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["reload", "--json"]) == 3
    assert "has no mosaik.toml" in json.loads(capsys.readouterr().out)["message"]


#: Each host is a directory.
REMOTE = """
ssh() { (cd "../$1" && shift && sh -c "$*"); }
scp() { cp "$1" "$2" "../${3%%:*}/${3#*:}"; }
"""


@pytest.mark.campaign
def test_guides_rollout_deploys_to_all_hosts_or_stops_at_the_first_refusal(tmp_path: Path) -> None:
    guide = (DOCS / "how-to/deploy.md").read_text()
    (script,) = re.findall(r"```bash\n(.*?)```", guide, re.DOTALL)
    script = REMOTE + script.replace("/etc/shop/", "").replace("/srv/shop", ".")
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    key, release = GroupKey.generate(), tmp_path / "release"
    release.mkdir()
    (release / "api.py").touch()

    def roll_out(shop: str) -> subprocess.CompletedProcess[str]:
        (release / "shop.py").write_text(shop)
        environ = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        return subprocess.run(
            ["sh", "-c", script], cwd=release, env=environ, capture_output=True, text=True
        )

    with ExitStack() as undo:
        hosts: list[Service] = []
        for number, address in enumerate(addresses, 1):
            (root := tmp_path.resolve() / f"10.0.0.{number}").mkdir()
            hosts.append(Service(root, undo))
            (root / "group.key").unlink()
            key.write_file(root / "group.key")
            network = f'[network]\nlisten = "{address}"\nbootstrap = {json.dumps(addresses)}'
            (root / "mosaik.toml").write_text(CONFIG.replace("[network]", network))
            (root / "handle").touch()
            hosts[-1].start(*WITH_SERVER)
        assert all(host.becomes_ready() for host in hosts)
        wait = ["status", "--config", str(hosts[0].root / "mosaik.toml"), "--wait", str(TIMEOUT)]
        assert main([*wait, "--voters", "3"]) == 0

        refused = roll_out(SHOP.replace("int = 0", "str = ''"))
        assert refused.returncode == 1
        assert re.search("would refuse the new code: .*total", refused.stderr)
        assert [(host.root / "shop.py").read_text() == SHOP for host in hosts] == [0, 1, 1]

        (release / "api.py").write_text("import missing")
        broken = roll_out(SHOP + "    note: str = ''\n")
        assert broken.returncode == 1
        assert "No module named 'missing'" in broken.stderr
        assert "deployed" not in broken.stdout

        (release / "api.py").write_text("")
        deployed = roll_out(SHOP + "    note: str = ''\n")
        assert deployed.returncode == 0, deployed.stdout + deployed.stderr
        assert deployed.stdout.count("the new code is deployed") == 3


@pytest.mark.slow
def test_sigterm_that_was_blocked_before_python_started_stops_the_node(service: Service) -> None:
    program = (
        "import os, signal, sys; signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM]); "
        "signal.raise_signal(signal.SIGTERM); "
        "os.execv(sys.executable, [sys.executable, '-m', 'mosaik', *sys.argv[1:]])"
    )
    service.start(program=["-c", program])
    assert not service.becomes_ready()
    assert (service.process.returncode, service.log) == (0, "")


@pytest.mark.slow
def test_sigterm_ends_an_import_of_the_machine_that_hangs(service: Service) -> None:
    (service.root / "shop.py").write_text(SHOP + GATE)
    service.start()
    until((service.root / "gate").exists, TIMEOUT)
    assert service.stop() == 0
    assert not (service.root / "data").exists()


@pytest.mark.slow
def test_start_that_hangs_is_logged_and_does_not_extend_the_timeout_of_a_stop(
    service: Service,
) -> None:
    (service.root / "shop.py").write_text(SHOP + GATE)
    stubborn = STUBBORN.replace("SIGINT", "SIGTERM")
    service.start("--", sys.executable, "-c", stubborn, program=["-c", HASTY])
    until((service.root / "listens").exists, TIMEOUT)
    until(lambda: service.next_message() and "has not finished" in service.log, TIMEOUT)
    service.process.terminate()
    until((service.root / "survived").exists, TIMEOUT)
    assert service.falls_silent()


@pytest.mark.slow
def test_command_that_has_survived_sigint_gets_later_deploys(service: Service) -> None:
    brief = "from mosaik.cli.node.host import supervisor; supervisor._INTERRUPT_TIMEOUT = 0.5"
    service.start("--", sys.executable, "-c", STUBBORN, program=["-c", brief + HASTY])
    assert service.becomes_ready()
    until((service.root / "listens").exists, TIMEOUT)
    service.process.send_signal(signal.SIGINT)
    until((service.root / "survived").exists, TIMEOUT)
    assert service.reload() == 0
    until((service.root / "reloaded").exists, TIMEOUT)


@pytest.mark.slow
@needs_linux("/proc")
def test_reload_fails_if_a_later_refusal_keeps_sighup_from_the_command(service: Service) -> None:
    service.start(*WITH_SERVER)
    assert service.becomes_ready()
    until((service.root / "inherited").exists, TIMEOUT)
    with ThreadPoolExecutor() as threads:
        first = threads.submit(ask_node, service.root / "data", TIMEOUT)
        until(lambda: "code is unchanged" in service.log, TIMEOUT)  # It now waits for the handler.
        (service.root / "shop.py").write_text("raise ValueError('a typo')")
        service.process.send_signal(signal.SIGHUP)
        (service.root / "handle").touch()
        assert first.result().outcome is Outcome.REFUSED
    assert not (service.root / "reloaded").exists()


#: Only its task imports the module `helper`.
WITH_TASK = """
from mosaik import Machine, TaskRun, command, task

@task(process=True)
def work(run: TaskRun) -> None:
    import helper

class Shop(Machine, name="shop", tasks=[work]):
    @command
    def begin(self) -> None:
        work.enqueue()
"""
BEGIN = """
from mosaik.blocking import Client
from shop import Shop

with Client.from_config("mosaik.toml", machine=Shop()) as client:
    client.execute(Shop.begin(), timeout=120)
"""


@pytest.mark.slow
def test_reload_without_a_command_lets_tasks_import_files_that_nothing_has_imported(
    service: Service,
) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    network = f'[network]\nlisten = "{address}"\nbootstrap = ["{address}"]'
    (service.root / "mosaik.toml").write_text(SOLE.replace("[network]", network))
    (service.root / "shop.py").write_text(WITH_TASK)
    (service.root / "helper.py").touch()
    service.start()
    until(lambda: "online" in service.log, TIMEOUT)
    (service.root / "helper.py").write_text("open('imported', 'w').close()")
    assert service.reload() == 0
    subprocess.run([sys.executable, "-c", BEGIN], cwd=service.root, check=True)
    until((service.root / "imported").exists, TIMEOUT)


@pytest.mark.slow
def test_deploy_with_a_new_move_from_is_refused_until_a_restart(
    service: Service, capsys: pytest.CaptureFixture[str]
) -> None:
    require("lmdb")
    config = service.root / "mosaik.toml"
    config.write_text(SOLE)
    (service.root / "handle").touch()
    service.start(*WITH_SERVER)
    assert service.becomes_ready()
    moving = 'url = "lmdb"\nmove_from = "sqlite"\n[storage.options]\nmap_size = "1GiB"'
    config.write_text(SOLE.replace('url = "sqlite"', moving))
    (service.root / "shop.py").write_text(SHOP + "# 2\n")
    assert service.reload() == 1
    assert re.search("serves on.*move_from.*restart", capsys.readouterr().err)
    service.stop()

    service.start(*WITH_SERVER)
    assert service.becomes_ready()
    assert not (service.root / "data" / "sqlite.db").exists()
    (service.root / "shop.py").write_text(SHOP + "# 3\n")
    assert service.reload() == 0
    service.stop()
