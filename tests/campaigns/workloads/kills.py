"""Kills nodes of a three-node cluster repeatedly under load, and checks the clients' history.

``make soak PART=kills-BACKEND`` performs a thousand kills.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Final

from mosaik import EncryptionKey
from mosaik.errors import MosaikError
from mosaik.machines import Map
from mosaik.testing import ClusterNode, Recorder, assert_nothing_lost
from tests.campaigns.faults import Fault, kill
from tests.campaigns.workload import FREQUENT_SNAPSHOTS, Caller, Workload
from tests.storage.backends.sql.servers import (
    PrivateServer,
)
from tests.testing.linearizability.kinds import is_exchange, is_read
from tests.testing.linearizability.stale import assert_linearizable_and_stale_read_caught
from tests.testing.linearizability.vacuity import assert_not_vacuous

#: The default state machine of ``mosaik node``.
MACHINE: Final = Map(str, str)
CLIENTS: Final = 6
#: Keys in use at a time. Half of them are replaced after each kill, so that each key spans one
#: kill. Longer use would slow the checker: an operation with an unknown outcome stays open on its
#: key forever, and must be tried at every later point.
KEYS: Final = 4
#: Probability that a node is killed again while it starts.
REKILL_PROBABILITY: Final = 0.25
#: Maximum random delay before that second kill, in seconds.
MAX_KILL_DELAY: Final = 0.3
#: Kills of nodes for each kill of their database server.
KILLS_PER_SERVER_KILL: Final = 5
#: Seconds before a client retries after an error.
RETRY_DELAY: Final = 0.02


class Kills(Workload):
    """Clients of a `Map`, whose acknowledged commands must survive and be linearizable.

    Args:
        snapshots: Take snapshots so often that a restarted node usually has to download one.
            Without them, every acknowledged command is also looked up in every log.

    Attributes:
        server: The database server of the nodes' stores, if it is to be killed too.
        recorder: The clients' operations and their results.
        changes: The interval from each leader's death to its successor, on the history's clock.
        kills: The number of kills so far.
    """

    name = "kills"
    instrumented = False
    runs_alone = "it reads the only log of each store"
    timeout = 30.0

    def __init__(
        self, kills: int = 25, *, snapshots: bool = False, encrypted: bool = False
    ) -> None:
        self.snapshots = FREQUENT_SNAPSHOTS if snapshots else {"enabled": False}
        self.server: PrivateServer | None = None
        self.recorder: Final = Recorder()
        self.changes: Final[list[tuple[float, float]]] = []
        self.kills = 0
        self._goal: Final = kills
        self._is_encrypted: Final = encrypted
        self._known: dict[str, str | None] = {}
        self._number = 0

    async def prepare(self, stack: AsyncExitStack) -> None:
        if self._is_encrypted:
            EncryptionKey.generate().write_file(self.cluster.directory / "encryption.key")
            for node in self.cluster:
                node.settings["storage"]["encryption_key_file"] = "encryption.key"

    def callers(self) -> list[Caller]:
        return [partial(self._call, client) for client in range(CLIENTS)]

    async def warm_up(self) -> None:
        await self._wait_for_acks(20)

    async def faults(self) -> AsyncGenerator[Fault]:
        while self.kills < self._goal:
            yield Fault("node kill", self._kill_one)
            if self.server and self.counts["server kill"] < self.kills // KILLS_PER_SERVER_KILL:
                yield Fault("server kill", partial(self._kill_server, self.server))

    async def _kill_server(self, server: PrivateServer) -> None:
        server.kill()
        # Not in a thread, because the server dies with the thread that started it.
        server.start()
        await self._wait_for_acks(20)

    async def _kill_one(self) -> None:
        leader = await self.cluster.leader()
        # Kill the leader at least every other time, since that disrupts the most.
        victim = self.fault_rng.choice(self.cluster.nodes) if self.kills % 2 else leader
        started = self.recorder.history.mark()
        await kill(victim)
        self.kills += 1
        others = [node for node in self.cluster.nodes if node is not victim]
        await self.cluster.leader(among=others)
        if victim is leader:
            self.changes.append((started, self.recorder.history.mark()))
        await victim.start()
        if self.kills < self._goal and self.fault_rng.random() < REKILL_PROBABILITY:
            # It is opening its store, replaying its log or catching up.
            await asyncio.sleep(self.fault_rng.uniform(0, MAX_KILL_DELAY))
            await kill(victim)
            await victim.start()
            self.kills += 1

    async def _wait_for_acks(self, count: int) -> None:
        """Wait for this many more acknowledgements, so that the next kill happens under load."""
        target = len(self.recorder.acknowledged) + count
        await self.group.until(lambda: len(self.recorder.acknowledged) >= target)

    async def _call(self, client: int) -> None:
        node = self.rng.choice(self.cluster.nodes)
        slot = self.rng.randrange(KEYS)
        key = f"{(self.kills + slot % 2) // 2}-{slot}"
        operation = self._next_operation(key)
        try:
            if isinstance(operation, Map.Get):
                self._known[key] = await self.recorder.query(node, operation, client=client)
            else:
                await self.recorder.execute(node, operation, client=client)
        except MosaikError:
            await asyncio.sleep(RETRY_DELAY)  # do not spin while there is no leader

    def _next_operation(self, key: str) -> Any:
        self._number += 1
        draw = self.rng.random()
        if draw < 0.4:
            return Map.Get(key)
        if draw < 0.7:
            return Map.Exchange(key, self._known.get(key), str(self._number))
        return Map.Insert(key, str(self._number))

    async def finish(self) -> None:
        """Restart all nodes, and check their logs and the history."""
        cluster, recorder = self.cluster, self.recorder
        # Check coverage without the final reads, which would satisfy it trivially.
        under_load = recorder.history.operations()
        assert_not_vacuous(under_load, self.changes, is_read=is_read, is_exchange=is_exchange)
        last = max(each.index for each in recorder.acknowledged)
        await kill(*cluster)
        await cluster.start()  # the nodes now have only what is on their disks
        for node in cluster:
            await node.wait_applied(last)
        await _read_all_keys(recorder, cluster.nodes)
        await kill(*cluster)
        logs = await cluster.read_logs(MACHINE.command_type)
        assert_nothing_lost(recorder.acknowledged, logs)
        operations = recorder.history.operations()
        assert_linearizable_and_stale_read_caught(operations)
        self.counts["kills"] = self.kills
        self.counts["leaders killed"] = len(self.changes)
        self.counts["acknowledged"] = len(recorder.acknowledged)
        self.counts["pruned"] = min(log.last_pruned.index for log in logs.values())
        self.counts["operations"] = len(operations)
        self.counts["unknown"] = sum(each.ended is None for each in operations)


async def _read_all_keys(recorder: Recorder, nodes: tuple[ClusterNode, ...]) -> None:
    """Read every key through each node, so that the history ends with the final state."""
    keys = sorted({str(each.key) for each in recorder.history.operations()})
    for node in nodes:
        for key in keys:
            await recorder.query(node, Map.Get(key), client=node.name)
