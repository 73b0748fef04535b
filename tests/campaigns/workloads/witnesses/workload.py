"""The faults, the load and the checks.

Theory of operation
-------------------
Only a leader that has been deposed without knowing it can answer a read with stale data. A leader that is
cut off steps down about when the others elect a new one, so an ordinary partition hides most bugs. The
*frozen leader* is therefore suspended together with its clock, and cut off. Once its successor has
overwritten the key, it resumes. The workers beside the other members are kept idle until then, so that they
are still connected to it, and each then reads that key. A deploy, a change of the voters and a move are
each followed by this fault, which reveals any evidence that they have left behind.

Members dial each other through a proxy. No partition affects the workers.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import count
from typing import Final

from mosaik.machines import Map
from mosaik.testing import ClusterNode
from mosaik.testing.linearizability import History
from tests.campaigns.faults import Fault, failed_node, kill, replace_voter
from tests.campaigns.workload import Caller, Workload, choose
from tests.campaigns.workloads.witnesses import hooks
from tests.campaigns.workloads.witnesses.bugs import BUGS
from tests.campaigns.workloads.witnesses.hooks import WITNESSED
from tests.campaigns.workloads.witnesses.host import Host, Worker
from tests.processes.support.suspension import SUSPEND
from tests.testing.linearizability.stale import assert_linearizable_and_stale_read_caught

FAULTS: Final = (
    "frozen-leader",
    "move",
    "leader-partition",
    "deploy",
    "leader-kill",
    "voter-change",
    "follower-partition",
    "follower-kill",
)
AT_DEPOSED_LEADER: Final = "reads at a deposed leader"
#: The mean seconds between two calls of a worker, and the fraction of the calls that write.
_THINK_SECONDS, _WRITE_RATE = 0.12, 0.2
#: The least fraction of reads that must be witnessed. A third of the workers are beside the leader, and a
#: worker stays with a follower for some seconds after each election.
_MIN_WITNESSED: Final = 0.1


def _reads_at(node: ClusterNode) -> Counter[str]:
    """Count the lines that a node has printed."""
    log = node.data_dir.with_suffix(".log").read_text()
    return Counter({it: log.count(it) for it in (WITNESSED, hooks.UNWITNESSED)})


class Witnesses(Workload):
    """Two workers beside each member, whose history must be linearizable. ``only`` names one fault."""

    name = "witnesses"
    consensus = {
        "bootstrap_delay": 0.3,
        "max_voters": 3,
        "heartbeat_interval": 0.2,
        "election_timeout": 1.5,
        "election_timeout_jitter": 0.5,
    }
    snapshots = {"entries": 100}
    setup = f"{hooks.__name__}:set_up_member"
    timeout = 120.0

    def __init__(self, only: str = "", bug: str = "") -> None:
        self.environ = {hooks.VARIABLE: choose("bug", bug, BUGS)}
        self.history: Final = History()
        self._faults: Final = [choose("only", only, FAULTS)] if only else FAULTS
        self._values: Final = map(str, count())
        self._host_numbers: Final = count(1)
        #: The host on which each member runs now.
        self._hosts: Final[dict[ClusterNode, Host]] = {}
        #: The workers that make calls, each with its task.
        self._callers: Final[dict[Worker, asyncio.Task[None]]] = {}

    async def prepare(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        for node in self.cluster:
            self._new_host(node)

    async def open(self, stack: AsyncExitStack) -> None:
        await asyncio.gather(*map(self._start, self._hosts.values()))

    @asynccontextmanager
    async def load(self) -> AsyncGenerator[None]:
        async with asyncio.TaskGroup() as self._tasks:
            for host in self._hosts.values():
                self._begin_calls(host)
            yield
            await asyncio.gather(*map(self._end_calls, self._hosts.values()))

    async def recover(self) -> None:
        await self._wait_for_writes()

    async def finish(self) -> None:
        assert_linearizable_and_stale_read_caught(self.history.operations())
        counts = self.counts
        for node in self.cluster:
            counts.update(_reads_at(node))
        assert counts[WITNESSED] >= _MIN_WITNESSED * counts["reads"], (
            f"few witnessed reads: {counts}"
        )
        is_vacuous = counts["frozen-leader"] and not counts[AT_DEPOSED_LEADER]
        assert not is_vacuous, f"no read has reached a deposed leader: {counts}"

    # -- the hosts ---------------------------------------------------------------------------------

    def _new_host(self, node: ClusterNode) -> Host:
        directory = self.cluster.directory / f"host-{next(self._host_numbers)}"
        host = self._hosts[node] = Host(directory, node)
        self._stack.push_async_callback(host.stop)
        return host

    async def _start(self, host: Host) -> None:
        await host.start(self.group, self.environ[hooks.VARIABLE])

    def _begin_calls(self, host: Host) -> None:
        for worker in host.workers:
            self._callers[worker] = self._tasks.create_task(self._call_forever(worker))

    async def _end_calls(self, host: Host) -> None:
        for worker in host.workers:
            async with worker.turn:
                self._callers.pop(worker).cancel()

    @asynccontextmanager
    async def _moved(self, node: ClusterNode, start: Caller) -> AsyncGenerator[None]:
        """Start a killed node on a new host. The workers of its old host live until the block ends."""
        old = self._hosts[node]
        new = self._new_host(node)
        await asyncio.gather(start(), self._start(new))
        await self.group.wait_online()
        self._begin_calls(new)
        yield
        await self._end_calls(old)
        await old.stop()

    async def _settle(self) -> tuple[ClusterNode, ClusterNode]:
        """Wait until every worker uses the leader of three voters. Return it, and a random follower."""
        async with asyncio.timeout(self.timeout):
            peers = {str(node.peer): node for node in self.cluster}
            while True:
                await asyncio.sleep(0.2)
                used = {worker.member for worker in self._callers}
                leader = peers.get(used.pop())
                if not used and leader is not None and await self._leads_all(leader):
                    return leader, self.fault_rng.choice(self.group.others(leader))

    async def _leads_all(self, node: ClusterNode) -> bool:
        async with self.group.operator(node.address) as operator:
            report = await operator.status(node.address)
        voters = {it.peer for it in report.members if it.role == "voter"}
        return report.leader == str(node.peer) and voters == {str(it.peer) for it in self.cluster}

    # -- the faults --------------------------------------------------------------------------------

    async def warm_up(self) -> None:
        await self._wait_for_writes()

    async def faults(self) -> AsyncGenerator[Fault]:
        for fault in self.campaign.in_turn(self._faults):
            yield Fault(fault, partial(self._inject, fault))

    async def _inject(self, fault: str) -> None:
        leader, follower = await self._settle()
        victim = leader if fault.startswith("leader") else follower
        if fault == "frozen-leader":
            await self._freeze_leader()
        elif fault == "deploy":  # The workers and their directory stay.
            victim = self.fault_rng.choice((leader, follower, follower))
            await victim.stop(timeout=self.timeout)
            await victim.start()
            await self.group.wait_online()
            await self._freeze_leader()
        elif fault in ("move", "voter-change"):
            await kill(victim)
            replace = partial(replace_voter, self.campaign.groups, victim)
            async with self._moved(victim, victim.start if fault == "move" else replace):
                await self._freeze_leader()
        elif fault.endswith("partition"):
            async with failed_node(self.group, victim, "partition"):
                await self._wait_for_writes()
        else:
            await kill(victim)
            await self._wait_for_writes()
            async with self._moved(victim, victim.start):
                pass

    async def _freeze_leader(self) -> None:
        leader, _ = await self._settle()
        own = self._hosts[leader].workers
        idle = [worker for worker in self._callers if worker not in own]
        async with AsyncExitStack() as turns:
            for worker in idle:
                await turns.enter_async_context(worker.turn)
            await asyncio.gather(*map(self._read, idle))
            leader.process.send_signal(SUSPEND)
            try:
                self.cluster.partition([leader])
                await self._wait_for_writes()
                before = _reads_at(leader).total()
            finally:
                leader.resume()
            await asyncio.gather(*map(self._read, idle))
        # Its own workers may each have sent it a read before it was deposed.
        arrived = _reads_at(leader).total() - before - len(own)
        self.counts[AT_DEPOSED_LEADER] += max(arrived, 0)
        self.cluster.heal()

    async def _wait_for_writes(self) -> None:
        """Wait for more writes than can have been in flight."""
        target = self.counts["writes"] + 1 + len(self._callers)
        await self.group.until(lambda: self.counts["writes"] >= target)

    # -- the load ----------------------------------------------------------------------------------

    @property
    def _key(self) -> str:
        """Each fault has its own, because every unknown outcome on a key slows the checker."""
        return str(self.campaign.rounds)

    async def _call_forever(self, worker: Worker) -> None:
        while True:
            async with worker.turn:
                await (self._write if self.rng.random() < _WRITE_RATE else self._read)(worker)
            await asyncio.sleep(self.rng.uniform(0, 2 * _THINK_SECONDS))

    async def _read(self, worker: Worker) -> None:
        key = self._key
        operation = self.history.begin(key, Map.Get(key), client=worker.name)
        reply = await worker.call(key, None)
        if "error" in reply:
            self.counts[f"failed reads: {reply['error']}"] += 1
            self.history.discard(operation)
        else:
            self.counts.update(["reads", f"reads, {worker.kind}"])
            self.history.end(operation, reply["result"])

    async def _write(self, worker: Worker) -> None:
        key, value = self._key, next(self._values)
        operation = self.history.begin(key, Map.Insert(key, value), client=worker.name)
        reply = await worker.call(key, value)
        if "error" in reply:
            self.counts[f"failed writes: {reply['error']}"] += 1
            self.history.mark_unknown(operation)
        else:
            self.counts["writes"] += 1
            self.history.end(operation, reply["result"], entry=reply["index"])
