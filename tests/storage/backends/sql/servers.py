"""Database servers for tests: one that the environment names, else a private one, else a container.

A server that merely listens on the default port may be in real use, so the tests never touch it.
"""

import gc
import os
import random
import re
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from threading import Thread
from typing import IO, Any, Final

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import SQLAlchemyError

from mosaik._system.prctl import IS_LINUX, PARENT_DEATH_SIGNAL, prctl
from mosaik.testing.storage import BackendUnderTest

__all__ = [
    "KINDS",
    "Kind",
    "NoServer",
    "PrivateServer",
    "ServerUnderTest",
    "as_engine_store",
    "find",
    "find_or_skip",
    "start_private_server",
]

#: Larger than the longest statement that an entry needs.
PACKET: Final = 64 << 20


class NoServer(Exception):
    """No server is available. The message gives the reason."""


class Kind(ABC):
    """A kind of database server, and how to initialize and start one.

    Attributes:
        name: Its name in ``MOSAIK_REQUIRE``.
        scheme: Its scheme in mosaik's URLs.
        driver: Its scheme in SQLAlchemy's URLs.
        ready: What it logs when it accepts connections.
    """

    name: str
    scheme: str
    driver: str
    ready: bytes

    @property
    def variable(self) -> str:
        """The environment variable that names a server."""
        return f"MOSAIK_TEST_{self.name.upper()}_URL"

    @abstractmethod
    def make(self, directory: Path, user: str | None) -> None:
        """Initialize an empty data directory."""

    @abstractmethod
    def command(self, directory: Path, port: int, settings: Sequence[str]) -> list[str]:
        """Return the command that runs the server in the foreground."""

    @abstractmethod
    def url(self, port: int) -> str:
        """Return the URL of a private server on this port."""

    @abstractmethod
    def container(self) -> str:
        """Start a container and return its URL."""


def _program(name: str, *directories: Path) -> str:
    found = shutil.which(name) or next(
        (str(path / name) for path in directories if (path / name).exists()), None
    )
    if found is None:
        raise NoServer(f"{name} is not installed")
    return found


class _Postgres(Kind):
    name, scheme, driver = "postgres", "postgresql", "postgresql+psycopg"
    ready = b"database system is ready to accept"  # A standby goes on with "read-only".

    @staticmethod
    def _program(name: str) -> str:
        versions = Path("/usr/lib/postgresql")
        places = sorted(versions.glob("*/bin"), key=lambda path: path.parent.name, reverse=True)
        return _program(name, *places)

    def make(self, directory: Path, user: str | None) -> None:
        command = [
            self._program("initdb"),
            "-D",
            str(directory / "data"),
            "--no-sync",
            "-A",
            "trust",
        ]
        _run([*command, "-U", "mosaik", "-E", "UTF8", "--no-locale"], user)

    def command(self, directory: Path, port: int, settings: Sequence[str]) -> list[str]:
        defaults = [
            f"port={port}",
            "listen_addresses=127.0.0.1",
            f"unix_socket_directories={directory}",
        ]
        options = [part for each in (*defaults, *settings) for part in ("-c", each)]
        return [self._program("postgres"), "-D", str(directory / "data"), *options]

    def url(self, port: int) -> str:
        return f"postgresql://mosaik@127.0.0.1:{port}/postgres"

    def container(self) -> str:
        from testcontainers.community.postgres import PostgresContainer

        return _start_container(lambda: PostgresContainer("postgres:16", driver=None))


class _MariaDB(Kind):
    name, scheme, driver = "mariadb", "mariadb", "mariadb+pymysql"
    ready = b"ready for connections"

    def _server(self) -> str:
        return _program("mariadbd", Path("/usr/sbin"))

    def make(self, directory: Path, user: str | None) -> None:
        # Concurrent installations use the same names for temporary tables, so each needs its own
        # directory.
        scratch = directory / "tmp"
        scratch.mkdir()
        if user is not None:
            shutil.chown(scratch, user)
        command = [_program("mariadb-install-db"), "--no-defaults", f"--datadir={directory}/data"]
        _run([*command, f"--tmpdir={scratch}", "--auth-root-authentication-method=normal"], user)

    def command(self, directory: Path, port: int, settings: Sequence[str]) -> list[str]:
        program = self._server()
        defaults = [f"port={port}", "bind-address=127.0.0.1", f"socket={directory}/socket"]
        defaults += [f"datadir={directory}/data", f"tmpdir={directory}/tmp"]
        defaults += [f"max-allowed-packet={PACKET}"]
        return [program, "--no-defaults", *(f"--{each}" for each in (*defaults, *settings))]

    def url(self, port: int) -> str:
        return f"{self.scheme}://root@127.0.0.1:{port}/test"

    def container(self) -> str:
        from testcontainers.community.mysql import MySqlContainer

        def make() -> Any:
            server = MySqlContainer("mariadb:11", dialect="pymysql")
            return server.with_command(f"--max-allowed-packet={PACKET}")

        return _start_container(make)


