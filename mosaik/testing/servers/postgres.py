"""A temporary PostgreSQL server: a container where Docker runs, and otherwise a local process."""

import os
import secrets
import shutil
import signal
import socket
import struct
import subprocess
import tempfile
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from mosaik._system.ports import unique_port
from mosaik._system.prctl import IS_LINUX, PARENT_DEATH_SIGNAL, prctl
from mosaik._system.users import is_root
from mosaik.errors import ConfigError
from mosaik.testing.servers.container import ContainerServer
from mosaik.testing.servers.server import START_TIMEOUT, DatabaseServer, wait_until_ready

_VARIABLE: Final = "MOSAIK_TEST_SERVERS"
#: Where Debian and Red Hat install the server's programs, below /usr.
_INITDB: Final = ("lib/postgresql/*/bin/initdb", "pgsql-*/bin/initdb")
#: By default, PostgreSQL writes out unsynced commits every 200 ms, which is sooner than Docker delivers
#: a kill. With the longest delay that it accepts, the last ones are still in memory.
_SETTINGS: Final = {"wal_writer_delay": "10s"}


def postgres_server(
    settings: Mapping[str, str] | None = None, *, image: str = "postgres:16"
) -> DatabaseServer:
    """Return a new PostgreSQL server, not yet started. Its user and its database are `postgres`.

    The server is a container if the extra `containers` is installed and `docker version` succeeds.
    Otherwise it is a process of this machine's PostgreSQL, with a data directory of its own, which needs
    Linux. To choose the kind yourself, set the environment variable `MOSAIK_TEST_SERVERS` to `container` or
    `process`.

    Docker must run on the same machine as the tests. If the tests run in a container themselves, start
    that container with `--network=host`. On Debian, `apt install postgresql` provides the server's programs.

    Args:
        settings: Server settings, as in `postgresql.conf`. `wal_writer_delay` defaults to 10 s, so
            that a kill loses the last commits of a store that does not sync.
        image: The container's image.

    Raises:
        ConfigError: This machine cannot run the server, or the variable has another value.
    """
    options = [f"--{name}={value}" for name, value in {**_SETTINGS, **(settings or {})}.items()]
    kind = os.environ.get(_VARIABLE) or ("container" if _has_docker() else "process")
    if kind not in {"container", "process"}:
        raise ConfigError(f"{_VARIABLE} is {kind!r}; set it to container or process")
    password = secrets.token_hex(16)  # Other users of this machine can reach the port.
    server = _Process(options) if kind == "process" else _container(image, options, password)
    server.password = password
    return server


def _has_docker() -> bool:
    # Docker's library leaks its socket if no engine answers, so the command asks.
    if find_spec("testcontainers") and (docker := shutil.which("docker")):
        with suppress(subprocess.SubprocessError):
            subprocess.run([docker, "version"], capture_output=True, check=True, timeout=20)
            return True
    return False


def _container(image: str, options: list[str], password: str) -> DatabaseServer:
    try:
        from docker.errors import DockerException
        from testcontainers.core.container import DockerContainer
    except ImportError as error:
        raise ConfigError(f"{error}; install mosaik-raft[containers]") from error
    try:
        container = DockerContainer(image, env={"POSTGRES_PASSWORD": password}, ports=[5432])
    except DockerException as error:
        raise ConfigError(
            f"no Docker engine answers: {error}. Start one, or set {_VARIABLE}=process"
        ) from error
    return ContainerServer(container.with_command(["postgres", *options]), _is_ready)


def _is_ready(host: str, port: int) -> bool:
    """Return True if the server accepts logins, by sending the first message of one without a driver.

    A server that is still recovering replies with an error.
    """
    parameters = b"user\0postgres\0\0"
    with suppress(OSError), socket.create_connection((host, port), timeout=5) as probe:
        probe.sendall(struct.pack(">IHH", 8 + len(parameters), 3, 0) + parameters)
        return probe.recv(1) == b"R"
    return False


