"""etcd's recovery: three members, and a backup from ``etcdctl snapshot save``."""

import asyncio
import json
import shutil
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from bench.groups.on_etcd import Etcd, etcd_tool, open_store, start_member
from bench.groups.relay import direct_routes
from bench.groups.system import Route
from bench.processes import ClientFailed

__all__ = ["RecoverableEtcd"]

_TIMEOUT = 120.0
_POLL_INTERVAL = 0.02


class RecoverableEtcd(Etcd):
    """See `Recoverable`."""

    _directory: Path
    _routes: Sequence[Route]
    _last: tuple[str, bytes]

    async def start(self, directory: Path, routes: Sequence[Route]) -> None:
        self._directory, self._routes = directory, routes
        await super().start(directory, routes)

    @property
    def _backup(self) -> Path:
        return self._directory.with_name("backup") / "snapshot.db"

    async def fill(self, batches: Sequence[Mapping[str, bytes]]) -> Path:
        leader = await self.leader()
        async with open_store(self.addresses[leader]) as store:
            for batch in batches:
                if not await store.put_all(batch):
                    raise ClientFailed("etcd has refused a transaction")
        self._last = [*batches[-1].items()][-1]
        self._backup.parent.mkdir()
        await self._etcdctl(leader, "snapshot", "save", str(self._backup))
        return self._backup.parent

    async def kill(self, position: int) -> None:
        self._members[position].kill()
        await self._members[position].wait()

    async def replace(self, position: int) -> None:
        name, other = f"m{position}", (position + 1) % 3
        members = json.loads(await self._etcdctl(other, "member", "list", "-w", "json"))["members"]
        (old,) = (each["ID"] for each in members if each["name"] == name)
        await self._etcdctl(other, "member", "remove", f"{old:x}")
        await asyncio.to_thread(shutil.rmtree, self._directory / name)
        url = f"http://{self._routes[position].public}"
        await self._etcdctl(other, "member", "add", name, f"--peer-urls={url}")

    async def start_again(self, position: int) -> None:
        peers, client = self._routes[:3], self._routes[3 + position]
        cluster = ",".join(f"m{n}=http://{peer.public}" for n, peer in enumerate(peers))
        member = self._members[position] = await start_member(
            self._directory, f"m{position}", peers[position], client, cluster, "existing"
        )
        self.pids[position] = member.pid
        await self._wait_for_last_key(member, client.public)

    @asynccontextmanager
    async def restored(self, directory: Path) -> AsyncGenerator[int]:
        peer, client, *_ = direct_routes()
        url = f"http://{peer.public}"
        done = await etcd_tool(
            "etcdutl" if shutil.which("etcdutl") else "etcdctl",  # 3.4 has only the latter.
            *("snapshot", "restore", str(self._backup), f"--data-dir={directory / 'm'}"),
            *("--name=m", f"--initial-cluster=m={url}", f"--initial-advertise-peer-urls={url}"),
        )
        done.check_returncode()
        member = await start_member(directory, "m", peer, client, f"m={url}")
        try:
            await self._wait_for_last_key(member, client.public)
            yield member.pid
        finally:
            with suppress(ProcessLookupError):
                member.kill()
            await member.wait()

    async def _wait_for_last_key(self, member: asyncio.subprocess.Process, address: str) -> None:
        async with asyncio.timeout(_TIMEOUT):
            while member.returncode is None:
                with suppress(OSError):
                    async with open_store(address) as store:
                        if await store.has(*self._last):
                            return
                await asyncio.sleep(_POLL_INTERVAL)
        raise ClientFailed(f"etcd has exited with status {member.returncode}")

    async def _etcdctl(self, position: int, *arguments: str) -> bytes:
        """Run a command on a member. etcd changes no membership until its peers have been up for 5 s."""
        command = "etcdctl", f"--endpoints={self.addresses[position]}", *arguments
        async with asyncio.timeout(_TIMEOUT):
            while b"unhealthy cluster" in (done := await etcd_tool(*command)).stderr:
                await asyncio.sleep(0.5)
        if done.returncode:
            raise ClientFailed(f"{' '.join(command)} failed: {done.stderr.decode()}")
        return done.stdout
