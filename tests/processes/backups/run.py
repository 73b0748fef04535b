"""Three encrypted members on SQLite, LMDB and RocksDB ship to an S3 server, under load and faults.

The *model* is the list of acknowledged commands. After faults, a random index or time is restored while
the members go on merging and expiring, and a node that starts from it must have the model's rows.
At the end the members lose their disks, and the newest state must lack no command older than `MAX_LOSS`.
"""

import asyncio
import shutil
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from datetime import datetime
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from mosaik import Client, EncryptionKey, Network, Operator
from mosaik._util.loops import run_together
from mosaik.errors import SnapshotUnavailable
from mosaik.primitives.run import Entries
from mosaik.services.backup.bucket.bucket import open_bucket
from mosaik.services.backup.bucket.coverage import Coverage
from mosaik.testing import Cluster
from mosaik.testing.processes.node import ClusterNode
from tests.processes.backups.machine import Ledger
from tests.processes.backups.relay import Relay
from tests.storage.snapshots.s3_server import s3_url, serve_s3

#: The age in seconds beyond which no acknowledged command may be lost with the disks.
MAX_LOSS: Final = 15.0
_BACKENDS: Final = ("sqlite", "lmdb", "rocksdb")
_LOCATION: Final = "bucket/ledger"
_WRITERS: Final = 4
_SECRET: Final = "ann@example.com"
#: Seconds after which a step counts as hanging.
_PATIENCE: Final = 240.0


class Sizes(NamedTuple):
    """The numbers of leader kills, restores and rows, commands per second, and durations in seconds."""

    kills: int = 20
    points: int = 20
    rows: int = 2000
    rate: float = 50.0
    outage: float = 60.0
    interval: float = 5.0
    retention: float = 240.0


class Write(NamedTuple):
    """An acknowledged command. ``acknowledged_at`` is on this process's monotonic clock."""

    at: int
    time: datetime
    key: int
    value: str | None
    acknowledged_at: float


async def until(condition: Callable[[], Awaitable[object]]) -> None:
    async with asyncio.timeout(_PATIENCE):
        while not await condition():
            await asyncio.sleep(0.5)


