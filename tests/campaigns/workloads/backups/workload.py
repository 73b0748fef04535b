"""Three encrypted members on SQLite, LMDB and RocksDB ship to an S3 server, under load and faults.

The *model* is the list of acknowledged commands. After faults, a random index or time is restored while
the members go on merging and expiring, and a node that starts from it must have the model's rows.
At the end the members lose their disks, and the newest state must lack no command older than `MAX_LOSS`.
"""

import asyncio
import shutil
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from datetime import datetime
from itertools import count
from typing import Final, NamedTuple

from mosaik import EncryptionKey, Network, Operator
from mosaik._util.loops import run_together
from mosaik.errors import SnapshotUnavailable
from mosaik.primitives.run import Entries
from mosaik.protocol.identity.config import ConsensusConfig
from mosaik.storage.backup.bucket.bucket import open_bucket
from mosaik.storage.backup.bucket.coverage import Coverage
from tests.campaigns.faults import Fault, failed_leader, failed_node, kill
from tests.campaigns.workload import Caller, Workload
from tests.campaigns.workloads.backups.machine import Ledger
from tests.campaigns.workloads.backups.relay import Relay
from tests.storage.snapshots.s3_server import s3_url, serve_s3

#: The age in seconds beyond which no acknowledged command may be lost with the disks.
MAX_LOSS: Final = 15.0
_BACKENDS: Final = ("sqlite", "lmdb", "rocksdb")
_LOCATION: Final = "bucket/ledger"
_WRITERS: Final = 4
_SECRET: Final = "ann@example.com"
#: Seconds after which a step counts as hanging.
_PATIENCE: Final = 240.0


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


