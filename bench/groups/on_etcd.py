"""etcd: three members of the installed server, and a gRPC client."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
from collections.abc import AsyncGenerator, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final

from bench.groups.grpc import GrpcConnection
from bench.groups.system import Done, Route, Send, Target, Workload
from bench.load import KEYS, key_names
from bench.processes import NotRun

__all__ = ["Etcd", "connect"]

#: Calls in flight per connection. More calls use more connections, which etcd reads in parallel.
_STREAMS: Final = 64


class Etcd:
    """Three members with default settings, which sync every append. They use no TLS."""

    def __init__(self) -> None:
        self.name = "etcd"
        self.pids: list[int] = []
        self.addresses: list[str] = []
        self._members: list[asyncio.subprocess.Process] = []

    def offers(self, workload: Workload | None) -> bool:
        """It runs everything."""
        return True

    async def start(self, directory: Path, routes: Sequence[Route]) -> None:
        """Start three members. Each has one route for its peers and one for clients."""
        for program, package in (("etcd", "etcd-server"), ("etcdctl", "etcd-client")):
            if shutil.which(program) is None:
                raise NotRun(f"{program} is not installed (Debian: {package})")
        self.name = f"etcd {subprocess.check_output(['etcd', '--version'], text=True).split()[2]}"
        directory.mkdir(parents=True, exist_ok=True)
        peers, clients = routes[:3], routes[3:]
        cluster = ",".join(f"m{n}=http://{peer.public}" for n, peer in enumerate(peers))
        self._members = [
            await _start_member(directory, f"m{n}", peers[n], clients[n], cluster) for n in range(3)
        ]
        self.pids = [member.pid for member in self._members]
        self.addresses = [each.public for each in clients]

    async def leader(self) -> int:
        """Wait for a leader, and return its position."""
        endpoints = f"--endpoints={','.join(self.addresses)}"
        async with asyncio.timeout(30):
            while True:
                child = await asyncio.create_subprocess_exec(
                    *("etcdctl", "endpoint", "status", "-w", "json", endpoints),
                    # The user's own ETCDCTL_ settings would conflict with the flags.
                    env={"ETCDCTL_API": "3", "PATH": os.environ.get("PATH", os.defpath)},
                    stdout=asyncio.subprocess.PIPE,
                    stderr=asyncio.subprocess.DEVNULL,
                )
                output, _ = await child.communicate()
                for each in json.loads(output or b"[]") or ():
                    if each["Status"]["header"]["member_id"] == each["Status"].get("leader"):
                        return self.addresses.index(each["Endpoint"])

    def target(self, addresses: list[str]) -> Target:
        """Return the target of a client."""
        return Target(__name__, addresses)

    async def stop(self) -> None:
        """Kill the members."""
        for member in self._members:
            if member.returncode is None:
                member.kill()
            await member.wait()


async def _start_member(
    directory: Path, name: str, peer: Route, client: Route, cluster: str
) -> asyncio.subprocess.Process:
    with (directory / f"{name}.log").open("wb") as log:
        return await asyncio.create_subprocess_exec(
            *("etcd", "--name", name, "--data-dir", str(directory / name), "--log-level", "error"),
            *("--listen-peer-urls", f"http://{peer.listen}"),
            *("--initial-advertise-peer-urls", f"http://{peer.public}"),
            *("--listen-client-urls", f"http://{client.listen}"),
            *("--advertise-client-urls", f"http://{client.public}"),
            *("--initial-cluster", cluster, "--initial-cluster-state", "new"),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )


@asynccontextmanager
async def connect(target: Target, workload: Workload, done: Done) -> AsyncGenerator[Send]:
    """Connect to the first member. Its reads are linearizable by default."""
    keys = [key.encode() for key in key_names()]
    if workload.operation == "put":
        method, requests = "Put", list(map(GrpcConnection.request, keys, workload.values()))
    else:
        method, requests = "Range", list(map(GrpcConnection.request, keys))
    host, port = target.addresses[0].split(":")
    count = -(-workload.outstanding // _STREAMS)
    create = partial(GrpcConnection, f"/etcdserverpb.KV/{method}", done)
    connections: list[GrpcConnection] = []
    loop = asyncio.get_running_loop()
    with ExitStack() as stack:
        for _ in range(count):
            transport, connection = await loop.create_connection(create, host, int(port))
            connections.append(connection)
            stack.callback(transport.abort)
        yield lambda number: connections[number % count].call(requests[number % KEYS])