class _MySQL(_MariaDB):
    name, scheme, driver = "mysql", "mysql", "mysql+pymysql"

    def _server(self) -> str:
        program = _program("mysqld", Path("/usr/sbin"))
        said = subprocess.run([program, "--version"], capture_output=True, text=True, check=False)
        version = re.search(r"Ver (\d+)\.(\d+)", said.stdout)
        if "MariaDB" in said.stdout or not version or tuple(map(int, version.groups())) < (8, 4):
            raise NoServer(f"{program} is not MySQL 8.4 or newer")
        return program

    def make(self, directory: Path, user: str | None) -> None:
        command = [self._server(), "--no-defaults", f"--datadir={directory}/data"]
        _run(["mkdir", f"{directory}/tmp"], user)
        (directory / "init").write_text("CREATE DATABASE test;\n")
        _run([*command, "--initialize-insecure", f"--init-file={directory}/init"], user)

    def command(self, directory: Path, port: int, settings: Sequence[str]) -> list[str]:
        return super().command(directory, port, ["mysqlx=OFF", *settings])

    def container(self) -> str:
        raise NoServer("conda-forge has it as mysql-server")


KINDS: Final[dict[str, Kind]] = {kind.name: kind for kind in (_Postgres(), _MariaDB(), _MySQL())}


def _run(command: Sequence[str], user: str | None) -> None:
    done = subprocess.run(command, user=user, cwd="/", capture_output=True, text=True, check=False)
    if done.returncode:
        raise NoServer(f"{command[0]} failed: {(done.stderr or done.stdout).strip()[-500:]}")


def _start_container(make: Callable[[], Any]) -> str:
    container, reason = None, ""
    with warnings.catch_warnings():
        # After a failed attempt, Docker's client leaves its sockets to the garbage collector.
        warnings.simplefilter("ignore", ResourceWarning)
        try:
            container = make()  # this already contacts the Docker engine
            container.start()
        except Exception as error:  # Docker's client raises many types if no engine is running
            container, reason = None, str(error)
        gc.collect()
    if container is None:
        raise NoServer(f"no Docker engine answers: {reason}")
    url = sa.make_url(container.get_connection_url())
    shown = url.set(drivername=url.get_backend_name().replace("mysql", "mariadb"))
    return shown.render_as_string(hide_password=False)


def _die_with_parent() -> None:
    """On Linux, have the kernel kill the server if the test process dies; see prctl(2)."""
    prctl(PARENT_DEATH_SIGNAL, signal.SIGKILL)


def _drain(pipe: IO[bytes]) -> None:
    """Keep reading, because a server blocks when its pipe is full."""
    with pipe:
        for _ in pipe:
            pass


class PrivateServer:
    """A server that the tests start themselves, in a temporary directory and on a free port.

    Args:
        settings: Additional server settings.
    """

    def __init__(self, kind: Kind, settings: Sequence[str] = ()) -> None:
        self.kind = kind
        self.settings = list(settings)
        # Database servers refuse to run as root.
        self.user = "nobody" if os.getuid() == 0 else None
        self.directory = Path(tempfile.mkdtemp(prefix=f"mosaik-{kind.name}-"))
        self._process: subprocess.Popen[bytes] | None = None
        self._reader: Thread | None = None
        try:
            if self.user is not None:
                shutil.chown(self.directory, self.user)
            kind.make(self.directory, self.user)
            with socket.create_server(("127.0.0.1", 0)) as free:
                self.port: int = free.getsockname()[1]
            self.start()
        except BaseException:  # stop the server on an interrupt too
            self.stop()
            raise

    @property
    def url(self) -> str:
        """The server's URL."""
        return self.kind.url(self.port)

    @property
    def pid(self) -> int:
        """The id of the listening process."""
        assert self._process is not None
        return self._process.pid

    def start(self) -> None:
        """Start the server and wait until it logs that it is ready."""
        command = self.kind.command(self.directory, self.port, self.settings)
        self._process = subprocess.Popen(
            command,
            user=self.user,
            cwd="/",
            stderr=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            preexec_fn=_die_with_parent,
        )
        assert self._process.stderr is not None
        output: list[bytes] = []
        for line in self._process.stderr:
            output.append(line)
            if self.kind.ready in line:
                self._reader = Thread(target=_drain, args=(self._process.stderr,), daemon=True)
                self._reader.start()
                return
        raise NoServer(f"{command[0]} ended: {b''.join(output[-5:]).decode(errors='replace')}")

    def kill(self) -> None:
        """Send SIGKILL to the server and its child processes."""
        assert self._process is not None
        children = Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children")
        pids = [self._process.pid]
        if IS_LINUX:  # Elsewhere, the children exit when they notice.
            pids += map(int, children.read_text().split())
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self._process.wait()
        if self._reader is not None:
            self._reader.join()

    def stop(self) -> None:
        """Kill the server and delete its data."""
        if self._process is not None:
            with suppress(FileNotFoundError):
                self.kill()
        shutil.rmtree(self.directory, ignore_errors=True)


