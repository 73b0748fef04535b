"""The run: one client sends new keys and random repeats, and a fault follows each stage of them.

The members have default settings. The n-th key is derived from n, so the model is one hash of a result for
each key. A repeat must get its first result, unless a purge came between. At the end, each member's counter
shows that every key was applied exactly once.
"""

import asyncio
import random
import sys
import time
import uuid
from array import array
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from math import inf
from pathlib import Path
from typing import Any, Final, TypeVar

from bench.keys.meter import Entry, Meter
from mosaik.client.operator import Operator
from mosaik.errors import DialError, Offline, OutcomeUnknown, ResultUnavailable, StorageError
from mosaik.services.status.reports import GroupReport
from mosaik.testing import Cluster, ClusterNode
from tests.docs.pages import ROOT
from tests.replica.snapshots.paged_shop import flip_bits

T = TypeVar("T")

_IN_FLIGHT: Final = 500
#: The repeats for each new key, and those that follow each fault.
_REPEAT_SHARE: Final = 0.02
_REPEATS_AFTER_FAULT: Final = 200
#: Seconds that any one step may take.
_TIMEOUT: Final = 900


class _Run:
    def __init__(self, cluster: Cluster, client: Any, operator: Operator, seed: int) -> None:
        self.cluster = cluster
        self.client = client
        self.operator = operator
        self.random = random.Random(seed)
        self.counts = Counter[str]()
        #: By the number of its key, the hash of each first result, or 0 while there is none.
        self.results = array("q")
        #: The keys below this number may have lost their results to the purge.
        self.purged: float = 0

    async def send(self, number: int) -> int:
        """Return the hash of a key's result."""
        key = str(uuid.UUID(bytes=blake2b(number.to_bytes(8), digest_size=16).digest()))
        while True:
            try:
                outcome = await self.client.execute(Meter.record(key), idempotency_key=key)
            except (Offline, OutcomeUnknown):
                self.counts["retries"] += 1
                await asyncio.sleep(0.1)
            else:
                entry: Entry = outcome.result
                assert entry.event_id == key, f"key {number} got {entry}"
                return hash(entry.model_dump_json()) or 1

    async def repeat(self) -> None:
        number = self.random.randrange(len(self.results))
        if not (first := self.results[number]):
            return
        try:
            result = await self.send(number)
        except ResultUnavailable:
            assert number < self.purged, f"key {number} has lost its result"
            self.counts["repeats_after_purge"] += 1
        else:
            assert result == first, f"key {number} got another result"
            assert not number < self.purged < inf, f"key {number} has a result after the purge"
            self.counts["repeats"] += 1

    async def write_up_to(self, stop: int) -> None:
        async def work(numbers: Iterator[int]) -> None:
            for number in numbers:
                self.results.append(0)
                self.results[number] = await self.send(number)
                if self.random.random() < _REPEAT_SHARE:
                    await self.repeat()

        numbers = iter(range(len(self.results), stop))
        async with asyncio.TaskGroup() as workers:
            for _ in range(_IN_FLIGHT):
                workers.create_task(work(numbers))

    async def repeat_many(self) -> None:
        await asyncio.gather(*(self.repeat() for _ in range(_REPEATS_AFTER_FAULT)))

    async def retry(self, call: Callable[[], Awaitable[T]]) -> T:
        async with asyncio.timeout(_TIMEOUT):
            while True:
                with suppress(DialError, Offline, OutcomeUnknown, StorageError):
                    return await call()
                await asyncio.sleep(0.2)

    async def wait_for(self, node: ClusterNode, event: str) -> GroupReport:
        """Wait until a member is online, and has had an event since its start."""
        async with asyncio.timeout(_TIMEOUT):
            while True:
                report = await self.retry(lambda: self.operator.status(node.peer))
                if report.online and any(each.kind == event for each in report.events):
                    self.counts[event] += 1
                    return report
                await self.repeat()
                await asyncio.sleep(0.2)

    async def follower(self) -> ClusterNode:
        leader = await self.cluster.leader(timeout=_TIMEOUT)
        return self.random.choice([each for each in self.cluster if each is not leader])

    async def kill(self, node: ClusterNode) -> None:
        """Kill a member that has a checkpoint, and see it resume from one."""
        async with asyncio.timeout(_TIMEOUT):
            while not [*node.data_dir.glob("pages/*/*/*.snap")]:
                await asyncio.sleep(0.1)
        await node.kill()
        await node.start(timeout=_TIMEOUT)
        await self.wait_for(node, "pages_resumed")

    async def kill_leader(self) -> None:
        await self.kill(await self.cluster.leader(timeout=_TIMEOUT))

    async def kill_follower(self) -> None:
        await self.kill(await self.follower())

    async def damage(self, node: ClusterNode) -> None:
        await asyncio.to_thread(flip_bits, node.data_dir)
        await self.repeat_many()
        await self.wait_for(node, "pages_corrupt")

    async def damage_leader(self) -> None:
        await self.damage(await self.cluster.leader(timeout=_TIMEOUT))

    async def damage_follower(self) -> None:
        await self.damage(await self.follower())

    async def transfer(self) -> None:
        """Prune the log beyond a stopped member, and let that lead once it has caught up."""
        late = await self.follower()
        await late.kill()
        for _ in range(2):
            await self.repeat_many()
            for node in self.cluster:
                if node is not late:
                    await self.retry(partial(self.operator.snapshot, node.peer))
        await late.start(timeout=_TIMEOUT)
        await self.wait_for(late, "snapshot_downloaded")
        await self.retry(lambda: self.operator.transfer_leadership(late.peer))

    async def purge(self) -> None:
        """Purge while only repeats are sent, because a first result is lost if its reply comes later."""
        self.purged = inf
        purging = asyncio.ensure_future(self.operator.purge())
        while not purging.done():
            await self.repeat()
            await asyncio.sleep(0.05)
        assert not purging.result().outstanding
        self.purged = len(self.results)
        self.counts["purges"] += 1

    async def check_members(self) -> None:
        keys = len(self.results)
        for node in self.cluster:
            assert await node.query(Meter.count(), timeout=_TIMEOUT) == keys
            report = await self.retry(partial(self.operator.status, node.peer))
            assert report.idempotency_keys == keys
            assert not [each for each in report.problems if each.code.startswith("idempotency")]
            self.counts["page_file_bytes"] = report.page_file_bytes or 0
        self.counts["keys"] = keys


async def run(directory: Path, keys: int, seed: int) -> dict[str, int]:
    """Return the counters of a run with this many keys, or raise `AssertionError`."""
    cluster = Cluster(directory, machine=f"{Meter.__module__}:Meter", path=[ROOT])
    async with (
        cluster,
        cluster.client(timeout=_TIMEOUT) as client,
        Operator(
            cluster.network, key=cluster.key, bootstrap=cluster.addresses, timeout=_TIMEOUT
        ) as operator,
    ):
        it, started = _Run(cluster, client, operator, seed), time.monotonic()
        await it.write_up_to(keys // 2)
        faults = it.kill_follower, it.kill_leader, it.damage_follower, it.damage_leader, it.transfer
        for tenths, fault in zip((6, 6.5, 7, 8, 9), faults, strict=True):
            await asyncio.gather(it.write_up_to(int(keys * tenths / 10)), fault())
            await it.repeat_many()
            seconds = time.monotonic() - started
            print(f"{seconds:.0f} s: {fault.__name__}, {len(it.results):,} keys", file=sys.stderr)
        await it.check_members()
        await it.purge()
        await it.write_up_to(keys)
        await it.kill_leader()
        await it.repeat_many()
        await it.check_members()
    return dict(it.counts)
