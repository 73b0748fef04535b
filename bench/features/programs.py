"""Runs the programs and servers of a row, and counts their CPU time."""

import asyncio
import resource
import subprocess
import sys
import time
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Final
from uuid import uuid4

from bench.features.member import KEY, NETWORK
from bench.processes import NotRun
from mosaik.testing import free_ports

_servers: Final[set[int]] = set()
_profiles: Final[ContextVar[list[str] | None]] = ContextVar("profiles", default=None)


def spent() -> float:
    """Return the CPU seconds of all threads, of ended children, and of the running servers."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    # This is Linux's `clock_getcpuclockid`, which Python lacks. /proc counts in steps of 10 ms.
    servers = sum(time.clock_gettime(~pid << 3 | 2) for pid in _servers)
    return time.process_time() + children.ru_utime + children.ru_stime + servers


def run(*command: str) -> str:
    """Run a program, and return its output."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    if done.returncode:
        raise RuntimeError(f"exit status {done.returncode}: {done.stdout[-500:]}{done.stderr}")
    return done.stdout


def python(*arguments: str) -> str:
    """Run a script, or ``-m`` and a module, and return its output."""
    if (files := _profiles.get()) is not None:
        files.append(f"{uuid4()}.prof")
        arguments = ("-m", "cProfile", "-o", files[-1], *arguments)
    # Without -B, pytest would keep the modules that it has rewritten, which a fresh environment lacks.
    return run(sys.executable, *["-B"] * ("pytest" in arguments), *arguments)


def script(name: str, code: str) -> str:
    """Write a Python file into the working directory, and return its name."""
    Path(file := f"{name}.py").write_text(code)
    return file


@contextmanager
def profiling_children() -> Generator[list[str]]:
    """Let `python` profile its programs, and yield a list that receives the names of the files."""
    files: list[str] = []
    with _profiles.set(files):
        yield files


def free_addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


@asynccontextmanager
async def serving(server: asyncio.subprocess.Process, address: str) -> AsyncGenerator[None]:
    """Wait until a server listens, count its CPU time during the block, and then stop it."""
    try:
        async with asyncio.timeout(60):
            while not await _is_listening(address):
                if server.returncode is not None:
                    raise RuntimeError(f"a server exited with status {server.returncode}")
                await asyncio.sleep(0.05)
        _servers.add(server.pid)
        yield
    finally:
        _servers.discard(server.pid)
        with suppress(ProcessLookupError):
            server.terminate()
        await server.wait()


@contextmanager
def counting_backend(pid: int, database: str) -> Generator[None]:
    """Count the CPU time of the PostgreSQL process that serves a connection, or raise `NotRun`."""
    title = Path(f"/proc/{pid}/cmdline")
    if not (title.exists() and database.encode() in title.read_bytes()):
        raise NotRun("PostgreSQL's CPU time is unknown; run it on this host, outside a container")
    _servers.add(pid)
    try:
        yield
    finally:
        _servers.discard(pid)


async def _is_listening(address: str) -> bool:
    with suppress(ConnectionError):
        (await asyncio.open_connection(*address.split(":")))[1].close()
        return True
    return False


@asynccontextmanager
async def mosaik_node(machine: str, *options: str) -> AsyncGenerator[None]:
    """Run ``mosaik node`` on SQLite. Commands and clients find it through ``mosaik.toml``."""
    (address,) = free_addresses(1)
    if not Path("mosaik.toml").exists():
        KEY.write_file("group.key")
    Path("mosaik.toml").write_text(f"""
        storage = {{url = "sqlite"}}
        group = {{key_file = "group.key", machine = "{machine}"}}
        consensus = {{bootstrap_expect = 1, bootstrap_delay = 0}}
        [network]
        name = "{NETWORK}"
        data_dir = "data"
        listen = "{address}"
        bootstrap = ["{address}"]
    """)
    node = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "mosaik",
        "node",
        *options,
        stdin=subprocess.DEVNULL,
        stdout=sys.stderr,
    )
    async with serving(node, address):
        yield
