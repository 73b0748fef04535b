"""etcd: three members of the installed server, and a gRPC client."""

import asyncio
import json
import os
import shutil
import subprocess
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

from bench.groups.callers import callers
from bench.groups.grpc import GrpcConnection, encode_field
from bench.groups.system import RANGE_KEYS, Done, Route, Send, Target, Workload
from bench.processes import NotRun

__all__ = ["Etcd", "connect", "etcd_tool", "open_store", "start_member"]

#: Calls in flight per connection. More calls use more connections, which etcd reads in parallel.
_STREAMS: Final = 64
#: Nothing compacts etcd's history here, so large values would exceed its default quota.
_QUOTA: Final = 8 << 30
# Encoded fields: `Compare.target` and `TxnResponse.succeeded`.
_TARGET_IS_VALUE: Final = b"\x10\x03"
_SUCCEEDED: Final = b"\x10\x01"


class Etcd:
    """Three members with default settings, which sync every append. They use no TLS."""

    def __init__(self) -> None:
        self.name = "etcd"
        self.pids: list[int] = []
        self.addresses: list[str] = []
        self._members: list[asyncio.subprocess.Process] = []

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
            await start_member(directory, f"m{n}", peers[n], clients[n], cluster) for n in range(3)
        ]
        self.pids = [member.pid for member in self._members]
        self.addresses = [each.public for each in clients]

    async def leader(self) -> int:
        """Wait for a leader, and return its position."""
        endpoints = f"--endpoints={','.join(self.addresses)}"
        async with asyncio.timeout(30):
            while True:
                done = await etcd_tool("etcdctl", "endpoint", "status", "-w", "json", endpoints)
                for each in json.loads(done.stdout or b"[]") or ():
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


async def etcd_tool(*command: str) -> subprocess.CompletedProcess[bytes]:
    """Run ``etcdctl`` or ``etcdutl``, without the user's own settings, which would conflict with flags."""
    environ = {"ETCDCTL_API": "3", "PATH": os.environ.get("PATH", os.defpath)}
    return await asyncio.to_thread(
        subprocess.run, command, env=environ, capture_output=True, check=False
    )


async def start_member(
    directory: Path, name: str, peer: Route, client: Route, cluster: str, state: str = "new"
) -> asyncio.subprocess.Process:
    """Start a member. With the ``state`` "existing", one without data joins a running cluster."""
    with (directory / f"{name}.log").open("wb") as log:
        return await asyncio.create_subprocess_exec(
            *("etcd", "--name", name, "--data-dir", str(directory / name), "--log-level", "error"),
            *("--listen-peer-urls", f"http://{peer.listen}"),
            *("--initial-advertise-peer-urls", f"http://{peer.public}"),
            *("--listen-client-urls", f"http://{client.listen}"),
            *("--advertise-client-urls", f"http://{client.public}"),
            *("--initial-cluster", cluster, "--initial-cluster-state", state),
            *("--quota-backend-bytes", str(_QUOTA)),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )


class _Store(GrpcConnection):
    """etcd's calls. Replies are checked as bytes, because decoding them would slow the client."""

    def put(self, key: str, value: bytes) -> asyncio.Future[bytes]:
        return self.call("/etcdserverpb.KV/Put", [_pair(key, value)])

    def put_all(self, items: Mapping[str, bytes]) -> asyncio.Future[bytes]:
        """Put up to 128 keys in one transaction."""
        puts = (encode_field(2, encode_field(2, _pair(*item))) for item in items.items())
        return self.call("/etcdserverpb.KV/Txn", [b"".join(puts)])

    async def has(self, key: str, value: bytes) -> bool:
        reply = await self.call("/etcdserverpb.KV/Range", [encode_field(1, key.encode())])
        return value in reply

    async def has_range(self, start: str, end: str, last: bytes) -> bool:
        reply = await self.call("/etcdserverpb.KV/Range", [_pair(start, end.encode())])
        return last in reply[-2 * len(last) :] and len(reply) > RANGE_KEYS * len(last)

    async def compare_and_swap(self, key: str, expected: bytes, value: bytes) -> bool:
        condition = _TARGET_IS_VALUE + encode_field(3, key.encode()) + encode_field(7, expected)
        request = encode_field(1, condition) + encode_field(2, encode_field(2, _pair(key, value)))
        reply = await self.call("/etcdserverpb.KV/Txn", [request])
        header_end = 2 + int.from_bytes(reply[1:2])
        return reply.startswith(_SUCCEEDED, header_end)

    async def subscribe(self, keys: Sequence[str], deliver: Callable[[bytes], None]) -> None:
        confirmations = asyncio.Queue[bytes]()
        receive: Callable[[bytes], None] = confirmations.put_nowait

        def on_reply(reply: bytes) -> None:
            receive(reply)

        requests = [encode_field(1, encode_field(1, key.encode())) for key in keys]
        self.call("/etcdserverpb.Watch/Watch", requests, on_reply)
        for _ in keys:
            await confirmations.get()
        receive = deliver


def _pair(key: str, second: bytes) -> bytes:
    return encode_field(1, key.encode()) + encode_field(2, second)


@asynccontextmanager
async def open_store(address: str) -> AsyncGenerator[_Store]:
    """Open one connection to a member."""
    host, port = address.split(":")
    transport, store = await asyncio.get_running_loop().create_connection(_Store, host, int(port))
    try:
        yield store
    finally:
        transport.abort()


@asynccontextmanager
async def connect(target: Target, workload: Workload, done: Done) -> AsyncGenerator[Send]:
    """Connect to the first member. Its reads are linearizable by default."""
    count = max(workload.connections, -(-workload.outstanding // _STREAMS))
    address = target.addresses[0]
    async with AsyncExitStack() as stack:
        stores = [await stack.enter_async_context(open_store(address)) for _ in range(count)]
        async with callers(stores, workload, done) as send:
            yield send
