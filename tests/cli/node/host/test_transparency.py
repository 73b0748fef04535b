"""Each promise of the help about what a command gets, run alone and under `mosaik node --`."""

import ast
import inspect
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from shutil import which
from typing import Any

import pytest

from mosaik import GroupKey
from mosaik.cli.node import node as node_command
from tests.blocking.support import until
from tests.process_table import descendants, running, stopped

if sys.platform == "win32":
    pytest.skip("needs Linux or macOS: signals and terminals", allow_module_level=True)

assert sys.platform != "win32"

TIMEOUT = 120
NODE = [sys.executable, "-m", "mosaik", "node"]
CONFIG = """
[network]
name = "test"
data_dir = "data"
[storage]
url = "sqlite"
[consensus]
bootstrap_expect = 1
bootstrap_delay = 0
[group]
key_file = "group.key"
"""
#: Answers each line from the test with its value, and records the signals that it is told to catch.
PROBE = """
import os, resource, signal, socket, subprocess, sys

def is_open(descriptor):
    return os.path.exists(f"/dev/fd/{descriptor}")

descriptors = list(filter(is_open, range(200)))
signals = []

def catch(*numbers):
    for number in numbers:
        signal.signal(number, lambda number, _: signals.append(number))

link = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
for line in link.makefile():
    link.sendall(f"{eval(line)!r}\\n".encode())
"""
#: Starts its arguments as an init system would, with a socket and a pipe.
INIT = """
import os, resource, signal, sys
for source, target in zip([os.dup2(int(each), 100 + int(each)) for each in sys.argv[1:3]], (3, 9)):
    os.dup2(source, target)
os.closerange(4, 9)
os.closerange(10, 1000)
os.umask(0o027)
os.nice(1)
resource.setrlimit(resource.RLIMIT_NOFILE, (200, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
for number in (signal.SIGHUP, signal.SIGINT, signal.SIGUSR2):
    signal.signal(number, signal.SIG_IGN)
sockets = {"LISTEN_FDS": "1", "LISTEN_FDNAMES": "web", "LISTEN_PID": str(os.getpid())}
paths = {name: os.environ[name] for name in os.environ if name.endswith("PATH")}
os.execve(sys.argv[3], sys.argv[3:], {"ODD": "a=b c", **paths, **sockets})
"""
#: Starts its arguments with the terminal on standard input, and with the default for each signal.
LOGIN = """
import fcntl, os, signal, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
    signal.signal(number, signal.SIG_DFL)
os.execvp(sys.argv[1], sys.argv[1:])
"""
CTRL_C, CTRL_Z = "\x03", "\x1a"

COVERED: set[str] = set()


def covers[Test: Callable[..., None]](*rows: str) -> Callable[[Test], Test]:
    COVERED.update(rows)
    return lambda test: test


class Scene:
    """A directory with a node's files, the processes that were started in it, and the probe among them."""

    def __init__(self, root: Path, prefix: Sequence[str], cleanup: ExitStack) -> None:
        self.root = root
        self.is_alone = not prefix
        self.cleanup = cleanup
        GroupKey.generate().write_file(root / "group.key")
        (root / "mosaik.toml").write_text(CONFIG)
        (root / "probe.py").write_text(PROBE)
        (root / "log").touch()
        self._listener = cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._listener.settimeout(TIMEOUT)
        probe = [sys.executable, "-S", "probe.py", str(self._listener.getsockname()[1])]
        # Python changes its own environment, so a shell records it.
        self.command = [*prefix, "/bin/sh", "-c", 'env >environ; exec "$@"', "sh", *probe]

    def start(self, script: str, *arguments: str, **options: Any) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-S", "-c", script, *arguments],
            cwd=self.root,
            start_new_session=True,
            **options,
        )
        self.cleanup.enter_context(self.process)
        self.cleanup.callback(lambda: kill({self.process.pid, *descendants(self.process.pid)}))

    def accept(self) -> None:
        """Wait for the probe. `main` is then the process that its parent has started."""
        self._link = self.cleanup.enter_context(self._listener.accept()[0])
        self._link.settimeout(TIMEOUT)
        self._answers = self.cleanup.enter_context(self._link.makefile())
        self.pid: int = self.ask("os.getpid()")
        self.main: int = self.pid if self.is_alone else self.ask("os.getppid()")

    def tell(self, expression: str) -> None:
        self._link.sendall(f"{expression}\n".encode())

    def answer(self) -> Any:
        return ast.literal_eval(self._answers.readline())

    def ask(self, expression: str) -> Any:
        self.tell(expression)
        return self.answer()

    def catch(self, *signums: int) -> None:
        """Let the probe record these signals, and wait until `mosaik node` handles signals too."""
        self.ask(f"catch(*{list(map(int, signums))})")
        self.wait_for_member()

    def wait_for_member(self) -> None:
        until(lambda: self.is_alone or "online" in self.read("log"), TIMEOUT)

    def wait_for_signal(self, signum: int) -> None:
        until(lambda: signum in self.ask("signals"), TIMEOUT)

    def read(self, name: str) -> str:
        return (self.root / name).read_text() if (self.root / name).exists() else ""