@dataclass(eq=False)
class Backups(Workload):
    """Its options are the numbers of leader kills, restores and rows, commands per second, and seconds."""

    kills: int = 20
    points: int = 20
    rows: int = 2000
    rate: float = 50.0
    outage: float = 60.0
    interval: float = 5.0
    retention: float = 240.0

    name = "backups"
    machine = f"{Ledger.__module__}:Ledger"
    consensus = {}
    snapshots = {"entries": 200, "size": 1 << 15}
    instrumented = False
    ends_nodes = True
    timeout = _PATIENCE

    def __post_init__(self) -> None:
        self.key = EncryptionKey.generate()
        self.writes: list[Write] = []
        #: The keys of the commands that have no outcome yet, by a serial number.
        self.pending: dict[int, int] = {}
        self.serials = count()
        #: The index before which a purge has deleted the backup.
        self.floor = 0
        self.lost_at = 0.0
        #: For each point that this round restores, the earliest time of its command.
        self.due: list[float] = []

    async def prepare(self, stack: AsyncExitStack) -> None:
        directory = self.cluster.directory
        (directory / "s3" / "bucket").mkdir(parents=True)
        endpoint = stack.enter_context(serve_s3(directory / "s3"))
        self.key.write_file(directory / "encryption.key")
        self.url = s3_url(endpoint, _LOCATION)
        self.bucket = open_bucket(self.url, (self.key,))
        self.relays = {node: Relay(endpoint) for node in self.cluster}
        for (node, relay), backend in zip(self.relays.items(), _BACKENDS, strict=True):
            await stack.enter_async_context(relay)
            url = f"switched+{backend}" if self.cluster.instrumented else backend
            node.settings["storage"] = {"url": url, "encryption_key_file": "encryption.key"}
            self.group.settings[node]["backup"] = {
                "url": s3_url(relay.endpoint, _LOCATION),
                "interval": self.interval,
                "retention": self.retention,
            }

    async def open(self, stack: AsyncExitStack) -> None:
        self.client = await stack.enter_async_context(self.group.client())
        await self.write(0, "first")

    # -- the load and the model --------------------------------------------------------------------

    async def write(self, key: int, value: str | None) -> int:
        self.pending[serial := next(self.serials)] = key
        applied = await self.client.execute(Ledger.write(key, value))
        self.writes.append(Write(int(applied), applied.result, key, value, time.monotonic()))
        del self.pending[serial]
        return int(applied)

    def callers(self) -> list[Caller]:
        return [self.write_any] * _WRITERS

    async def write_forever(self) -> None:
        while True:
            await self.write_any()

    async def write_any(self) -> None:
        value = self.rng.randbytes(40).hex() if self.rng.random() < 0.9 else None
        await self.write(self.rng.randrange(self.rows), value)
        await self.think(_WRITERS / self.rate)

    def model(self, point: int | datetime) -> dict[int, str]:
        rows: dict[int, str | None] = {}
        for each in sorted(self.writes):
            if each.at <= point if isinstance(point, int) else each.time <= point:
                rows[each.key] = each.value
        return {key: value for key, value in rows.items() if value is not None}

    # -- the faults --------------------------------------------------------------------------------

    async def faults(self) -> AsyncGenerator[Fault]:
        kills = [self.kill_leader] * self.kills
        half = len(kills) // 2
        others = [self.freeze_leader, self.stop_bucket, self.purge]
        faults = [*kills[:half], *others[:2], *kills[half:], others[2]]
        # The rarer faults each get a point of their own, and the rest are spread at random.
        spread = self.fault_rng.choices(range(len(faults)), k=max(0, self.points - len(others)))
        for number, fault in enumerate(faults):
            if self.campaign.is_enough(number):
                return
            self.due = [time.monotonic()] * (fault in others) + [0.0] * spread.count(number)
            yield Fault(fault.__name__, fault)

    async def recover(self) -> None:
        await self.wait_until_shipped()
        while self.due:
            await self.check_random_point(self.due.pop(0))

    async def finish(self) -> None:
        writers = [self.write_forever() for _ in range(_WRITERS)]
        await run_together([*writers, self.lose_members()], until=asyncio.FIRST_COMPLETED)
        await self.restore_without_disks()

    async def lose_members(self) -> None:
        await asyncio.sleep(MAX_LOSS + self.fault_rng.uniform(0, self.interval))
        await self.check_status()
        self.lost_at = time.monotonic()
        await kill(*self.cluster)  # The load goes on, and no member is warned.

    async def kill_leader(self) -> None:
        await asyncio.sleep(self.fault_rng.uniform(0, self.interval))
        async with failed_leader(self.group, "kill"):
            pass

    async def freeze_leader(self) -> None:
        """Let a run of the leader land only after its successor has shipped the same entries, and more."""
        relay = self.relays[leader := await self.group.leader()]
        relay.is_open.clear()
        await asyncio.wait_for(relay.is_holding.wait(), _PATIENCE)
        await asyncio.sleep(0.5)  # The body follows the request's head.
        async with failed_node(self.group, leader, "pause"):
            await self.wait_until_shipped()
            relay.is_open.set()
            await asyncio.wait_for(relay.has_landed.wait(), _PATIENCE)

    async def stop_bucket(self) -> None:
        """Cut all members off from the bucket for many snapshots, and replace the leader meanwhile."""
        for relay in self.relays.values():
            relay.is_down = True
        await asyncio.sleep(self.outage / 2)
        await self.kill_leader()
        acknowledged = len(self.writes)
        await asyncio.sleep(self.outage / 2)
        assert len(self.writes) > acknowledged, "the group has waited for the bucket"
        for relay in self.relays.values():
            relay.is_down = False

    async def purge(self) -> None:
        await self.write(-1, _SECRET)
        erased_at = await self.write(-1, None)
        await self.wait_until_shipped()
        await until(self.holds_secret)
        async with self.group.operator() as operator:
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
        since = max(since, time.monotonic() - self.retention / 2)
        unanswered = {*self.pending}
        await self.write(0, "mark")
        recent = [it for it in self.writes if it.acknowledged_at > since and it.at > self.floor]
        chosen = self.rng.choice(recent)
        await self.wait_until_shipped()
        point = chosen.at if self.rng.random() < 0.5 else chosen.time
        unanswered |= {*self.pending}
        _, rows = await self.restore(point)

        async def is_answered() -> bool:
            return unanswered.isdisjoint(self.pending)

        await until(is_answered)
        assert rows == self.model(point), f"the state at {point} differs from the model"
        self.counts["restores"] += 1

    async def restore(self, point: int | datetime | None) -> tuple[int, dict[int, str]]:
        """Return the index of a restore, and the rows of a node that starts from it."""
        shutil.rmtree(data_dir := self.cluster.directory / "restored", ignore_errors=True)
        backend = self.rng.choice(_BACKENDS)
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
            builder = network.groups().with_key(self.group.key).with_state_machine(Ledger())
            consensus = self.group.settings[cluster.nodes[0]]["consensus"]
            builder = builder.with_consensus_config(ConsensusConfig.from_mapping(consensus))
            async with builder.with_log_storage(backend).join() as group:
                await asyncio.wait_for(group.when().online(), _PATIENCE)
                rows: dict[int, str] = await group.query(Ledger.read())
        return report.index, rows

    async def check_status(self) -> None:
        """No fault may leave a member with a problem of the backup."""
        async with self.group.operator() as operator:
            for node in self.cluster:
                problems = (await operator.status(node.peer)).problems
                assert not [each for each in problems if each.code.startswith("backup")], problems
