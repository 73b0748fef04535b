"""The faults, the load and the checks.

A member that is cut off gives up its lease after an election timeout, which would hide most bugs. So the
lease is shorter than that, and one fault changes the leader by a transfer while a follower is cut off. The
callers use the members' pipes, which no partition affects.
"""

import asyncio
import os
import random
from collections import Counter
from contextlib import suppress
from itertools import count, cycle, islice, product
from pathlib import Path
from typing import Final
from unittest.mock import patch

from mosaik import MosaikError, Operator
from mosaik.errors import GroupError
from mosaik.machines import Map
from mosaik.testing import Cluster, ClusterNode, Recorder
from tests.processes.leases import member
from tests.processes.support.kills import FAST
from tests.processes.support.leader_faults import failed_node
from tests.processes.support.leased_reads import ON_FOLLOWER, ON_LEADER
from tests.testing.linearizability.stale import assert_linearizable_and_stale_read_caught
from tests.waiting import until

#: A write may wait for an election and a lease. Most outcomes should be known.
_CONSENSUS: Final = {**FAST, "read_lease": 1.0, "election_timeout": 2.0, "forward_timeout": 5.0}
_TIMEOUT: Final = 90.0
_FAULTS: Final = [
    ("partition", "follower during a transfer"),
    *product(("partition", "pause", "kill"), ("follower", "leader")),
]


def _leased_reads(node: ClusterNode) -> Counter[str]:
    log = node.data_dir.with_suffix(".log").read_text()
    return Counter({kind: log.count(kind) for kind in (ON_LEADER, ON_FOLLOWER)})


class _Run:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.recorder: Final = Recorder()
        self.counts: Final = Counter[str]()
        self._cluster: Final = cluster
        self._rng: Final = random.Random(seed)
        self._values: Final = map(str, count())
        self._is_running = True

    @property
    def _key(self) -> str:
        """Each fault has its own, because every unknown outcome on a key slows the checker."""
        return str(self.counts["faults"])

    async def run(self, faults: int) -> None:
        async with asyncio.TaskGroup() as callers:
            for node in self._cluster:
                callers.create_task(self._read(node))
                callers.create_task(self._write(node))
            for fault, role in islice(cycle(_FAULTS), faults):
                self.counts.update(["faults", f"{fault} of a {role}"])
                await self._wait_for_writes()
                await self._inject(fault, role)
                await self._wait_for_leases()
            self._is_running = False

    async def _inject(self, fault: str, role: str) -> None:
        await self._wait_for_leases()
        leader = await self._cluster.leader(timeout=_TIMEOUT)
        follower, other = self._rng.sample([it for it in self._cluster if it is not leader], 2)
        async with failed_node(self._cluster, leader if role == "leader" else follower, fault):
            if "transfer" in role:
                await self._transfer(leader, other)
            await self._wait_for_writes()  # These make the victim's state stale.

    async def _transfer(self, leader: ClusterNode, target: ClusterNode) -> None:
        cluster = self._cluster
        async with Operator(
            cluster.network, bootstrap=[leader.address], key=cluster.key, timeout=_TIMEOUT
        ) as operator:
            # `resolve` would wait for the status of the member that is cut off, until its lease has ended.
            # On a busy machine, a transfer can fail.
            with patch.object(operator, "resolve", return_value=target.peer), suppress(GroupError):
                await operator.transfer_leadership(target.peer)
                self.counts["transfers"] += 1

    async def _wait_for_writes(self) -> None:
        target = len(self.recorder.acknowledged) + 10
        await until(lambda: len(self.recorder.acknowledged) >= target, _TIMEOUT)

    async def _wait_for_leases(self) -> None:
        """Wait until every member has served another read under a lease."""
        before = {node: _leased_reads(node) for node in self._cluster}
        async with asyncio.timeout(_TIMEOUT):
            while any(_leased_reads(node) == before[node] for node in before):
                await asyncio.sleep(0.1)

    async def _read(self, node: ClusterNode) -> None:
        while self._is_running:
            with suppress(MosaikError):
                await self.recorder.query(node, Map.Get(self._key), client=f"reader at {node.name}")
            await asyncio.sleep(self._rng.uniform(0, 0.02))

    async def _write(self, node: ClusterNode) -> None:
        while self._is_running:
            command = Map.Insert(self._key, next(self._values))
            with suppress(MosaikError):
                await self.recorder.execute(node, command, client=f"writer at {node.name}")
            # A follower that is cut off with an uncommitted entry answers no read, so leave gaps.
            await asyncio.sleep(self._rng.uniform(0, 0.3))


async def run(directory: Path, faults: int, seed: int, bug: str = "") -> Counter[str]:
    """Inject so many faults, check that the history is linearizable, and return the counters."""
    cluster = Cluster(
        directory,
        consensus=_CONSENSUS,
        snapshots={"entries": 100},
        machine=f"{member.__name__}:string_map",
        instrumented=True,
    )
    faulted = _Run(cluster, seed)
    with patch.dict(os.environ, {member.VARIABLE: bug}):
        async with cluster:
            await cluster.wait_online(timeout=_TIMEOUT)
            await faulted.run(faults)
    operations = faulted.recorder.history.operations()
    assert_linearizable_and_stale_read_caught(operations)
    counts = sum(map(_leased_reads, cluster), faulted.counts)
    counts["operations"] = len(operations)
    counts["acknowledged"] = len(faulted.recorder.acknowledged)
    return counts