def find_programs() -> Path:
    """Return the directory of the installed server's programs, or raise `ConfigError`."""
    if not IS_LINUX:
        raise ConfigError(
            "a local PostgreSQL process needs Linux; install Docker and mosaik-raft[containers]"
        )
    packaged = [path for pattern in _INITDB for path in Path("/usr").glob(pattern)]
    initdb = shutil.which("initdb") or max(packaged, default=None)
    if initdb is None:
        raise ConfigError(
            "PostgreSQL's initdb was not found; install the server and put its programs on PATH, or "
            "install Docker and mosaik-raft[containers]"
        )
    return Path(initdb).resolve().parent


class _Process(DatabaseServer):
    def __init__(self, options: list[str]) -> None:
        self._programs = find_programs()
        self._options = options
        self._user = "nobody" if is_root() else None  # PostgreSQL refuses to run as root.
        self._directory: Path | None = None
        self._process: subprocess.Popen[bytes] | None = None
        # The kernel ends the server with the thread that started it. The caller's may be short-lived.
        self._parent = ThreadPoolExecutor(1, "mosaik postgres")

    def _is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def _create(self) -> Path:
        directory = Path(tempfile.mkdtemp(prefix="mosaik-postgres-"))
        password = directory / "password"
        password.write_text(self.password)
        command = [str(self._programs / "initdb"), "--pgdata=data", "--username=postgres"]
        command += ["--auth=password", "--pwfile=password", "--no-sync", "--no-locale", "-EUTF8"]
        try:
            if self._user is not None:
                shutil.chown(password, self._user)
                shutil.chown(directory, self._user)
            subprocess.run(
                command, cwd=directory, user=self._user, capture_output=True, text=True, check=True
            )
        except (OSError, subprocess.CalledProcessError) as error:
            shutil.rmtree(directory)
            raise ConfigError(
                f"{command[0]} failed in {directory}: {getattr(error, 'stderr', error)}. Both must be "
                f"accessible to the user {self._user or 'who runs the tests'}; see PATH and TMPDIR"
            ) from error
        return directory

    def start(self) -> None:
        if self._is_running():
            return
        self._directory = self._directory or self._create()
        self.port = self.port or unique_port()
        command = [str(self._programs / "postgres"), "-D", "data", f"--port={self.port}"]
        command += [f"--listen_addresses={self.host}", "--unix_socket_directories="]
        command += ["--dynamic_shared_memory_type=mmap"]  # A kill then leaves nothing in /dev/shm.
        log = self._directory / "log"
        with log.open("wb") as output:

            def spawn() -> subprocess.Popen[bytes]:
                return subprocess.Popen(
                    [*command, *self._options],
                    cwd=self._directory,
                    user=self._user,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    preexec_fn=partial(prctl, PARENT_DEATH_SIGNAL, signal.SIGQUIT),  # noqa: PLW1509  # it takes no lock
                )

            self._process = self._parent.submit(spawn).result()
        wait_until_ready(partial(_is_ready, self.host, self.port), self._is_running, log.read_bytes)

    def kill(self) -> None:
        if self._process is None or not self._is_running():
            return
        # Each child has a process group of its own. While stopped, the server starts and reaps none.
        pid = self._process.pid
        os.kill(pid, signal.SIGSTOP)
        os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        with ExitStack() as stack:
            stack.callback(self._process.wait)
            stack.callback(self._process.kill)
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                os.kill(int(child), signal.SIGKILL)
                stack.callback(_wait_for_exit, int(child))

    def close(self) -> None:
        if self._process is not None:
            self._process.send_signal(signal.SIGQUIT)  # It ends its children without a checkpoint.
            self._process.wait()
        self._parent.shutdown()
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)


def _wait_for_exit(pid: int) -> None:
    """Wait until a killed process is gone, or is a zombie. Not every build of Python has `os.pidfd_open`."""
    deadline, stat = time.monotonic() + START_TIMEOUT, Path(f"/proc/{pid}/stat")
    with suppress(FileNotFoundError, ProcessLookupError):
        while (
            stat.read_bytes().rpartition(b")")[2].split()[0] != b"Z" and time.monotonic() < deadline
        ):
            time.sleep(0.005)