def kill(pids: set[int]) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


class Service(Scene):
    """The probe as an init system starts it."""

    def __init__(self, root: Path, prefix: Sequence[str], cleanup: ExitStack) -> None:
        super().__init__(root, prefix, cleanup)
        self.pipe, inner = socket.socketpair()
        cleanup.enter_context(self.pipe).settimeout(TIMEOUT)
        with inner, socket.create_server(("127.0.0.1", 0)) as web, (root / "log").open("a") as log:
            self.address = web.getsockname()
            passed = [web.fileno(), inner.fileno()]
            streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self.start(INIT, *map(str, passed), *self.command, pass_fds=passed, **streams)
        self.accept()


class Terminal(Scene):
    """An interactive shell."""

    def __init__(self, root: Path, prefix: Sequence[str], cleanup: ExitStack) -> None:
        if not which("bash"):
            pytest.skip("needs bash")
        super().__init__(root, prefix, cleanup)
        self.line = f"{shlex.join(self.command)} 2>>log"
        outer, inner = os.openpty()
        self.keyboard = cleanup.enter_context(open(outer, "wb", buffering=0))  # noqa: SIM115
        # Nothing reads the screen, so there is no prompt and no echo, and output goes to a file.
        with open(inner, "rb") as terminal, (root / "screen").open("w") as screen:
            shell = "exec bash --norc --noediting -i 2>&0"
            environ = os.environ | {"PS1": "", "HISTFILE": os.devnull}
            self.start(
                LOGIN,
                "sh",
                "-c",
                f"stty -echo; {shell}",
                stdin=terminal,
                stdout=screen,
                env=environ,
            )

    def type(self, keys: str) -> None:
        self.keyboard.write(keys.encode())

    def run(self, template: str = "{}") -> None:
        self.type(template.format(self.line) + "\n")
        self.accept()
        self.wait_for_member()

    def shell_says(self, words: str) -> str:
        """Return what the shell expands these words to, once it reads the keyboard."""
        (self.root / "said").unlink(missing_ok=True)
        self.type(f"echo {words} >said\n")
        until(lambda: self.read("said").endswith("\n"), TIMEOUT)
        return self.read("said").strip()

    def wait_until_suspended(self) -> None:
        until(lambda: stopped() >= {self.pid, self.main}, TIMEOUT)

    def start_lone_member(self, template: str) -> int:
        self.type(
            template.format(f"sh -c 'echo $$ >pid; exec \"$@\"' sh {shlex.join(NODE)} 2>>log")
            + "\n"
        )
        until(lambda: "online" in self.read("log"), TIMEOUT)
        member = int(self.read("pid"))
        self.cleanup.callback(lambda: kill(running({member})))
        return member

    def assert_reloads(self, member: int) -> None:
        (self.root / "group.key").unlink(missing_ok=True)
        start = len(self.read("log"))
        os.kill(member, signal.SIGHUP)
        until(
            lambda: "previous group key" in self.read("log")[start:] or not running({member}),
            TIMEOUT,
        )
        assert "previous group key" in self.read("log")[start:]


