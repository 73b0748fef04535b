"""One client sends new keys and random repeats, and a fault follows each stage of them.

The members have default settings. The n-th key is derived from n, so the model is one hash of a result for
each key. A repeat must get its first result, unless a purge came between. At the end, each member's counter
shows that every key was applied exactly once.
"""

import asyncio
import re
import uuid
from array import array
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from hashlib import blake2b
from math import inf
from typing import Any, Final

from mosaik.errors import DialError, Offline, OutcomeUnknown, ResultUnavailable, StorageError
from mosaik.protocol.reports.group import GroupReport
from mosaik.testing import ClusterNode
from tests.campaigns.faults import Fault, kill
from tests.campaigns.workload import Caller, Workload
from tests.campaigns.workloads.keys import member
from tests.campaigns.workloads.keys.meter import Entry, Meter
from tests.replica.snapshots.paged_shop import flip_bits

#: The name of an encrypted checkpoint ends with the id of its key.
_CHECKPOINT: Final = re.compile(r"\.snap(\.[0-9a-f]{16})?$")
_IN_FLIGHT: Final = 500
#: The repeats for each new key, and those that follow each fault.
_REPEAT_SHARE: Final = 0.02
_REPEATS_AFTER_FAULT: Final = 200
#: Seconds that any one step may take.
_TIMEOUT: Final = 900
#: With fewer keys, default settings would lead to no page file and no checkpoint.
_FEW_KEYS: Final = 40_000


class Keys(Workload):
    """At least so many keys. During the faults of other workloads, it sends a few more."""

    name = "keys"
    machine = f"{Meter.__module__}:Meter"
    consensus = {}
    instrumented = False
    timeout = _TIMEOUT

    def __init__(self, keys: int = 1_000_000) -> None:
        self.keys = keys
        self.in_flight = min(_IN_FLIGHT, keys // 80)
        if keys < _FEW_KEYS:
            self.snapshots = {"entries": 100, "size": 1 << 16}
            self.setup = f"{member.__name__}:use_page_file_at_once"
        self.has_own_load = False
        #: By the number of its key, the hash of each first result, or 0 while there is none.
        self.results = array("q")
        #: The keys below this number may have lost their results to the purge.
        self.purged: float = 0

    async def open(self, stack: AsyncExitStack) -> None:
        self.client: Any = await stack.enter_async_context(self.group.client())
        self.operator = await stack.enter_async_context(self.group.operator())
        self.group_id = (await self.operator.status()).group
        await self.write(self.keys // 2)

    def callers(self) -> list[Caller]:
        return [self.trickle]

    async def trickle(self) -> None:
        if not self.has_own_load:
            await self.write(1)
            await self.repeat()
        await self.think(0.05)

    async def faults(self) -> AsyncGenerator[Fault]:
        faults = self.kill_follower, self.kill_leader, self.damage_follower, self.damage_leader
        for fault, percent in zip((*faults, self.transfer), (10, 5, 5, 10, 10), strict=True):
            yield self.stage(fault, percent)
            if self.campaign.is_enough(self.counts["faults"]):
                return
        await self.check_members()
        yield self.stage(self.purge, 0)
        await self.write(self.keys // 10)
        yield self.stage(self.kill_leader, 0)

    def stage(self, fault: Callable[[], Awaitable[None]], percent: int) -> Fault:
        """Return the next round's fault, during which this share of the keys is sent."""
        self.has_own_load = True
        keys = self.keys * percent // 100
        return Fault(fault.__name__, lambda: asyncio.gather(self.write(keys), fault()))

    async def check(self) -> None:
        self.has_own_load = False
        await self.repeat_many()

    async def finish(self) -> None:
        await self.check_members()

    async def send(self, number: int) -> int:
        """Return the hash of a key's result."""
        key = str(uuid.UUID(bytes=blake2b(number.to_bytes(8), digest_size=16).digest()))
        while True:
            try:
                outcome = await self.client.execute(Meter.record(key), idempotency_key=key)
            except Offline, OutcomeUnknown:
                self.counts["retries"] += 1
                await asyncio.sleep(0.1)
            else:
                entry: Entry = outcome.result
                assert entry.event_id == key, f"key {number} got {entry}"
                return hash(entry.model_dump_json()) or 1

    async def repeat(self) -> None:
        number = self.rng.randrange(len(self.results))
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

    async def write(self, keys: int) -> None:
        async def work(numbers: Iterator[int]) -> None:
            for number in numbers:
                self.results.append(0)
                self.results[number] = await self.send(number)
                if self.rng.random() < _REPEAT_SHARE:
                    await self.repeat()

        numbers = iter(range(len(self.results), len(self.results) + keys))
        async with asyncio.TaskGroup() as workers:
            for _ in range(min(keys, self.in_flight)):
                workers.create_task(work(numbers))

    async def repeat_many(self) -> None:
        await asyncio.gather(*(self.repeat() for _ in range(_REPEATS_AFTER_FAULT)))

    async def retry[T](self, call: Callable[[], Awaitable[T]]) -> T:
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
        leader = await self.group.leader()
        return self.fault_rng.choice(self.group.others(leader))

    async def kill(self, node: ClusterNode) -> None:
        """Kill a member that has a checkpoint, and see it resume from one."""
        pages = node.data_dir / "pages" / self.group_id
        await self.group.until(lambda: any(_CHECKPOINT.search(it.name) for it in pages.glob("*/*")))
        await kill(node)
        await node.start(timeout=_TIMEOUT)
        await self.wait_for(node, "pages_resumed")

    async def kill_leader(self) -> None:
        await self.kill(await self.group.leader())

    async def kill_follower(self) -> None:
        await self.kill(await self.follower())

    async def damage(self, node: ClusterNode) -> None:
        await asyncio.to_thread(flip_bits, node.data_dir, self.group_id)
        await self.repeat_many()
        await self.wait_for(node, "pages_corrupt")

    async def damage_leader(self) -> None:
        await self.damage(await self.group.leader())

    async def damage_follower(self) -> None:
        await self.damage(await self.follower())

    async def transfer(self) -> None:
        """Prune the log beyond a stopped member, and let that lead once it has caught up."""
        late = await self.follower()
        await kill(late)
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
        assert not purging.result().outstanding, purging.result().obstacles
        self.purged = len(self.results)
        self.counts["purges"] += 1

    async def check_members(self) -> None:
        keys = len(self.results)
        for node in self.cluster:
            assert await self.group.through(node).query(Meter.count(), timeout=_TIMEOUT) == keys
            report = await self.retry(partial(self.operator.status, node.peer))
            assert report.idempotency_keys == keys
            assert not [each for each in report.problems if each.code.startswith("idempotency")]
            self.counts["page_file_bytes"] = report.page_file_bytes or 0
        self.counts["keys"] = keys