def start_private_server(kind: Kind, settings: Sequence[str] = ()) -> PrivateServer:
    """Start a private server.

    Raises:
        NoServer: The server's programs are not installed or do not run here.
    """
    try:
        return PrivateServer(kind, settings)
    except OSError as error:
        raise NoServer(f"{kind.name} cannot be started: {error}") from error


def find(kind: Kind) -> tuple[str, PrivateServer | None]:
    """Return the URL of a server to test with, and the server itself if it is a private one.

    Raises:
        NoServer: No server is available.
    """
    if url := os.environ.get(kind.variable):
        return url, None
    try:
        own = start_private_server(kind)
    except NoServer as error:
        try:
            return kind.container(), None
        except (ImportError, NoServer) as other:
            reason = f"{kind.variable} is not set; {error}; {other}"
            raise NoServer(reason) from error
    return own.url, own


def find_or_skip(kind: Kind) -> tuple[str, PrivateServer | None]:
    """Like `find`, but skip the test if there is no server, or fail it if ``MOSAIK_REQUIRE`` names the
    kind.
    """
    try:
        return find(kind)
    except NoServer as reason:
        if kind.name in os.environ.get("MOSAIK_REQUIRE", "").split(","):
            pytest.fail(f"{kind.name} is required: {reason}")
        pytest.skip(f"{kind.name}: {reason}")


def as_engine_store(store: Any) -> Any:
    """Return the engine of an open store."""
    return store.shared.access.engine


class ServerUnderTest(BackendUnderTest):
    """A server backend under test, whose stores are in a schema or database of their own.

    Args:
        url: The URL of the server's database.
        own: The server, if it is a private one that may be killed.
    """

    def __init__(self, kind: Kind, url: str, own: PrivateServer | None = None) -> None:
        self.kind = kind
        self.own = own
        self.origin = url
        self.space = f"mosaik_test_{secrets.token_hex(6)}"
        address = sa.make_url(url).set(drivername=kind.driver)
        self._outer = sa.create_engine(address, isolation_level="AUTOCOMMIT", poolclass=sa.NullPool)
        kind_of_space = "SCHEMA" if kind.name == "postgres" else "DATABASE"
        self._drop = f"DROP {kind_of_space} {self.space}" + (
            " CASCADE" if kind_of_space == "SCHEMA" else ""
        )
        self.execute(f"CREATE {kind_of_space} {self.space}")
        if kind_of_space == "SCHEMA":
            self.base = f"{url}?schema={self.space}&lock_timeout=1s"
        else:
            own_url = address.set(drivername=kind.scheme, database=self.space)
            self.base = f"{own_url.render_as_string(hide_password=False)}?lock_timeout=1s"
        super().__init__(self.base + "&store={name}")

    def execute(self, statement: str, **values: object) -> Sequence[Any]:
        """Run a statement on a separate connection and return its rows."""
        with self._outer.connect() as connection:
            if self.kind.name == "postgres":
                connection.execute(sa.text(f"SET search_path = {self.space}"))
            elif not statement.startswith("CREATE DATABASE"):
                connection.execute(sa.text(f"USE {self.space}"))
            found = connection.execute(sa.text(statement), values)
            return found.all() if found.returns_rows else ()

    def number_of(self, directory: Path) -> int:
        """Return the number of the store that is named after this directory."""
        name = self.url(directory).rpartition("store=")[2]
        [(number,)] = self.execute("SELECT number FROM mosaik_stores WHERE name = :name", name=name)
        return int(number)

    def corrupt(self, directory: Path, seed: int) -> str | None:
        prefix = self.number_of(directory).to_bytes(4, "big")
        found = [
            (bytes(log), first, bytearray(blob))
            for log, first, blob in self.execute("SELECT log, first, entries FROM mosaik_rows")
            if bytes(log).startswith(prefix)
        ]
        rng = random.Random(seed)
        log, first, blob = rng.choice(found)
        at = rng.randrange(len(blob))
        blob[at] ^= 1 << rng.randrange(8)
        self.execute(
            "UPDATE mosaik_rows SET entries = :blob WHERE log = :log AND first = :first",
            blob=bytes(blob),
            log=log,
            first=first,
        )
        return f"a bit of byte {at} of the segment at {first}"

    def kill_server(self) -> bool:
        if self.own is None:
            return False
        self.own.kill()
        self.own.start()
        return True

    def drop(self) -> None:
        """Drop the schema or database."""
        with suppress(SQLAlchemyError):
            self.execute(self._drop)

    def close(self) -> None:
        """Drop the schema or database, and stop the server if it is a private one."""
        self.drop()
        if self.own is not None:
            self.own.stop()