@contextmanager
def reporting(root: Path) -> Generator[ExitStack]:
    with ExitStack() as cleanup:
        yield cleanup
        print((root / "log").read_text())


@pytest.fixture(scope="module", params=[[], [*NODE, "--"]], ids=["alone", "under node"])
def prefix(request: pytest.FixtureRequest) -> list[str]:
    return list(request.param)


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory, prefix: list[str]) -> Iterator[Service]:
    root = tmp_path_factory.mktemp("service")
    with reporting(root) as cleanup:
        yield Service(root, prefix, cleanup)


@pytest.fixture
def cleanup(tmp_path: Path) -> Iterator[ExitStack]:
    with reporting(tmp_path) as stack:
        yield stack


@pytest.fixture
def terminal(tmp_path: Path, prefix: list[str], cleanup: ExitStack) -> Terminal:
    return Terminal(tmp_path, prefix, cleanup)


def test_every_promise_of_the_help_has_a_test() -> None:
    _, promises = inspect.cleandoc(node_command.help or "").split("started it directly:\n\n")
    assert {each.partition(": ")[0] for each in promises.split("\n\n")} == COVERED


@pytest.mark.slow_variants
@covers("Standard streams")
def test_command_uses_and_closes_the_standard_streams(service: Service) -> None:
    assert service.process.stdin is not None
    assert service.process.stdout is not None
    service.wait_for_member()
    service.process.stdin.write(b"in\n")
    service.process.stdin.flush()
    service.ask("os.write(1, os.read(0, 9)), os.write(2, b'complaint'), os.close(1)")
    assert service.process.stdout.read() == b"in\n"
    assert "complaint" in service.read("log")


@covers("Other descriptors")
def test_command_alone_holds_the_inherited_descriptors_and_no_others(service: Service) -> None:
    service.wait_for_member()
    assert service.ask("descriptors") == [0, 1, 2, 3, 9]
    service.ask("os.write(9, b'ready'), os.close(9)")
    assert (service.pipe.recv(9), service.pipe.recv(9)) == (b"ready", b"")


@covers("Socket activation")
def test_command_is_told_of_the_init_systems_socket(service: Service) -> None:
    told = service.ask("[os.environ['LISTEN_' + each] for each in ('PID', 'FDS', 'FDNAMES')]")
    assert told == [str(service.pid), "1", "web"]
    assert service.ask("socket.socket(fileno=os.dup(3)).getsockname()") == service.address


@covers("Environment")
def test_command_gets_the_environment_with_one_more_variable(service: Service) -> None:
    environ = dict(line.split("=", 1) for line in service.read("environ").splitlines())
    of_shell = {"PWD", "OLDPWD", "SHLVL", "_"}
    of_python = set[str]() if sys.platform == "linux" else {"LC_CTYPE", "__CF_USER_TEXT_ENCODING"}
    of_init = {name for name in environ if name.endswith("PATH") or name.startswith("LISTEN_")}
    added = environ.keys() - of_shell - of_python - of_init
    assert added == ({"ODD"} if service.is_alone else {"ODD", "MOSAIK_PARENT_NODE"})
    assert environ["ODD"] == "a=b c"


@covers("Directory, umask, priority and limits")
def test_command_keeps_directory_umask_priority_and_limits(service: Service) -> None:
    assert service.ask("os.getcwd()") == str(service.root.resolve())
    assert service.ask("os.umask(0o027)") == 0o027
    assert service.ask("os.nice(0)") == min(os.nice(0) + 1, 19)
    assert service.ask("resource.getrlimit(resource.RLIMIT_NOFILE)[0]") == 200