class Run:
    def __init__(self, directory: Path, endpoint: str, sizes: Sizes, seed: int) -> None:
        self.directory, self.sizes, self.random = directory, sizes, Random(seed)
        self.key = EncryptionKey.generate()
        self.key.write_file(directory / "encryption.key")
        self.url = s3_url(endpoint, _LOCATION)
        self.bucket = open_bucket(self.url, (self.key,))
        self.cluster = Cluster(
            directory,
            machine=f"{Ledger.__module__}:Ledger",
            snapshots={"entries": 200, "size": 1 << 15},
            path=[Path(__file__).parents[3]],
        )
        self.relays = {node: Relay(endpoint) for node in self.cluster}
        self.client: Client[Any, Any, Any] = self.cluster.client(timeout=_PATIENCE)
        self.writes: list[Write] = []
        #: The keys of the commands that have no outcome yet, by a serial number.
        self.pending: dict[int, int] = {}
        self.serials = count()
        #: The index before which a purge has deleted the backup.
        self.floor = 0
        self.lost_at = 0.0
        self.counts = Counter[str]()

    async def run(self) -> None:
        async with AsyncExitStack() as stack:
            for (node, relay), backend in zip(self.relays.items(), _BACKENDS, strict=True):
                await stack.enter_async_context(relay)
                node.settings["storage"] = {"url": backend, "encryption_key_file": "encryption.key"}
                node.settings["backup"] = {
                    "url": s3_url(relay.endpoint, _LOCATION),
                    "interval": self.sizes.interval,
                    "retention": self.sizes.retention,
                }
            await stack.enter_async_context(self.cluster)
            await stack.enter_async_context(self.client)
            await self.write(0, "first")
            writers = [self.write_forever() for _ in range(_WRITERS)]
            await run_together([*writers, self.cause_faults()], until=asyncio.FIRST_COMPLETED)
            await self.restore_without_disks()

    # -- the load and the model --------------------------------------------------------------------

    async def write(self, key: int, value: str | None) -> int:
        self.pending[serial := next(self.serials)] = key
        applied = await self.client.execute(Ledger.write(key, value))
        self.writes.append(Write(int(applied), applied.result, key, value, time.monotonic()))
        del self.pending[serial]
        return int(applied)

    async def write_forever(self) -> None:
        while True:
            value = self.random.randbytes(40).hex() if self.random.random() < 0.9 else None
            await self.write(self.random.randrange(self.sizes.rows), value)
            await asyncio.sleep(_WRITERS / self.sizes.rate)

    def model(self, point: int | datetime) -> dict[int, str]:
        rows: dict[int, str | None] = {}
        for each in sorted(self.writes):
            if each.at <= point if isinstance(point, int) else each.time <= point:
                rows[each.key] = each.value
        return {key: value for key, value in rows.items() if value is not None}

    # -- the faults --------------------------------------------------------------------------------

    async def cause_faults(self) -> None:
        kills = [self.kill_leader] * self.sizes.kills
        half = len(kills) // 2
        others = [self.freeze_leader, self.stop_bucket, self.purge]
        faults = [*kills[:half], *others[:2], *kills[half:], others[2]]
        # The rarer faults each get a point of their own, and the rest are spread at random.
        spread = self.random.choices(range(len(faults)), k=max(0, self.sizes.points - len(others)))
        for number, fault in enumerate(faults):
            started = time.monotonic()
            await fault()
            self.counts[fault.__name__] += 1
            await self.wait_until_shipped()
            for since in [started] * (fault in others) + [0.0] * spread.count(number):
                await self.check_random_point(since)
            print(f"{fault.__name__}: {time.monotonic() - started:.0f} s", file=sys.stderr)
        await asyncio.sleep(MAX_LOSS + self.random.uniform(0, self.sizes.interval))
        await self.check_status()
        self.lost_at = time.monotonic()
        await self.cluster.kill()  # The load goes on, and no member is warned.

    async def successor_of(self, leader: ClusterNode) -> ClusterNode:
        return await self.cluster.leader(among=[it for it in self.cluster if it is not leader])

    async def kill_leader(self) -> None:
        await asyncio.sleep(self.random.uniform(0, self.sizes.interval))
        leader = await self.cluster.leader()
        await leader.kill()
        await self.successor_of(leader)
        await leader.start(timeout=_PATIENCE)
        await leader.wait_online(timeout=_PATIENCE)

    async def freeze_leader(self) -> None:
        """Let a run of the leader land only after its successor has shipped the same entries, and more."""
        relay = self.relays[leader := await self.cluster.leader()]
        relay.is_open.clear()
        await asyncio.wait_for(relay.is_holding.wait(), _PATIENCE)
        await asyncio.sleep(0.5)  # The body follows the request's head.
        leader.pause()
        await self.successor_of(leader)
        await self.wait_until_shipped()
        relay.is_open.set()
        await asyncio.wait_for(relay.has_landed.wait(), _PATIENCE)
        leader.resume()

    async def stop_bucket(self) -> None:
        """Cut all members off from the bucket for many snapshots, and replace the leader meanwhile."""
        for relay in self.relays.values():
            relay.is_down = True
        await asyncio.sleep(self.sizes.outage / 2)
        await self.kill_leader()
        acknowledged = len(self.writes)
        await asyncio.sleep(self.sizes.outage / 2)
        assert len(self.writes) > acknowledged, "the group has waited for the bucket"
        for relay in self.relays.values():
            relay.is_down = False

    async def purge(self) -> None:
        await self.write(-1, _SECRET)
        erased_at = await self.write(-1, None)
        await self.wait_until_shipped()
        await until(self.holds_secret)
        async with self.operator() as operator:
            await operator.purge(backups=True)

            async def is_done() -> bool:
                report = (await operator.purge_status()).backup
                return report is not None and report.state == "done"

            await until(is_done)
        objects = await self.bucket.list()
        assert min(each.after for each in objects) >= erased_at, "the purge has left older objects"
        assert not await self.holds_secret()
        self.floor = Coverage(objects).ranges[0].first.index

    async def restore_without_disks(self) -> None:
        for node in self.cluster:
            shutil.rmtree(node.data_dir)
        index, rows = await self.restore(None)
        lost = [self.lost_at - each.acknowledged_at for each in self.writes if each.at > index]
        assert max(lost, default=0) <= MAX_LOSS, f"a command of {max(lost):.1f} s before is lost"
        differing = {key for key, _ in rows.items() ^ self.model(index).items()}
        assert differing <= {*self.pending.values()}, f"the rows {differing} differ at the end"
        self.counts["acknowledged"] = len(self.writes)
        self.counts["lost_with_the_disks"] = len(lost)
        self.counts["oldest_lost_ms"] = round(1000 * max(lost, default=0))

    # -- the checks --------------------------------------------------------------------------------

    def operator(self) -> Operator:
        cluster = self.cluster
        return Operator(cluster.network, bootstrap=cluster.addresses, key=cluster.key, timeout=60)

    async def holds_secret(self) -> bool:
        try:
            for stored in await self.bucket.list():
                async for content in self.bucket.read(stored):
                    if isinstance(content, list | Entries) and any(
                        _SECRET.encode() in entry.sealed for entry in content
                    ):
                        return True
        except SnapshotUnavailable:  # A merge has replaced an object.
            return await self.holds_secret()
        return False

    async def wait_until_shipped(self) -> None:
        """Wait until the bucket has a command that begins now, and no gap."""
        index = await self.write(0, "mark")

        async def is_shipped() -> bool:
            found = Coverage(await self.bucket.list())
            return found.end is not None and found.end.last > index and not found.gaps

        await until(is_shipped)

    async def check_random_point(self, since: float) -> None:
        """Restore the index or the time of a command that is newer than ``since``, and is retained."""
        since = max(since, time.monotonic() - self.sizes.retention / 2)
        unanswered = {*self.pending}
        await self.write(0, "mark")
        recent = [it for it in self.writes if it.acknowledged_at > since and it.at > self.floor]
        chosen = self.random.choice(recent)
        await self.wait_until_shipped()
        point = chosen.at if self.random.random() < 0.5 else chosen.time
        unanswered |= {*self.pending}
        _, rows = await self.restore(point)

        async def is_answered() -> bool:
            return unanswered.isdisjoint(self.pending)

        await until(is_answered)
        assert rows == self.model(point), f"the state at {point} differs from the model"
        self.counts["restores"] += 1

    async def restore(self, point: int | datetime | None) -> tuple[int, dict[int, str]]:
        """Return the index of a restore, and the rows of a node that starts from it."""
        shutil.rmtree(data_dir := self.directory / "restored", ignore_errors=True)
        backend = self.random.choice(_BACKENDS)
        (report,) = await Operator.restore(
            self.url,
            backend,
            data_dir=data_dir,
            new_cluster=True,
            until=point,
            encryption_key=self.key,
        )
        cluster = self.cluster
        async with Network(cluster.network, data_dir=data_dir, encryption_key=self.key) as network:
            builder = network.groups().with_key(cluster.key).with_state_machine(Ledger())
            builder = builder.with_consensus_config(cluster.consensus)
            async with builder.with_log_storage(backend).join() as group:
                await asyncio.wait_for(group.when().online(), _PATIENCE)
                rows: dict[int, str] = await group.query(Ledger.read())
        return report.index, rows

    async def check_status(self) -> None:
        """No fault may leave a member with a problem of the backup."""
        async with self.operator() as operator:
            for node in self.cluster:
                problems = (await operator.status(node.peer)).problems
                assert not [each for each in problems if each.code.startswith("backup")], problems


async def run(directory: Path, sizes: Sizes, seed: int) -> Counter[str]:
    """Run once, and return the counters. A failed check raises `AssertionError`."""
    (directory / "s3" / "bucket").mkdir(parents=True)
    with serve_s3(directory / "s3") as endpoint:
        await (started := Run(directory, endpoint, sizes, seed)).run()
    return started.counts
