"""Watchers must get every event once and in order, while leaders, followers and all members are killed.

Each writer counts up in a key of its own with compare-and-swap. So a watcher must see the numbers of
each key without a gap or a repeat, up to the last one that was acknowledged.
"""

from __future__ import annotations

import asyncio
import random
import signal
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from itertools import cycle, islice
from pathlib import Path
from typing import Final

from mosaik.coordination import KV
from mosaik.testing import Cluster, free_ports
from tests.etcd.servers import address_of
from tests.etcd.support import Failed, connect
from tests.processes.support import key_value
from tests.processes.support.kills import FAST

__all__ = ["run"]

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


class _Writers:
    """Counts up in each key. ``written`` has the acknowledged numbers."""

    def __init__(self, rng: random.Random) -> None:
        self.written: Final = Counter[str]()
        self.is_running = True
        self._rng: Final = rng

    async def write(self, store: KV, key: str) -> None:
        while self.is_running:
            number = self.written[key]
            is_swapped = await store.compare_and_swap(key, _value(number), _value(number + 1))
            assert is_swapped, f"{key} does not hold its acknowledged value {number}"
            self.written[key] += 1
            await asyncio.sleep(self._rng.uniform(0, 0.05))  # leave the processor to the nodes

    async def progress(self) -> None:
        goal = self.written.total() + _SWAPS_PER_PHASE
        while self.written.total() < goal:  # A writer that stalls raises its client's timeout.
            await asyncio.sleep(0.05)


async def _kill_and_restart(
    cluster: Cluster, whom: str, writers: _Writers, rng: random.Random
) -> None:
    leader = await cluster.leader()
    follower = rng.choice([node for node in cluster if node is not leader])
    victims = {"leader": [leader], "follower": [follower], "all": list(cluster)}[whom]
    await asyncio.gather(*(node.kill() for node in victims))
    for node in victims:
        assert node.process.exit_status == -signal.SIGKILL, f"{node.name} exited on its own"
    if whom != "all":
        await writers.progress()
    await asyncio.gather(*(node.start() for node in victims))
    await cluster.wait_online(timeout=_TIMEOUT)


async def run(kills: int, seed: int, directory: Path) -> dict[str, int]:
    """Kill the leader, all members and a follower in turn, and check every watcher's events."""
    rng, counts = random.Random(seed), Counter[str]()
    writers, watchers = _Writers(rng), list[_Watcher]()
    machine = f"{key_value.__name__}:with_long_history"
    cluster = Cluster(directory, consensus=FAST, snapshots={"entries": 500}, machine=machine)
    for node, port in zip(cluster, free_ports(len(cluster.nodes)), strict=True):
        node.settings["etcd"] = {"listen": f"127.0.0.1:{port}"}
    fronts = list(map(address_of, cluster))
    async with cluster, AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        await cluster.wait_online()
        stores = [
            KV(await stack.enter_async_context(cluster.client(timeout=_TIMEOUT))) for _ in _KEYS
        ]
        following: list[asyncio.Task[None]] = []
        for number in range(len(fronts)):
            for key, exact in _FILTERS:
                native = _Watcher(f"client {number}", key, exact)
                front = _Watcher(f"etcd client {number}", key, exact)
                watchers += native, front
                following.append(tasks.create_task(native.follow(stores[number])))
                following.append(
                    tasks.create_task(front.follow_front(fronts[number:] + fronts[:number]))
                )
        writing = [tasks.create_task(each) for each in map(writers.write, stores, _KEYS)]
        for whom in islice(cycle(("leader", "all", "follower")), kills):
            watchers[
                0
            ].is_reading.clear()  # It shares its connection with a writer and other watches.
            await writers.progress()
            await _kill_and_restart(cluster, whom, writers, rng)
            await writers.progress()
            await asyncio.gather(*(each.catch_up(writers.written.copy()) for each in watchers))
            counts[f"kills of {whom}"] += 1
        writers.is_running = False
        await asyncio.gather(*writing)
        await asyncio.gather(*(each.catch_up(writers.written) for each in watchers))
        for task in following:
            task.cancel()
    events = sum(sum(each.seen.values()) for each in watchers)
    return {**counts, "swaps": writers.written.total(), "events": events}
