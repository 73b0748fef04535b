"""The faults, the load and the checks.

A member that is cut off gives up its lease after an election timeout, which would hide most bugs. So the
lease is shorter than that, and one fault changes the leader by a transfer while a follower is cut off. The
callers use the members' pipes, which no partition affects.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import count, product
from typing import Final
from unittest.mock import patch

from mosaik import MosaikError
from mosaik.errors import GroupError
from mosaik.machines import Map
from mosaik.testing import ClusterNode, Recorder
from tests.campaigns.faults import Fault, failed_node
from tests.campaigns.leased_reads import ON_FOLLOWER, ON_LEADER
from tests.campaigns.workload import FAST, Caller, Workload, choose
from tests.campaigns.workloads.leases import member
from tests.testing.linearizability.stale import assert_linearizable_and_stale_read_caught

#: A write may wait for an election and a lease. Most outcomes should be known.
_CONSENSUS: Final = {**FAST, "read_lease": 1.0, "election_timeout": 2.0, "forward_timeout": 5.0}
_FAULTS: Final = [
    ("partition", "follower during a transfer"),
    *product(("partition", "pause", "kill"), ("follower", "leader")),
]


def _leased_reads(node: ClusterNode) -> Counter[str]:
    log = node.data_dir.with_suffix(".log").read_text()
    return Counter({kind: log.count(kind) for kind in (ON_LEADER, ON_FOLLOWER)})


class Leases(Workload):
    """A reader and a writer on each member, whose history must be linearizable."""

    name = "leases"
    consensus = _CONSENSUS
    snapshots = {"entries": 100}
    setup = f"{member.__name__}:set_up"

    def __init__(self, bug: str = "") -> None:
        self.environ = {member.VARIABLE: choose("bug", bug, member.BUGS)}
        self.recorder: Final = Recorder()
        self._values: Final = map(str, count())

    async def prepare(self, stack: AsyncExitStack) -> None:
        if len(self.campaign.groups) > 1:
            self.setup = f"{member.__name__}:set_up_beside_others"

    @property
    def _key(self) -> str:
        """Each fault has its own, because every unknown outcome on a key slows the checker."""
        return str(self.campaign.rounds)

    def callers(self) -> list[Caller]:
        members = map(self.group.through, self.cluster)
        return [partial(call, each) for each in members for call in (self._read, self._write)]

    async def warm_up(self) -> None:
        await self._wait_for_writes()
        await self._wait_for_leases()

    async def faults(self) -> AsyncGenerator[Fault]:
        for fault, role in self.campaign.in_turn(_FAULTS):
            yield Fault(f"{fault} of a {role}", partial(self._inject, fault, role))

    async def recover(self) -> None:
        await self._wait_for_leases()

    async def _inject(self, fault: str, role: str) -> None:
        leader = await self.group.leader()
        follower, other = self.fault_rng.sample(self.group.others(leader), 2)
        async with failed_node(self.group, leader if role == "leader" else follower, fault):
            if "transfer" in role:
                await self._transfer(leader, other)
            await self._wait_for_writes()  # These make the victim's state stale.

    async def _transfer(self, leader: ClusterNode, target: ClusterNode) -> None:
        async with self.group.operator(leader.address) as operator:
            # `resolve` would wait for the status of the member that is cut off, until its lease has ended.
            # On a busy machine, a transfer can fail.
            with patch.object(operator, "resolve", return_value=target.peer), suppress(GroupError):
                await operator.transfer_leadership(target.peer)
                self.counts["transfers"] += 1

    async def _wait_for_writes(self) -> None:
        target = len(self.recorder.acknowledged) + 10
        await self.group.until(lambda: len(self.recorder.acknowledged) >= target)

    async def _wait_for_leases(self) -> None:
        """Wait until every member has served another read under a lease."""
        before = {node: _leased_reads(node) for node in self.cluster}
        async with asyncio.timeout(self.timeout):
            while any(_leased_reads(node) == before[node] for node in before):
                await asyncio.sleep(0.1)

    async def _read(self, node: ClusterNode) -> None:
        with suppress(MosaikError):
            await self.recorder.query(node, Map.Get(self._key), client=f"reader at {node.name}")
        await self.think(self.rng.uniform(0, 0.02))

    async def _write(self, node: ClusterNode) -> None:
        command = Map.Insert(self._key, next(self._values))
        with suppress(MosaikError):
            await self.recorder.execute(node, command, client=f"writer at {node.name}")
        # A follower that is cut off with an uncommitted entry answers no read, so leave gaps.
        await self.think(self.rng.uniform(0, 0.3))

    async def finish(self) -> None:
        operations = self.recorder.history.operations()
        assert_linearizable_and_stale_read_caught(operations)
        for node in self.cluster:
            self.counts.update(_leased_reads(node))
        self.counts["operations"] = len(operations)
        self.counts["acknowledged"] = len(self.recorder.acknowledged)
