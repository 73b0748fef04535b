"""Throwaway servers that speak etcd's protocol: real mosaik members, and etcd itself."""

import asyncio
import subprocess
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import httpx

from mosaik.testing import Cluster, ClusterNode, free_ports


def address_of(node: ClusterNode) -> str:
    """Return the address at which a member of `mosaik_members` speaks etcd's protocol."""
    address: str = node.settings["etcd"]["listen"]
    return address


def config_of(cluster: Cluster) -> Path:
    """Return the configuration file of one member."""
    return next(iter(cluster))._config_file


async def wait_until_serving(address: str) -> None:
    """Wait until an endpoint answers a linearizable read."""
    async with asyncio.timeout(40), httpx.AsyncClient(trust_env=False, verify=False) as client:
        while True:
            try:
                reply = await client.post(f"http://{address}/v3/kv/range", json={"key": "AA=="})
                if reply.is_success:
                    return
            except httpx.TransportError:
                pass
            await asyncio.sleep(0.05)


@asynccontextmanager
async def mosaik_members(
    directory: Path, count: int, **consensus: float
) -> AsyncGenerator[Cluster]:
    """Run an empty `KeyValue` group in real processes."""
    cluster = Cluster(
        directory, nodes=count, machine="mosaik.machines:KeyValue", consensus=consensus
    )
    free = {f"127.0.0.1:{port}" for port in free_ports(count)}
    for node in cluster:
        node.settings["etcd"] = {"listen": free.pop()}
    async with cluster:
        for node in cluster:
            await wait_until_serving(address_of(node))
        yield cluster


@asynccontextmanager
async def real_etcd(directory: Path, *options: str, second_url: str = "") -> AsyncGenerator[str]:
    """Run one empty etcd member and yield its address. It also listens at ``second_url``."""
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    urls = f"{client},{second_url}" if second_url else client
    process = await asyncio.create_subprocess_exec(
        *("etcd", f"--data-dir={directory}", *options),
        *(f"--listen-client-urls={urls}", f"--advertise-client-urls={client}"),
        *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
        f"--initial-cluster=default={peer}",
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        await wait_until_serving(address := client.removeprefix("http://"))
        yield address
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
