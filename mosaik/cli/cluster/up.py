"""``mosaik cluster up``: a local cluster to experiment with."""

import asyncio
import json
import os
import socket
import sys
import tempfile
from contextlib import ExitStack, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import click

from mosaik._system.console import export_command, printenv_command
from mosaik._system.mounts import ASSUME_DISK_VARIABLE
from mosaik._system.ports import free_ports
from mosaik._system.processes import start_process
from mosaik._system.signals import HANGUP_SIGNALS, STOP_SIGNALS, on_signals
from mosaik._util.given_paths import check_path
from mosaik.cli.echo import echo
from mosaik.cli.output import format_table, print_lines
from mosaik.client.operator import Operator
from mosaik.client.settings import read_settings
from mosaik.config import Config
from mosaik.errors import ConfigError, DialError, GroupError
from mosaik.groups import GroupKey
from mosaik.protocol.reports.group import GroupReport

#: Seconds that the nodes have to form a group, and between two checks of that.
_START_TIMEOUT: Final = 60.0
_POLL_INTERVAL: Final = 0.25
#: Seconds after which a node that has exited is started again. The failover is visible meanwhile.
_RESTART_DELAY: Final = 10.0
#: Seconds that a node has to stop before it is killed.
_STOP_TIMEOUT: Final = 5.0

#: The port at which etcd's clients look by default.
_ETCD_PORT: Final = 2379

_CONFIG: Final = """\
[network]
name = "local"
bootstrap = {addresses}

[storage]
url = "sqlite"

[group]
key_file = "group.key"

[consensus]
bootstrap_expect = {count}
max_voters = {max_voters}
"""


@click.group()
def cluster() -> None:
    """Run a local cluster to experiment with."""


@cluster.command()
@click.option(
    "--nodes", default=3, show_default=True, type=click.IntRange(1, 9), help="Number of nodes."
)
@click.option(
    "--directory",
    type=click.Path(file_okay=False, path_type=Path),
    help="Keep the nodes' files in this empty directory.  [default: a temporary one]",
)
@click.option(
    "--etcd", is_flag=True, help="Also serve etcd's protocol, on port 2379 if it is free."
)
def up(nodes: int, directory: Path | None, etcd: bool) -> None:
    """Run a KeyValue cluster with dashboards on this machine until Ctrl-C.

    Each node is a process that listens on 127.0.0.1. A node that you kill is started again after ten
    seconds. At the end, the nodes are stopped and the temporary directory is deleted.
    """
    with ExitStack() as cleanup:
        if directory is None:
            directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="mosaik-")))
        check_path(directory, "the cluster's directory")
        directory.mkdir(parents=True, exist_ok=True)
        if any(directory.iterdir()):
            raise ConfigError(f"{directory} is not empty; the cluster needs a directory of its own")
        asyncio.run(_run(directory.absolute(), nodes, etcd=etcd))


class _Node:
    """A ``mosaik node`` process.

    ``monitoring`` and ``etcd`` are the addresses of its monitoring port and its etcd port, if it has them.
    """

    def __init__(
        self, config: Path, number: int, address: str, monitoring: str | None, etcd: str | None
    ) -> None:
        self.name = f"node{number}"
        self.address = address
        self.monitoring = monitoring
        self.etcd = etcd
        self.log = config.with_name(f"{self.name}.log")
        self.process: asyncio.subprocess.Process | None = None
        self._arguments = [
            *("--config", str(config), "--data-dir", str(config.with_name(self.name))),
            *("--listen", address, "--parent", str(os.getpid())),
            *(("--monitoring", monitoring) if monitoring else ()),
            *(("--etcd", etcd) if etcd else ()),
        ]

    async def start(self) -> asyncio.subprocess.Process:
        # The user's settings are meant for another cluster.
        environment = {k: v for k, v in os.environ.items() if not k.startswith("MOSAIK_")}
        environment["MOSAIK_NETWORK__NODE_NAME"] = self.name
        environment[ASSUME_DISK_VARIABLE] = "1"  # A cluster for development needs no volume.
        with self.log.open("ab") as log:
            self.process = await start_process(
                [sys.executable, "-m", "mosaik", "node", *self._arguments],
                environment,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                detached=True,  # Ctrl-C must reach only the parent, or it would restart them.
            )
        return self.process

    async def keep_running(self) -> None:
        while self.process is not None:
            status = await self.process.wait()
            how = (
                f"was killed by signal {-status}" if status < 0 else f"exited with status {status}"
            )
            echo(f"{self.name} {how}; starting it again in {_RESTART_DELAY:g} s")
            await asyncio.sleep(_RESTART_DELAY)
            echo(f"{self.name} is running again, with pid {(await self.start()).pid}")

    async def stop(self) -> None:
        if self.process is not None:
            with suppress(ProcessLookupError, TimeoutError):
                self.process.terminate()
                await asyncio.wait_for(self.process.wait(), _STOP_TIMEOUT)
            with suppress(ProcessLookupError):
                self.process.kill()
            await self.process.wait()


