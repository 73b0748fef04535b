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
import random
import shutil
import signal
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from itertools import count, cycle, islice
from pathlib import Path
from typing import Final

from mosaik import GroupKey, Operator
from mosaik._system.ports import free_ports
from mosaik.errors import DialError, GroupError
from mosaik.machines import Map
from mosaik.testing.linearizability import History
from mosaik.testing.processes.proxy import Proxy, source_address
from tests.processes.support.suspension import SUSPEND
from tests.processes.witnesses.hooks import WITNESSED
from tests.processes.witnesses.host import PATIENCE, Host, Slot, Worker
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


async def _until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(PATIENCE):
        while not condition():
            await asyncio.sleep(0.05)


def _draw_slots(number: int) -> list[Slot]:
    addresses = (f"127.0.0.1:{port}" for port in free_ports(2 * number))
    return [
        Slot(f"slot-{each}", next(addresses), next(addresses), source_address(each))
        for each in range(1, number + 1)
    ]


class _Run:
    def __init__(self, directory: Path, seed: int, bug: str) -> None:
        self.history: Final = History()
        self.counts: Final = Counter[str]()
        #: Every host that has run.
        self.hosts: Final[list[Host]] = []
        self._directory: Final = directory
        self._rng: Final = random.Random(seed)
        self._bug: Final = bug
        self._values: Final = map(str, count())
        self._group_key: Final = GroupKey.generate()
        self._group_key.write_file(directory / "group.key")
        self._slots: Final = _draw_slots(4)
        self._proxy: Final = Proxy(
            {slot.name: (slot.address, slot.listen) for slot in self._slots},
            {slot.source: slot.name for slot in self._slots},
        )
        #: The hosts whose member lives.
        self._members: Final[list[Host]] = []
        #: The workers that make calls, each with its task.
        self._callers: Final[dict[Worker, asyncio.Task[None]]] = {}
        self._tasks: Final = asyncio.TaskGroup()

    async def run(self, faults: Sequence[str]) -> None:
        await self._proxy.start()
        try:
            async with self._tasks:
                await asyncio.gather(*(self._start(self._new_host(it)) for it in self._slots[:3]))
                for fault in faults:
                    await self._inject(fault)
                    self.counts.update(["faults", fault])
                    print(f"{self.counts['faults']}: {fault}", file=sys.stderr)
                    await self._wait_for_writes()
                for caller in self._callers.values():
                    caller.cancel()
        finally:
            await asyncio.gather(*(host.stop() for host in self.hosts))
            await self._proxy.close()

    # -- the hosts ---------------------------------------------------------------------------------

    def _new_host(self, slot: Slot, data_of: Host | None = None) -> Host:
        host = Host(self._directory / f"host-{len(self.hosts) + 1}", slot)
        self.hosts.append(host)
        if data_of is not None:
            shutil.move(data_of.directory / "data", host.directory / "data")
        return host

    async def _start(self, host: Host) -> None:
        await host.start([it.address for it in self._slots if it != host.slot], self._bug)
        self._members.append(host)
        for worker in host.workers:
            self._callers[worker] = self._tasks.create_task(self._call_forever(worker))

    async def _stop(self, host: Host) -> None:
        for worker in host.workers:
            async with worker.turn:
                self._callers.pop(worker).cancel()
        await host.stop()

    def _kill_member(self, host: Host) -> None:
        self._members.remove(host)
        host.kill_member_alone()

    def _operator(self, host: Host) -> Operator:
        return Operator(
            "witnesses", bootstrap=[host.slot.address], key=self._group_key, timeout=PATIENCE
        )

    async def _settle(self) -> tuple[Host, Host]:
        """Wait until every worker uses the leader of three voters. Return it, and a random follower."""
        async with asyncio.timeout(PATIENCE):
            peers = {host.peer: host for host in self._members}
            while True:
                await asyncio.sleep(0.2)
                used = {worker.member for worker in self._callers}
                leader = peers.get(used.pop())
                if not used and leader is not None and await self._leads_all(leader):
                    followers = [host for host in self._members if host is not leader]
                    return leader, self._rng.choice(followers)

    async def _leads_all(self, host: Host) -> bool:
        async with self._operator(host) as operator:
            report = await operator.status(host.slot.address)
        voters = {it.peer for it in report.members if it.role == "voter"}
        return report.leader == host.peer and voters == {it.peer for it in self._members}

    def _isolate(self, host: Host) -> None:
        for other in self._slots:
            self._proxy.cut([(host.slot.name, other.name), (other.name, host.slot.name)])

    # -- the faults --------------------------------------------------------------------------------

    async def _inject(self, fault: str) -> None:
        leader, follower = await self._settle()
        victim = leader if fault.startswith("leader") else follower
        if fault == "frozen-leader":
            await self._freeze_leader()
        elif fault == "deploy":
            await self._rng.choice((leader, follower, follower)).deploy()
            await self._freeze_leader()
        elif fault == "move":
            self._kill_member(victim)
            await self._start(self._new_host(victim.slot, data_of=victim))
            await self._freeze_leader()
            await self._stop(victim)
        elif fault == "voter-change":
            await self._replace(victim, leader)
            await self._freeze_leader()
            await self._stop(victim)
        elif fault.endswith("partition"):
            self._isolate(victim)
            await self._wait_for_writes()
            self._proxy.heal()
        else:
            self._kill_member(victim)
            await self._wait_for_writes()
            await self._stop(victim)
            await self._start(self._new_host(victim.slot, data_of=victim))

    async def _replace(self, voter: Host, leader: Host) -> None:
        """Give a new host the vote of another, whose workers stay."""
        (free,) = {*self._slots} - {host.slot for host in self._members}
        await self._start(self._new_host(free))
        self._kill_member(voter)
        async with self._operator(leader) as operator, asyncio.timeout(PATIENCE):
            while voter.peer in [each.peer for each in (await operator.status()).members]:
                try:
                    await operator.remove(voter.peer)
                except (GroupError, DialError):  # The leader has not noticed the kill yet.
                    await asyncio.sleep(0.2)

    async def _freeze_leader(self) -> None:
        leader, _ = await self._settle()
        idle = [worker for worker in self._callers if worker not in leader.workers]
        async with AsyncExitStack() as turns:
            for worker in idle:
                await turns.enter_async_context(worker.turn)
            await asyncio.gather(*map(self._read, idle))
            leader.signal_member(SUSPEND)
            try:
                self._isolate(leader)
                await self._wait_for_writes()
                before = leader.counts().total()
            finally:
                leader.signal_member(signal.SIGCONT)
            await asyncio.gather(*map(self._read, idle))
        # Its own workers may each have sent it a read before it was deposed.
        arrived = leader.counts().total() - before - len(leader.workers)
        self.counts[AT_DEPOSED_LEADER] += max(arrived, 0)
        self._proxy.heal()

    async def _wait_for_writes(self) -> None:
        """Wait for more writes than can have been in flight."""
        target = self.counts["writes"] + 1 + len(self._callers)
        await _until(lambda: self.counts["writes"] >= target)

    # -- the load ----------------------------------------------------------------------------------

    @property
    def _key(self) -> str:
        """Each fault has its own, because every unknown outcome on a key slows the checker."""
        return str(self.counts["faults"])

    async def _call_forever(self, worker: Worker) -> None:
        while True:
            async with worker.turn:
                await (self._write if self._rng.random() < _WRITE_RATE else self._read)(worker)
            await asyncio.sleep(self._rng.uniform(0, 2 * _THINK_SECONDS))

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


async def run(
    directory: Path, faults: int, kinds: Sequence[str] = FAULTS, seed: int = 0, bug: str = ""
) -> Counter[str]:
    """Inject so many faults of these kinds in turn, check the history, and return the counters."""
    faulted = _Run(directory, seed, bug)
    await faulted.run(list(islice(cycle(kinds), faults)))
    assert_linearizable_and_stale_read_caught(faulted.history.operations())
    counts = sum((host.counts() for host in faulted.hosts), faulted.counts)
    assert counts[WITNESSED] >= _MIN_WITNESSED * counts["reads"], f"few witnessed reads: {counts}"
    is_vacuous = counts["frozen-leader"] and not counts[AT_DEPOSED_LEADER]
    assert not is_vacuous, f"no read has reached a deposed leader: {counts}"
    return counts