@covers("Ignored signals")
def test_command_ignores_what_was_ignored_and_blocks_nothing(service: Service) -> None:
    for signum in (signal.SIGHUP, signal.SIGINT, signal.SIGUSR2):
        assert service.ask(f"signal.getsignal({signum:d}) is signal.SIG_IGN")
    assert service.ask("signal.getsignal(signal.SIGTERM) is signal.SIG_DFL")
    assert not service.ask("len(signal.pthread_sigmask(signal.SIG_BLOCK, []))")


@pytest.mark.slow
@covers("Signals to the process")
def test_command_gets_each_signal_once(service: Service) -> None:
    names = ["TERM", "QUIT", "USR1", "ALRM", "WINCH", "TTIN", "TTOU", "TSTP", "CONT", "RTMIN"]
    signums = [getattr(signal, f"SIG{name}") for name in names if hasattr(signal, f"SIG{name}")]
    service.catch(*signums)
    for signum in signums:
        os.kill(service.main, signum)
        service.wait_for_signal(signum)
    assert service.ask("signals") == signums


@covers("Exit status")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("end", "status"), [("sys.exit(143)", 143), ("signal.raise_signal(15)", -15)]
)
def test_parent_sees_the_commands_status_or_fatal_signal(
    tmp_path: Path, prefix: list[str], cleanup: ExitStack, end: str, status: int
) -> None:
    service = Service(tmp_path, prefix, cleanup)
    service.wait_for_member()
    service.tell(end)
    assert service.process.wait(TIMEOUT) == status
    assert service.is_alone or service.read("log").endswith("stopped\n")


@covers("The terminal", "Ctrl-C and the window's size")
@pytest.mark.slow
def test_command_has_the_terminal_and_gets_its_signals_once(terminal: Terminal) -> None:
    import termios

    terminal.run()
    assert terminal.ask("os.tcgetpgrp(0) == os.getpgrp()")
    terminal.type("secret\n")
    assert terminal.ask("open('/dev/tty').readline()") == "secret\n"

    terminal.catch(signal.SIGINT, signal.SIGWINCH, signal.SIGTSTP, signal.SIGUSR2)
    os.kill(terminal.main, signal.SIGINT)
    terminal.wait_for_signal(signal.SIGINT)
    terminal.ask("signals.clear()")
    terminal.type(CTRL_C)
    terminal.wait_for_signal(signal.SIGINT)
    termios.tcsetwinsize(terminal.keyboard, (33, 77))
    terminal.wait_for_signal(signal.SIGWINCH)
    assert terminal.ask("tuple(os.get_terminal_size(0))") == (77, 33)
    terminal.type(CTRL_Z)
    terminal.wait_for_signal(signal.SIGTSTP)
    # A copy of the others would be forwarded before this signal.
    os.kill(terminal.main, signal.SIGUSR2)
    terminal.wait_for_signal(signal.SIGUSR2)
    assert terminal.ask("signals") == [
        signal.SIGINT,
        signal.SIGWINCH,
        signal.SIGTSTP,
        signal.SIGUSR2,
    ]


@covers("Ctrl-Z, `fg` and `bg`")
@pytest.mark.slow
def test_job_is_suspended_continued_and_stopped_by_reading_in_the_background(
    terminal: Terminal,
) -> None:
    terminal.run()
    terminal.type(CTRL_Z)
    terminal.wait_until_suspended()
    assert terminal.shell_says("$?") == str(128 + signal.SIGTSTP)
    assert not stopped() & descendants(terminal.main) - {terminal.pid}  # The member serves on.
    terminal.type("bg\n")
    assert not terminal.ask("os.tcgetpgrp(0) == os.getpgrp()")
    terminal.tell("input()")
    terminal.wait_until_suspended()
    until(lambda: "Stopped" in terminal.shell_says('"$(jobs)"'), TIMEOUT)
    terminal.type("fg\nfor the command\n")
    assert terminal.answer() == "for the command"
    terminal.tell("sys.exit(7)")
    assert terminal.shell_says("$?") == "7"


