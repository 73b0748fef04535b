"""Twelve restarts: each node by SIGTERM and by SIGKILL, at its old address and at a new one."""

import asyncio
import sys
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import count, product
from typing import Final

from mosaik.testing import ClusterNode, RequestFailed, free_ports
from tests.campaigns.faults import Fault, kill
from tests.campaigns.workload import Caller, Workload, choose
from tests.campaigns.workloads.restarts import member

#: Seconds from when a node is online until the next one is stopped.
PAUSE: Final = 8.0
#: Seconds after which a node hangs. It is less than ``dead_voter_timeout``.
_TIMEOUT: Final = 45.0
_WRITE_INTERVAL: Final = 0.1


def _address(node: ClusterNode) -> str:
    return str(node.settings["network"]["listen"])


class Restarts(Workload):
    """Requires the same cluster, a leader and every acknowledged write after each restart."""

    name = "restarts"
    consensus = {}
    instrumented = False
    runs_alone = "its members are a program without settings"
    timeout = _TIMEOUT

    def __init__(self, join: str = "storage") -> None:
        self.wrapper = [sys.executable, "-m", member.__name__, choose("join", join, member.JOINS)]
        self._has_machine: Final = join != "minimal"
        self._numbers: Final = count()
        self._acknowledged: Final = set[int]()

    async def open(self, stack: AsyncExitStack) -> None:
        await asyncio.sleep(PAUSE)
        self._cluster_id = await self._cluster_with_leader()

    def callers(self) -> list[Caller]:
        return [self._write] if self._has_machine else []

    async def _write(self) -> None:
        with suppress(RequestFailed):
            await self._writer.execute(number := next(self._numbers), timeout=_TIMEOUT)
            self._acknowledged.add(number)
        await self.think(_WRITE_INTERVAL)

    async def faults(self) -> AsyncGenerator[Fault]:
        nodes = self.cluster.nodes
        rounds = list(product(("stop", "kill"), ("old", "new")))
        self.fault_rng.shuffle(rounds)
        for (how, where), at in self.campaign.in_turn([*product(rounds, range(len(nodes)))]):
            self._writer = nodes[at - 1]
            yield Fault(f"{how}, {where} address", partial(self._restart, nodes[at], how, where))

    async def _restart(self, node: ClusterNode, how: str, where: str) -> None:
        before = len(self._acknowledged)
        await (node.stop() if how == "stop" else kill(node))
        if where == "new":
            node.settings["network"]["listen"] = f"127.0.0.1:{free_ports(1)[0]}"
        node.settings["network"]["bootstrap"] = list(map(_address, self.cluster))
        await node.start()
        await node.wait_for_event("online", timeout=_TIMEOUT)
        await asyncio.sleep(PAUSE)
        assert len(self._acknowledged) > before or not self._has_machine, "no write succeeded"

    async def check(self) -> None:
        assert await self._cluster_with_leader() == self._cluster_id, "the group has started over"
        for node in self.cluster.nodes if self._acknowledged else ():
            lost = self._acknowledged.difference(await node.query(None))
            assert not lost, f"{node.name} has lost {sorted(lost)}"
        self.counts["acknowledged"] = len(self._acknowledged)

    async def _cluster_with_leader(self) -> object:
        """Require that all nodes follow one leader, and return their cluster id."""
        addresses = list(map(_address, self.cluster))
        async with self.group.operator(*addresses) as operator:
            reports = [await operator.status(address) for address in addresses]
        answers = {(each.cluster_id, each.leader) for each in reports}
        assert len(answers) == 1, f"the nodes disagree: {answers}"
        assert all(each.has_quorum for each in reports), "there is no leader"
        return reports[0].cluster_id
