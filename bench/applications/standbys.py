"""A temporary PostgreSQL primary with two standbys, one of which must sync each commit."""

import os
import shutil
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path
from secrets import token_hex
from typing import NamedTuple

from bench.processes import NotRun
from mosaik import ConfigError
from mosaik.testing import free_ports
from mosaik.testing.servers.postgres import find_programs
from mosaik.testing.servers.server import wait_until_ready


class Servers(NamedTuple):
    """PostgreSQL's version, the primary's URL, and the main process of each server."""

    version: str
    url: str
    pids: list[int]


def start_servers(stack: ExitStack, directory: Path) -> Servers:
    """Start the servers, and wait until both standbys are in the quorum. May raise `NotRun`."""
    try:
        programs = find_programs()
    except ConfigError:
        raise NotRun("initdb is not installed (Debian and conda-forge: postgresql)") from None
    user = None if os.geteuid() else "nobody"  # PostgreSQL refuses to run as root.
    password = token_hex(16)
    ports = dict(zip(("primary", "standby-1", "standby-2"), free_ports(3), strict=True))
    url = f"postgresql://postgres:{password}@127.0.0.1:{ports['primary']}/postgres?sslmode=disable"
    _create(directory, programs, user, password)
    log = directory / "postgres.log"
    output = stack.enter_context(log.open("ab"))
    servers: list[subprocess.Popen[bytes]] = []

    def ask(statement: str) -> str:
        command = [str(programs / "psql"), "--no-psqlrc", "-At", "--command", statement, url]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

    def is_in_quorum() -> bool:
        states = ask(
            "SELECT 'primary' UNION ALL SELECT sync_state FROM pg_stat_replication"
        ).split()
        return states == ["primary", "quorum", "quorum"][: len(servers)]

    for name, port in ports.items():
        command = [str(programs / "postgres"), "-D", name, "-h", "127.0.0.1", "-p", str(port)]
        command += ["-k", "", "--synchronous_standby_names=ANY 1 (*)", f"--primary_conninfo={url}"]
        server = subprocess.Popen(command, cwd=directory, user=user, stdout=output, stderr=output)
        servers.append(stack.enter_context(server))
        stack.callback(server.send_signal, signal.SIGQUIT)
        wait_until_ready(is_in_quorum, lambda: servers[-1].poll() is None, log.read_bytes)
    return Servers(ask("SHOW server_version").split()[0], url, [each.pid for each in servers])


def _create(directory: Path, programs: Path, user: str | None, password: str) -> None:
    def run(*command: str | Path) -> None:
        subprocess.run(command, cwd=directory, user=user, stdout=subprocess.DEVNULL, check=True)

    (directory / "password").write_text(password)
    if user:
        shutil.chown(directory, user)
        shutil.chown(directory / "password", user)
    login = ["--username=postgres", "--auth=password", "--pwfile=password"]
    run(programs / "initdb", *login, "--no-sync", "--no-locale", "primary")
    for name in "standby-1", "standby-2":
        run("cp", "-a", "primary", name)
        run("touch", f"{name}/standby.signal")
