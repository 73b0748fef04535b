"""mosaik's recovery: three nodes with a continuous backup in a directory, and default settings."""

import asyncio
import json
import shutil
import subprocess
import sys
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from bench.groups.on_mosaik import Mosaik
from bench.processes import ClientFailed
from mosaik import Client
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Get, Put
from mosaik.testing import Cluster, ClusterNode

__all__ = ["RecoverableMosaik"]

_TIMEOUT = 120.0


class RecoverableMosaik(Mosaik):
    """See `Recoverable`."""

    def __init__(self, storage: str) -> None:
        super().__init__(storage, backup={})
        self._last = "", b""
        self._last_index = 0

    async def fill(self, batches: Sequence[Mapping[str, bytes]]) -> Path:
        network, key = self.cluster.network, self.cluster.key
        async with Client(network, bootstrap=self.addresses, key=key, machine=KeyValue()) as client:
            for batch in batches:
                await client.execute_many([Put(*each) for each in batch.items()], timeout=_TIMEOUT)
        self._last = [*batches[-1].items()][-1]
        leader = await self.leader()
        self._last_index = (await self.cluster.nodes[leader].status())["applied"]
        async with asyncio.timeout(_TIMEOUT):
            while await self._recovery_index(self.addresses[leader]) < self._last_index:
                await asyncio.sleep(1)
        return self.cluster.directory.with_name("backup")

    async def kill(self, position: int) -> None:
        await self.cluster.nodes[position].kill()

    async def replace(self, position: int) -> None:
        node = self.cluster.nodes[position]
        await self._member_command("remove", str(node.peer))
        await asyncio.to_thread(shutil.rmtree, node.data_dir)

    async def start_again(self, position: int) -> None:
        self.pids[position] = await self._recover(self.cluster.nodes[position])

    @asynccontextmanager
    async def restored(self, directory: Path) -> AsyncGenerator[int]:
        old = self.cluster.nodes[0].settings
        shutil.copy(self.cluster.directory / "group.key", directory)
        cluster = Cluster(
            directory,
            nodes=1,
            storage=self._storage,
            network=self.cluster.network,
            machine=old["group"]["machine"],
            wrapper=["env"],  # A forked node would not pay for its imports.
        )
        (node,) = cluster
        target = node.storage, f"--data-dir={node.data_dir}"
        await _mosaik("log", "restore", old["backup"]["url"], *target, "--new-cluster", "--yes")
        try:
            yield await self._recover(node)
        finally:
            await cluster.kill()

    async def _recover(self, node: ClusterNode) -> int:
        key, value = self._last
        await node.start(timeout=_TIMEOUT)
        await node.wait_online(timeout=_TIMEOUT)
        await node.wait_applied(self._last_index, timeout=_TIMEOUT)
        item = await node.query(Get(key), strong=False)
        if item is None or item.value != value:
            raise ClientFailed(f"{node.name} has recovered without the last key")
        return node.process.pid

    async def _recovery_index(self, address: str) -> int:
        report = json.loads(await self._member_command("inspect", address, "--json"))
        return int(report["backup"]["recovery_index"] or 0)

    async def _member_command(self, *arguments: str) -> str:
        options = [f"--bootstrap={each}" for each in self.addresses]
        options += [f"--network={self.cluster.network}", f"--timeout={_TIMEOUT}"]
        options += [f"--key-file={self.cluster.directory / 'group.key'}"]
        return await _mosaik("member", *arguments, *options)


async def _mosaik(*arguments: str) -> str:
    command = [sys.executable, "-m", "mosaik", *arguments]
    done = await asyncio.to_thread(
        subprocess.run, command, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise ClientFailed(f"mosaik {' '.join(arguments)} failed: {done.stderr}")
    return done.stdout
