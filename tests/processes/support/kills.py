"""Kills nodes of a three-node cluster repeatedly under load, and checks the clients' history.

``python -m tests.processes.support.kills BACKEND`` prints the counters as JSON. ``make soak
PART=kills-BACKEND`` performs a thousand kills.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import shutil
import signal
import sys
import tempfile
from collections.abc import Generator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final

from mosaik.errors import MosaikError
from mosaik.machines import Map
from mosaik.testing import Cluster, ClusterNode, Recorder, assert_nothing_lost
from tests.storage.backends.sql.servers import (
    KINDS,
    PrivateServer,
    ServerUnderTest,
    find,
    start_private_server,
)
from tests.storage.stores import encrypted_stores
from tests.testing.linearizability.kinds import is_exchange, is_read
from tests.testing.linearizability.stale import assert_linearizable_and_stale_read_caught
from tests.testing.linearizability.vacuity import assert_not_vacuous

__all__ = ["KillRun", "run"]

#: The default state machine of ``mosaik node``.
MACHINE: Final = Map(str, str)
FAST: Final[Mapping[str, Any]] = {
    "bootstrap_delay": 0.3,
    "heartbeat_interval": 0.1,
    "election_timeout": 1.0,
    "election_timeout_jitter": 0.2,
    "forward_timeout": 1.0,
    "query_timeout": 1.0,
}
FREQUENT_SNAPSHOTS: Final[Mapping[str, Any]] = {"entries": 20}
CLIENTS: Final = 6
#: Keys in use at a time. Half of them are replaced after each kill, so that each key spans one
#: kill. Longer use would slow the checker: an operation with an unknown outcome stays open on its
#: key forever, and must be tried at every later point.
KEYS: Final = 4
#: Probability that a node is killed again while it starts.
REKILL_PROBABILITY: Final = 0.25
#: Maximum random delay before a kill, in seconds, once the group is serving again.
MAX_KILL_DELAY: Final = 0.3
#: Kills of nodes for each kill of their database server.
KILLS_PER_SERVER_KILL: Final = 5
#: Seconds before a client retries after an error.
RETRY_DELAY: Final = 0.02


class KillRun:
    """A cluster with clients and a task that kills nodes.

    Args:
        cluster: A cluster whose nodes are all online.
        seed: Determines the clients' operations, and the victims and timing of the kills.
        server: The database server of the nodes' stores, if it is to be killed too.

    Attributes:
        recorder: The clients' operations and their results.
        changes: The interval from each leader's death to its successor, on the history's clock.
        kills: The number of kills so far.
        server_kills: The same for the server.
    """

    def __init__(self, cluster: Cluster, seed: int, server: PrivateServer | None = None) -> None:
        self.cluster: Final = cluster
        self.recorder: Final = Recorder()
        self.changes: Final[list[tuple[float, float]]] = []
        self.kills = 0
        self.server_kills = 0
        self._server: Final = server
        self._client_rng: Final = random.Random(seed)
        # Use a separate generator, so that the kills do not depend on how many operations the
        # clients complete.
        self._kill_rng: Final = random.Random(seed)
        self._known: dict[str, str | None] = {}
        self._number = 0
        self._finished = asyncio.Event()
        self._victim = cluster.nodes[0]

    async def run(self, kills: int) -> None:
        """Perform this many kills under load."""
        async with asyncio.TaskGroup() as clients:
            for client in range(CLIENTS):
                clients.create_task(self._client(client))
            while self.kills < kills:
                await self._kill_one()
                if self.kills < kills and self._kill_rng.random() < REKILL_PROBABILITY:
                    await self._kill_during_startup()
                await self._victim.wait_for_event("online")
                if self._server and self.server_kills < self.kills // KILLS_PER_SERVER_KILL:
                    await self._kill_server(self._server)
            self._finished.set()

    async def _kill_server(self, server: PrivateServer) -> None:
        await self._wait_for_acks(20)
        server.kill()
        self.server_kills += 1
        # Not in a thread, because the server dies with the thread that started it.
        server.start()
        await self._wait_for_acks(20)

    async def _kill_during_startup(self) -> None:
        """Kill the last victim again while it opens its store, replays its log or catches up."""
        await asyncio.sleep(
            self._kill_rng.uniform(0, MAX_KILL_DELAY)
        )  # vary the moment of the kill
        await _kill(self._victim)
        await self._victim.start()
        self.kills += 1

    async def _kill_one(self) -> None:
        await self._wait_for_acks(20)
        await asyncio.sleep(
            self._kill_rng.uniform(0, MAX_KILL_DELAY)
        )  # vary the moment of the kill
        leader = await self.cluster.leader()  # after the delay, since the leader may have changed
        # Kill the leader at least every other time, since that disrupts the most.
        victim = self._kill_rng.choice(self.cluster.nodes) if self.kills % 2 else leader
        started = self.recorder.history.mark()
        await _kill(victim)
        self.kills += 1
        others = [node for node in self.cluster.nodes if node is not victim]
        await self.cluster.leader(among=others)
        if victim is leader:
            self.changes.append((started, self.recorder.history.mark()))
        await victim.start()
        self._victim = victim

    async def _wait_for_acks(self, count: int) -> None:
        """Wait for this many more acknowledgements, so that the next kill happens under load."""
        target = len(self.recorder.acknowledged) + count
        async with asyncio.timeout(30):
            while len(self.recorder.acknowledged) < target:
                await asyncio.sleep(RETRY_DELAY)  # poll, since the recorder has no event

    async def _client(self, client: int) -> None:
        while not self._finished.is_set():
            node = self._client_rng.choice(self.cluster.nodes)
            slot = self._client_rng.randrange(KEYS)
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
        draw = self._client_rng.random()
        if draw < 0.4:
            return Map.Get(key)
        if draw < 0.7:
            return Map.Exchange(key, self._known.get(key), str(self._number))
        return Map.Insert(key, str(self._number))


async def _kill(node: ClusterNode) -> None:
    """Kill a node, and assert that it had not crashed before. A restart would hide such a crash."""
    await node.kill()
    status = node.process.exit_status
    assert status == -signal.SIGKILL, f"{node.name} exited on its own, with status {status}"


async def run(
    storage: str,
    kills: int,
    seed: int,
    directory: Path,
    *,
    snapshots: bool = False,
    server: PrivateServer | None = None,
) -> dict[str, int]:
    """Run one round of kills under load, then restart all nodes and check the results.

    Args:
        storage: The nodes' storage URL, as for `Cluster`.
        snapshots: Take snapshots so often that a restarted node usually has to download one.
            Without them, every acknowledged command is also looked up in every log.
        server: As for `KillRun`.

    Returns:
        The counters of the round.

    Raises:
        AssertionError: An acknowledged command was lost, or the history is not linearizable or is
            vacuous.
    """
    policy = FREQUENT_SNAPSHOTS if snapshots else {"enabled": False}
    async with Cluster(directory, storage=storage, consensus=FAST, snapshots=policy) as cluster:
        await cluster.wait_online()
        kill_run = KillRun(cluster, seed, server)
        await kill_run.run(kills)
        recorder = kill_run.recorder
        # Check coverage without the final reads, which would satisfy it trivially.
        under_load = recorder.history.operations()
        assert_not_vacuous(under_load, kill_run.changes, is_read=is_read, is_exchange=is_exchange)
        last = max(each.index for each in recorder.acknowledged)
        await asyncio.gather(*map(_kill, cluster.nodes))
        await cluster.start()  # the nodes now have only what is on their disks
        for node in cluster.nodes:
            await node.wait_applied(last)
        await _read_all_keys(recorder, cluster.nodes)
    logs = await cluster.read_logs(MACHINE.command_type)
    assert_nothing_lost(recorder.acknowledged, logs)
    operations = recorder.history.operations()
    assert_linearizable_and_stale_read_caught(operations)
    return {
        "kills": kill_run.kills,
        "leaders killed": len(kill_run.changes),
        "server kills": kill_run.server_kills,
        "acknowledged": len(recorder.acknowledged),
        "pruned": min(log.last_pruned.index for log in logs.values()),
        "operations": len(operations),
        "unknown": sum(each.ended is None for each in operations),
    }


async def _read_all_keys(recorder: Recorder, nodes: tuple[ClusterNode, ...]) -> None:
    """Read every key through each node, so that the history ends with the final state."""
    keys = sorted({str(each.key) for each in recorder.history.operations()})
    for node in nodes:
        for key in keys:
            await recorder.query(node, Map.Get(key), client=node.name)


@contextmanager
def storage_of(backend: str, server: PrivateServer | None = None) -> Generator[str]:
    """Yield the nodes' storage URL for a backend, starting a database server if it needs one."""
    kind = KINDS.get(backend)
    if kind is None:
        yield backend
        return
    found = (server.url, server) if server else find(kind)
    with closing(ServerUnderTest(kind, *found)) as subject:
        yield subject.base + "&store={node}"


def main(arguments: list[str] | None = None) -> int:
    """Run one round and print its counters."""
    parser = argparse.ArgumentParser(prog="python -m tests.processes.support.kills")
    parser.add_argument("backend")
    parser.add_argument("--kills", type=int, default=25)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--snapshots", action="store_true")
    parser.add_argument("--encrypted", action="store_true")
    parser.add_argument("--kill-server", action="store_true")
    options = parser.parse_args(arguments)
    server = start_private_server(KINDS[options.backend]) if options.kill_server else None
    directory = Path(tempfile.mkdtemp(prefix="mosaik-kills-"))
    try:
        with storage_of(options.backend, server) as storage, encrypted_stores(options.encrypted):
            result = asyncio.run(
                run(
                    storage,
                    options.kills,
                    options.seed,
                    directory,
                    snapshots=options.snapshots,
                    server=server,
                )
            )
    except BaseException:  # including Ctrl-C: keep the files for inspection
        print(f"the nodes' stores and logs are in {directory}", file=sys.stderr)
        raise
    shutil.rmtree(directory)
    print(json.dumps(result))
    return 0


if __name__ == "__main__":
    sys.exit(main())
