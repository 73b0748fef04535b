"""Watchers must get every event once and in order, while leaders, followers and all members are killed.

Each writer counts up in a key of its own with compare-and-swap. So a watcher must see the numbers of
each key without a gap or a repeat, up to the last one that was acknowledged.

The watches are of keys and of prefixes, through `Client` and through etcd's protocol. One watcher stops
reading around each kill.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import cycle
from typing import Final

from mosaik.coordination import KV
from mosaik.testing import free_ports
from tests.campaigns.faults import Fault, failed_node
from tests.campaigns.workload import Caller, Workload
from tests.campaigns.workloads.clients import key_value
from tests.etcd.servers import address_of
from tests.etcd.support import Failed, connect

_PREFIX: Final = "count/"
_KEYS: Final = [f"{_PREFIX}{number}" for number in range(32)]
#: Pairs of a key and whether it is exact. The second and third differ in ``count/10`` to ``count/19``.
_FILTERS: Final = ((_PREFIX, False), (_KEYS[1], False), (_KEYS[1], True), (_KEYS[2], True))
_VALUE_SIZE: Final = 512
#: The swaps that must complete before a kill, and again after it.
_SWAPS_PER_PHASE: Final = 500
_TIMEOUT: Final = 90.0


def _value(number: int) -> bytes | None:
    return (b"%d" % number).ljust(_VALUE_SIZE) if number else None


class _Watcher:
    """One watch, and the last number that it has seen of each of its keys."""

    def __init__(self, name: str, key: str, exact: bool) -> None:
        self.name: Final = f"the watch of {key}{'' if exact else '*'} through {name}"
        self.seen: Final = {it: 0 for it in _KEYS if (it == key if exact else it.startswith(key))}
        self.is_reading: Final = asyncio.Event()
        self.is_reading.set()
        self._key, self._exact = key, exact
        self._revision = 1

    def _check(self, key: str, value: bytes | None, revision: int) -> None:
        got = f"{self.name} got {key} = {int(value or 0)} at revision {revision}"
        assert key in self.seen, got
        assert value == _value(self.seen[key] + 1), f"{got}, after the value {self.seen[key]}"
        assert revision > self._revision, f"{got}, after revision {self._revision}"
        self.seen[key] += 1
        self._revision = revision

    async def follow(self, store: KV) -> None:
        """Use one watch of a `Client`, which must resume by itself."""
        async for event in store.watch(
            self._key, exact=self._exact, since=self._revision, timeout=_TIMEOUT
        ):
            self._check(event.key, event.value, event.revision)
            await self.is_reading.wait()

    async def follow_front(self, addresses: Sequence[str]) -> None:
        """Use etcd's protocol. Like etcd's clients, resume on the next member after the last event."""
        key = self._key.encode()
        end = b"" if self._exact else key + b"\xff"
        for address in cycle(addresses):
            with suppress(ConnectionError, Failed):
                async with connect(address) as client:
                    stream = await client.watch(
                        key=key, range_end=end, start_revision=self._revision + 1
                    )
                    while not (reply := await stream.receive()).canceled:
                        for event in reply.events:
                            self._check(
                                event.kv.key.decode(), event.kv.value, event.kv.mod_revision
                            )
                    raise AssertionError(f"{self.name} was canceled: {reply}")
            await asyncio.sleep(0.1)

    async def catch_up(self, written: Counter[str]) -> None:
        """Wait for the events of these writes."""
        self.is_reading.set()
        deadline = asyncio.get_running_loop().time() + _TIMEOUT
        while late := [key for key, number in self.seen.items() if number < written[key]]:
            assert asyncio.get_running_loop().time() < deadline, (
                f"{self.name} lacks events of {late}"
            )
            await asyncio.sleep(0.05)


class Watchers(Workload):
    """The leader, all members and a follower are killed in turn."""

    name = "clients-watchers"
    machine = f"{key_value.__name__}:with_long_history"
    snapshots = {"entries": 500}
    instrumented = False
    runs_alone = "etcd's protocol serves one group of a node"
    timeout = _TIMEOUT

    def __init__(self) -> None:
        #: The acknowledged number of each key.
        self._written: Final = Counter[str]()
        self._watchers: Final[list[_Watcher]] = []

    async def prepare(self, stack: AsyncExitStack) -> None:
        for node, port in zip(self.cluster, free_ports(len(self.cluster.nodes)), strict=True):
            node.settings["etcd"] = {"listen": f"127.0.0.1:{port}"}

    async def open(self, stack: AsyncExitStack) -> None:
        self._stores = [KV(await stack.enter_async_context(self.group.client())) for _ in _KEYS]
        fronts = list(map(address_of, self.cluster))
        for number in range(len(fronts)):
            for key, exact in _FILTERS:
                native = _Watcher(f"client {number}", key, exact)
                front = _Watcher(f"etcd client {number}", key, exact)
                self._watchers.extend((native, front))
                self.campaign.spawn(stack, native.follow(self._stores[number]))
                self.campaign.spawn(stack, front.follow_front(fronts[number:] + fronts[:number]))

    def callers(self) -> list[Caller]:
        return [partial(self._write, *pair) for pair in zip(self._stores, _KEYS, strict=True)]

    async def _write(self, store: KV, key: str) -> None:
        number = self._written[key]
        is_swapped = await store.compare_and_swap(key, _value(number), _value(number + 1))
        assert is_swapped, f"{key} does not hold its acknowledged value {number}"
        self._written[key] += 1
        await self.think(self.rng.uniform(0, 0.05))

    async def _wait_for_swaps(self) -> None:
        goal = self._written.total() + _SWAPS_PER_PHASE
        await self.group.until(lambda: self._written.total() >= goal)

    async def warm_up(self) -> None:
        # It shares its connection with a writer and other watches.
        self._watchers[0].is_reading.clear()
        await self._wait_for_swaps()

    async def faults(self) -> AsyncGenerator[Fault]:
        of_leader = Fault("leader kill", partial(self._kill, is_leader=True))
        of_follower = Fault("follower kill", partial(self._kill, is_leader=False))
        for fault in self.campaign.in_turn((of_leader, Fault("kill_all"), of_follower)):
            yield fault

    async def _kill(self, *, is_leader: bool) -> None:
        leader = await self.group.leader()
        victim = leader if is_leader else self.fault_rng.choice(self.group.others(leader))
        async with failed_node(self.group, victim, "kill"):
            await self._wait_for_swaps()

    async def recover(self) -> None:
        await self._wait_for_swaps()
        await self.check()

    async def check(self) -> None:
        await asyncio.gather(*(each.catch_up(self._written.copy()) for each in self._watchers))
        self.counts["swaps"] = self._written.total()
        self.counts["events"] = sum(sum(each.seen.values()) for each in self._watchers)