async def _run(directory: Path, count: int, *, etcd: bool) -> None:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3 * count)]
    fronts: list[str | None] = [None] * count
    if etcd:
        fronts[:] = addresses[2 * count :]
        with suppress(OSError), socket.create_server(("127.0.0.1", _ETCD_PORT)):
            fronts[0] = f"127.0.0.1:{_ETCD_PORT}"
    config = directory / "mosaik.toml"
    GroupKey.generate().write_file(directory / "group.key")
    config.write_text(
        _CONFIG.format(
            addresses=json.dumps(addresses[:count]), count=count, max_voters=max(count, 5)
        )
    )
    has_dashboard = all(map(find_spec, ("starlette", "uvicorn", "prometheus_client")))
    nodes = [
        _Node(
            config, n + 1, addresses[n], addresses[count + n] if has_dashboard else None, fronts[n]
        )
        for n in range(count)
    ]
    serving = asyncio.create_task(_serve(config, nodes))
    on_signals(asyncio.get_running_loop(), (*STOP_SIGNALS, *HANGUP_SIGNALS), serving.cancel)
    try:
        with suppress(asyncio.CancelledError):
            await serving
    finally:
        await asyncio.gather(*(node.stop() for node in nodes))
    echo("stopped the cluster")


async def _serve(config: Path, nodes: list[_Node]) -> None:
    echo(f"starting the nodes in {config.parent}")
    for node in nodes:
        await node.start()
    async with Operator(**read_settings(Config.load(config, environ={}))) as operator:
        report = await _wait_until_formed(operator, nodes)
    print_lines(_instructions(config, nodes, report))
    await asyncio.gather(*(node.keep_running() for node in nodes))


async def _wait_until_formed(operator: Operator, nodes: list[_Node]) -> GroupReport:
    loop = asyncio.get_running_loop()
    deadline = loop.time() + _START_TIMEOUT
    while loop.time() < deadline:
        for node in nodes:
            if node.process is not None and node.process.returncode is not None:
                last_line = node.log.read_text(errors="replace").strip().rpartition("\n")[2]
                raise GroupError(f"{node.name} failed to start: {last_line}")
        with suppress(DialError):
            report = await operator.status()
            if report.online and sum(each.bonded for each in report.members) == len(nodes):
                return report
        await asyncio.sleep(_POLL_INTERVAL)
    raise GroupError(
        f"the nodes did not form a group within {_START_TIMEOUT:g} s; pass --directory to keep their logs"
    )


def _instructions(config: Path, nodes: list[_Node], report: GroupReport) -> list[str]:
    members = {address: each for each in report.members for address in each.addresses}
    rows: list[tuple[object, ...]] = [("NODE", "MEMBER", "ROLE", "PID", "ADDRESS", "DASHBOARD")]
    for node in nodes:
        member, pid = members[node.address], node.process and node.process.pid
        role = "leader" if member.is_leader else member.role
        url = f"http://{node.monitoring}/" if node.monitoring else "-"
        rows.append((node.name, member.peer[:10], role, pid, node.address, url))
    # A follower's page stays up when the user kills the leader.
    monitoring = min(nodes, key=lambda node: members[node.address].is_leader).monitoring
    dashboard = (
        f"http://{monitoring}/" if monitoring else "off; pip install 'mosaik-raft[monitoring]'"
    )
    endpoints = ",".join(node.etcd for node in nodes if node.etcd)
    etcd = [
        f"  {export_command('ETCDCTL_ENDPOINTS', endpoints)}",
        "  etcdctl put greeting hi",
        "  etcdctl member list",
    ]
    return [
        "",
        *format_table(rows),
        "",
        f"Dashboard: {dashboard}",
        f"Logs:      {config.with_name('node*.log')}",
        "",
        "Try this in another terminal:",
        "",
        f"  {export_command('MOSAIK_CONFIG', str(config))}",
        "  mosaik status",
        "  mosaik kv put greeting hello",
        "  mosaik kv get greeting",
        f"  mosaik lock backup -- {printenv_command('MOSAIK_LOCK_TOKEN')}",
        *(["  mosaik leader transfer"] if len(nodes) > 1 else []),
        *(etcd if endpoints else []),
        "",
        "Kill a node's process to see a failure. Press Ctrl-C to stop the cluster.",
    ]