@covers("Pipelines and scripts")
@pytest.mark.slow
def test_pipeline_shares_the_keyboard_and_ctrl_c_ends_its_script(terminal: Terminal) -> None:
    reader = "(read -r line </dev/tty; echo $line >read; cat)"
    (terminal.root / "script").write_text(f"{terminal.line} > >{reader}\ntouch continued\n")
    terminal.run("bash script")
    terminal.type("for the pager\n")
    until(lambda: terminal.read("read") == "for the pager\n", TIMEOUT)
    terminal.type(CTRL_C)
    until(lambda: not running({terminal.main}), TIMEOUT)
    assert terminal.shell_says("$?") == str(128 + signal.SIGINT)
    assert not (terminal.root / "continued").exists()


@covers("Closing the terminal")
@pytest.mark.slow
@pytest.mark.parametrize("template", ["{}", "exec {}"], ids=["job", "session leader"])
def test_closed_terminal_ends_the_command(terminal: Terminal, template: str) -> None:
    terminal.run(template)
    processes = {terminal.main, *descendants(terminal.main)}
    terminal.keyboard.close()
    until(lambda: not running(processes), TIMEOUT)
    assert terminal.is_alone or f"status {128 + signal.SIGHUP}" in terminal.read("log")


@covers("`nohup`")
@pytest.mark.slow
def test_command_under_nohup_outlives_the_terminal(terminal: Terminal) -> None:
    terminal.run("nohup {}")
    terminal.cleanup.callback(kill, {terminal.main})
    terminal.keyboard.close()
    terminal.process.wait(TIMEOUT)
    until(
        lambda: terminal.is_alone or re.search("unchanged|is closed", terminal.read("log")), TIMEOUT
    )
    assert "is closed" not in terminal.read("log")
    assert terminal.ask("1 + 1") == 2


@pytest.mark.slow
def test_command_that_survives_sighup_is_stopped_with_its_terminal(
    tmp_path: Path, cleanup: ExitStack
) -> None:
    terminal = Terminal(tmp_path, [*NODE, "--"], cleanup)
    terminal.run()
    terminal.catch(signal.SIGHUP)
    processes = {terminal.main, *descendants(terminal.main)}
    terminal.keyboard.close()
    until(lambda: not running(processes), TIMEOUT)
    assert f"status {128 + signal.SIGTERM}" in terminal.read("log")


@pytest.mark.slow
@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGKILL])
def test_node_in_a_terminal_ends_the_commands_children_and_no_other_process(
    tmp_path: Path, cleanup: ExitStack, signum: int
) -> None:
    terminal = Terminal(tmp_path, [*NODE, "--"], cleanup)
    terminal.run("{} | sleep 200")
    terminal.ask("subprocess.Popen(['sleep', '200'], process_group=0).pid")
    processes = {terminal.main, *descendants(terminal.main)}
    neighbours = descendants(terminal.process.pid) - processes
    cleanup.callback(lambda: kill(running(processes)))
    os.kill(terminal.main, signum)
    until(lambda: not running(processes if sys.platform == "linux" else {terminal.main}), TIMEOUT)
    assert len(running(neighbours)) == 1


@pytest.mark.slow
def test_member_reloads_at_sighup_and_ends_with_its_terminal(
    tmp_path: Path, cleanup: ExitStack
) -> None:
    terminal = Terminal(tmp_path, [], cleanup)
    member = terminal.start_lone_member("MOSAIK_GROUP__LEAVE_ON_SHUTDOWN=true {}")
    terminal.assert_reloads(member)
    terminal.keyboard.close()
    until(lambda: not running({member}), TIMEOUT)
    assert terminal.read("log").endswith("stopped\n")
    assert not re.search("leave the group|: left", terminal.read("log"))


@pytest.mark.slow
def test_member_under_nohup_reloads_after_its_terminal_is_closed(
    tmp_path: Path, cleanup: ExitStack
) -> None:
    terminal = Terminal(tmp_path, [], cleanup)
    member = terminal.start_lone_member("nohup {}")
    terminal.keyboard.close()
    terminal.process.wait(TIMEOUT)
    terminal.assert_reloads(member)
