"""The rounds of the run: a fault under load, and then the checks.

A restart would hide a leak, so the first member is never killed. A new version or an addition must restart
it, and therefore comes during the warm-up, which is the first sixth of the run, or after the last sample. The
other deployments pass it over, so it applies the commands of code that it does not have, and leads members
that have other code.

A backfill and a process task begin just before each fault, and in some rounds a purge does too.
"""

import asyncio
import signal
import sys
import time
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import cycle
from typing import Final

import pytest

from mosaik import Client, GroupKey, Operator
from mosaik.errors import GroupError, VersionNotInForce, WrongKey
from mosaik.machines.key_value import Get
from mosaik.state_machine.protocol.calls import Command
from mosaik.testing import Cluster, ClusterNode
from mosaik.testing.processes.process import ProcessEvent
from tests.campaigns.faults import Fault, kill
from tests.campaigns.leased_reads import ON_FOLLOWER, ON_LEADER
from tests.campaigns.workload import FAST, Workload
from tests.campaigns.workloads.endurance import backups, machines, member, purges
from tests.campaigns.workloads.endurance.clients import TIMEOUT, Clients, Site, connect, until
from tests.campaigns.workloads.endurance.journal import KEY_PERIOD
from tests.campaigns.workloads.endurance.machines import CountingLedger, Journal, SortingLedger
from tests.campaigns.workloads.endurance.rows import Scan
from tests.campaigns.workloads.endurance.usage import Children, Usage, measure, trends
from tests.services.purge.people import MARK

# The fractions of the run at which these happen.
_UPGRADE: Final = 1 / 24
_END_OF_WARM_UP: Final = 1 / 6
_ROTATION: Final = 1 / 2
#: The range of a fault's duration in seconds: from below an election timeout to beyond a lock's TTL.
_FAULT_SECONDS: Final = (0.2, 6.0)
#: The rounds from one purge to the next. It is coprime to the cycle of ten faults, so it meets them all.
_PURGE_PERIOD: Final = 3
_ROW_MEMORY: Final = 128 << 10
#: Each purge replaces the page file, so no trend would show pages that are never used again.
_MAX_ROWS_MIB: Final = 4
_READ_LEASE: Final = 0.5
#: A member takes two per second, so these span a trim of its heap.
_MEMORY_READINGS: Final = 24


def configure(cluster: Cluster) -> None:
    """Give the members their stores, the ledger and its backup."""
    for node in cluster:
        node.settings["storage"]["url"] = node.storage.removeprefix("switched+")
        node.settings["storage"] |= {"rows": "file", "row_memory": _ROW_MEMORY}
        _install(machines.Ledger, node)
    backups.configure(cluster)


def _install(build: type[machines.Ledger], node: ClusterNode) -> None:
    node.settings[f"groups.{member.LEDGER}"] = {
        "machine": f"{machines.__name__}:{build.__name__}",
        "key_file": "unused",  # The member derives this group's key.
    }


class Endurance(Workload):
    """Every feature at once. ``large_values`` adds values of up to 1 MiB.

    Attributes:
        samples: Each member's usage at the end of each round after the warm-up.
    """

    name = "endurance"
    machine = f"{machines.__name__}:store"
    consensus = {**FAST, "read_lease": _READ_LEASE, "idempotency_period": KEY_PERIOD}
    snapshots = {"entries": 500}
    wrapper = (sys.executable, "-m", member.__name__)
    runs_alone = "it measures its processes, and one of them must never be killed"
    timeout = TIMEOUT
    round_timeout = 3 * TIMEOUT  # A lock that is never granted has no timeout of its own.

    def __init__(self, *, large_values: bool = False) -> None:
        self._has_large_values: Final = large_values
        self._builds: Final = cycle(machines.BUILDS)
        self._children: Final = Children()
        #: By process, because a restart resets the counter.
        self._witnessed: Final[dict[int, int]] = {}
        #: What the last fault has done.
        self._what = ""

    async def prepare(self, stack: AsyncExitStack) -> None:
        if not self.campaign.seconds:
            raise ValueError("endurance needs a duration; pass --minutes")
        configure(self.cluster)
        self.samples: dict[str, list[Usage]] = {node.name: [] for node in self.cluster}
        self._clients = Clients(len(self.cluster.nodes), self.campaign.seed)
        self.counts = self._clients.counts

    async def open(self, stack: AsyncExitStack) -> None:
        self.campaign.spawn(stack, member.fail_on_unhandled_error())
        self._connections = await stack.enter_async_context(AsyncExitStack())
        await self._connect(self.cluster.key)
        for command in (*self._clients.rows.fill(), self._clients.rows.mark(MARK)):
            await self._execute(command)

    async def faults(self) -> AsyncGenerator[Fault]:
        both = self.cluster.key.successor()
        outages = (
            self._fault("kill", self._kill),
            self._fault("pause", self._pause),
            self._fault("partition", self._partition),
        )
        # More restarts would blur the trends.
        with_deployments = cycle((self._fault("deploy", self._deploy), *outages * 3))
        for fault in self._until(_UPGRADE, cycle(outages)):
            yield fault
        yield self._fault("upgrade", self._upgrade)
        yield self._fault(
            "release", partial(self._release, CountingLedger, CountingLedger.take_stock())
        )
        for fault in self._until(_ROTATION, with_deployments):
            yield fault
        yield self._fault("new key", partial(self._replace_key, both))
        await self._connect(both.keys[0])
        yield self._fault("retired key", self._retire_key)
        for fault in self._until(1, with_deployments):
            yield fault
        # The others have lost their counts in restarts.
        self.counts.update(_progress(self.cluster.nodes[0])["counts"])
        yield self._fault(
            "release", partial(self._release, SortingLedger, SortingLedger.check_sorting())
        )

    async def finish(self) -> None:
        await self._clients.check_window()
        found = trends(self.samples)
        print(f"{'member':<8}{'resource':<12}{'early':>8}{'late':>8}{'limit':>8}", file=sys.stderr)
        for each in found:
            figures = f"{each.early:8.1f}{each.late:8.1f}{each.limit:8.1f}"
            verdict = "flat" if each.is_flat else "GROWS"
            print(f"{each.member:<8}{each.resource:<12}{figures}  {verdict}", file=sys.stderr)
        assert all(each.is_flat for each in found), "a member's usage grows"

    async def _connect(self, key: GroupKey) -> None:
        """Replace the clients and their watches."""
        await self._connections.aclose()
        self._key = key
        self._clients.sites = [connect(self.cluster, node, key) for node in self.cluster]
        for site in self._clients.sites:
            self._connections.push_async_callback(_close, site)
        self.campaign.spawn(self._connections, self._clients.watch())

    async def _execute(self, command: Command[None]) -> None:
        await self._clients.sites[0].ledger.execute(command)

    def _ledger_operator(self) -> Operator:
        cluster, key = self.cluster, self._key.derive(member.LEDGER)
        return Operator(cluster.network, bootstrap=cluster.addresses, key=key, timeout=TIMEOUT)

    def _until(self, fraction: float, faults: Iterator[Fault]) -> Iterator[Fault]:
        while self.campaign.elapsed < fraction * self.campaign.seconds:
            yield next(faults)

    def _fault(self, name: str, disturb: Callable[[], Awaitable[str]]) -> Fault:
        async def inject() -> None:
            amid_work = self._purge_during if self._clients.has_purge else self._interrupt_work
            self._what = await amid_work(disturb)

        return Fault(name, inject)

    @asynccontextmanager
    async def load(self) -> AsyncGenerator[None]:
        self._clients.has_purge = (self.campaign.rounds + 1) % _PURGE_PERIOD == 0
        if self._clients.has_purge:
            purges.check_stored(self.cluster)
        async with self._clients.load():
            yield

    async def warm_up(self) -> None:
        if self._has_large_values:
            await self._clients.check_large_values()
        await asyncio.sleep(self.fault_rng.uniform(1, 3))

    async def recover(self) -> None:
        await self._wait_for_recovery()
        await self._check_witnesses()
        await asyncio.gather(self._clients.check_progress(), asyncio.sleep(1))

    async def check(self) -> None:
        await self._clients.check_window()
        books = await self._clients.check_ledger(self.counts["upgrades"])
        await until(
            lambda: all(_progress(node)["books"] == list(books) for node in self.cluster),
            f"every member has {books}",
        )
        await asyncio.gather(*map(self._check_rows, self.cluster), self._check_backup())
        pids = [node.process.pid for node in self.cluster]
        await until(lambda: not self._children.surplus(pids), "surplus child processes have ended")
        self.counts["child processes seen"] = self._children.count
        usages = list(map(_usage, self.cluster))
        if _END_OF_WARM_UP < self.campaign.elapsed / self.campaign.seconds < 1:
            for samples, usage in zip(self.samples.values(), usages, strict=True):
                samples.append(usage)
        print(
            f"{self.campaign.elapsed:5.0f} s  {self._what:<42}{self.counts['operations']:>8} operations",
            *(
                f"{each.memory:5.1f} MiB {each.descriptors} fds {each.disk:4.1f} MiB"
                for each in usages
            ),
            sep=" | ",
            file=sys.stderr,
        )

    async def _interrupt_work(self, disturb: Callable[[], Awaitable[str]]) -> str:
        await self._clients.start_background_work()
        await asyncio.sleep(self.fault_rng.uniform(0, 1))
        books = await self._clients.sites[0].ledger.query(machines.Ledger.books())
        self.counts["backfills under a fault"] += books.backfills < self.counts["backfills"]
        return await disturb()

    async def _purge_during(self, disturb: Callable[[], Awaitable[str]]) -> str:
        """Delete the marked value, purge it through a fault, and store it again for the next purge."""

        async def count_and_disturb() -> str:
            self.counts["purges under a fault"] += not purge.done()
            return await disturb()

        await self._execute(self._clients.rows.mark(None))
        begun = asyncio.Event()
        with self._clients.journal.purging():
            async with self._ledger_operator() as operator, asyncio.TaskGroup() as tasks:
                purge = tasks.create_task(purges.purge(operator, begun))
                await begun.wait()
                what = await self._interrupt_work(count_and_disturb)
        await asyncio.to_thread(purges.check_erased, self.cluster)
        await self._execute(self._clients.rows.mark(MARK))
        self.counts["purges"] += 1
        return f"{what} in a purge"

    async def _check_rows(self, node: ClusterNode) -> None:
        before = len(_events(node, "scan"))
        node.process.send_signal(signal.SIGUSR2)
        await until(lambda: len(_events(node, "scan")) > before, f"{node.name} has read its rows")
        event = _events(node, "scan")[-1]
        self._clients.journal.check(node.name, Journal(*event["journal"]))
        scan = Scan(*event["scan"])
        self._clients.rows.check(node.name, scan, self.counts["backfills"])
        self.counts["rows compared"] += scan.rows
        size = measure(node.process.pid, node.data_dir / "pages").disk
        assert size < _MAX_ROWS_MIB, f"the rows of {node.name} take {size:.1f} MiB"

    async def _check_backup(self) -> None:
        clients = self._clients
        # This command changes nothing, and its index follows all the work of the round.
        index = int(await clients.sites[0].ledger.execute(machines.Ledger.annotate({})))
        state = await backups.read_state(self.cluster, index)
        clients.rows.check("the backup", backups.scan_of(state), self.counts["backfills"])
        clients.journal.check("the backup", backups.journal_of(state))
        self.counts["backups compared"] += 1

    async def _check_witnesses(self) -> None:
        """Wait for a witnessed read of the store. A stale one fails the check of its window."""

        def count() -> int:
            for node in self.cluster:
                self._witnessed[node.process.pid] = _progress(node)["witnessed"]
            return sum(self._witnessed.values())

        if "://" in self.cluster.nodes[0].storage:  # A log on a database server has no witnesses.
            return
        before = count()
        await until(lambda: count() > before, "a read of the store is witnessed")
        self.counts["witnessed reads"] = count()

    async def _wait_for_recovery(self) -> None:
        """Wait until each member has a new item from every member's stream, and reads under a lease again."""
        cluster, now = self.cluster, time.monotonic()

        def hears_all(node: ClusterNode) -> bool:
            heard = [at for at in _progress(node)["heard"].values() if at > now]
            return len(heard) == len(cluster.nodes)

        await until(lambda: all(map(hears_all, cluster)), "every member hears every producer")
        await asyncio.gather(*map(self._check_lease, cluster))
        await cluster.wait_online(timeout=TIMEOUT)

    async def _check_lease(self, node: ClusterNode) -> None:
        """Read until a member answers under a lease. On a busy machine, the load's reads are too rare."""
        before = _leased_reads(node)
        deadline = time.monotonic() + TIMEOUT
        while _leased_reads(node) == before:
            assert time.monotonic() < deadline, f"{node.name} has served no read under a lease"
            await self._clients.read_through(node)
            await asyncio.sleep(0.01)

    async def _choose_victim(self, among: tuple[ClusterNode, ...]) -> tuple[ClusterNode, str]:
        leader = await self.cluster.leader(timeout=TIMEOUT)
        role = "leader"
        if self.fault_rng.random() < 0.5:  # That one runs the tasks and backfills.
            leader, role = max(self.cluster, key=_last_term_as_ledger_leader), "ledger"
        victim = (
            leader
            if leader in among and self.fault_rng.random() < 0.5
            else self.fault_rng.choice(among)
        )
        return victim, f"{victim.name} ({role if victim is leader else 'other'})"

    async def _kill(self) -> str:
        victim, name = await self._choose_victim(self.cluster.nodes[1:])
        await asyncio.gather(self._clients.fail_command(), kill(victim))
        await asyncio.sleep(self.fault_rng.uniform(*_FAULT_SECONDS))
        await victim.start(timeout=TIMEOUT)
        return f"killed {name}"

    async def _pause(self) -> str:
        victim, name = await self._choose_victim(self.cluster.nodes)
        await self._isolate(victim.pause, victim.resume)
        return f"paused {name}"

    async def _partition(self) -> str:
        victim, name = await self._choose_victim(self.cluster.nodes)
        await self._isolate(lambda: self.cluster.partition([victim]), self.cluster.heal)
        return f"cut off {name}"

    async def _isolate(self, begin: Callable[[], None], end: Callable[[], None]) -> None:
        """Inject a fault while a failing command is on its way, and undo it."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._clients.fail_command())
            await asyncio.sleep(self.fault_rng.uniform(0, 0.01))
            begin()
            await asyncio.sleep(self.fault_rng.uniform(*_FAULT_SECONDS))
            end()

    async def _upgrade(self) -> str:
        await _roll_out(machines.LedgerV2, self.cluster.nodes)
        self.counts["upgrades"] += 1
        return "upgraded the application"

    async def _release(self, build: type[machines.Ledger], added: Command[bool]) -> str:
        """Roll out additions. Their command is refused until the last member has them, and then succeeds."""
        cluster, key = self.cluster, self._key.derive(member.LEDGER)
        await _roll_out(build, cluster.nodes[1:])
        async with Client(
            cluster.network, bootstrap=cluster.addresses, key=key, machine=build(), timeout=TIMEOUT
        ) as client:
            with pytest.raises(VersionNotInForce):
                await client.execute(added)
            await _roll_out(build, cluster.nodes[:1])
            async with asyncio.timeout(TIMEOUT):
                while True:
                    with suppress(VersionNotInForce):
                        assert (await client.execute(added)).result, "an index is wrong"
                        break
                    await asyncio.sleep(0.1)
        self.counts["releases with additions"] += 1
        self.counts["indexes built"] += 1
        self.counts["renames"] += issubclass(build, SortingLedger)
        return f"released {build.__name__}"

    async def _deploy(self) -> str:
        """Change the body of a command without a new version, and see the new one run."""
        nodes = self.cluster.nodes[1:]
        build, fee = next(self._builds)
        await _roll_out(build, nodes)
        async with asyncio.timeout(TIMEOUT), self._ledger_operator() as operator:
            # Only the leader's code runs, and the restarts tend to leave the first member in the lead.
            while await self._clients.add(self._clients.sites[0]) != fee:
                with suppress(GroupError):
                    await operator.transfer_leadership(self.fault_rng.choice(nodes).peer)
        self.counts["renames" if issubclass(build, SortingLedger) else "renames rolled back"] += 1
        return f"deployed {build.__name__}"

    async def _replace_key(self, both: GroupKey) -> str:
        (path := self.cluster.directory / "group.key").unlink()
        both.write_file(path)
        for node in self.cluster:
            node.process.send_signal(signal.SIGHUP)
            await node.wait_for_event("key replaced", timeout=TIMEOUT)
        return "added a new key"

    async def _retire_key(self) -> str:
        node = await self.cluster.leader(timeout=TIMEOUT)
        node.process.send_signal(signal.SIGUSR1)
        event = await node.wait_for_event("key retired", timeout=TIMEOUT)
        assert not event["removed"], f"the rotation removed {event['removed']}"
        old = self.cluster.client(machine=machines.store())
        try:
            await old.query(Get("any"))
        except WrongKey:
            self.counts["key rotations"] += 1
            return "retired the old key"
        finally:
            await old.close()
        raise AssertionError("the old key still opens the group")


async def _roll_out(build: type[machines.Ledger], nodes: tuple[ClusterNode, ...]) -> None:
    for node in nodes:
        await node.stop(timeout=TIMEOUT)
        _install(build, node)
        await node.start(timeout=TIMEOUT)
        await node.wait_online(timeout=TIMEOUT)
        await node.wait_for_event("ledger online", timeout=TIMEOUT)


async def _close(site: Site) -> None:
    await asyncio.gather(site.keys.close(), site.ledger.close())


def _leased_reads(node: ClusterNode) -> int:
    counts = Counter[str](_progress(node)["counts"])
    return counts[ON_LEADER] + counts[ON_FOLLOWER]


def _events(node: ClusterNode, name: str) -> list[ProcessEvent]:
    assert node.is_running, f"{node.name} exited on its own; see its log"
    return [each for each in node.process.events if each["event"] == name]


def _last_term_as_ledger_leader(node: ClusterNode) -> int:
    terms: list[int] = [
        each["term"] for each in _events(node, "ledger leader") if each["is_leader"]
    ]
    return max(terms, default=0)


def _usage(node: ClusterNode) -> Usage:
    readings = [each["mib"] for each in _events(node, "memory")]
    return measure(node.process.pid, node.data_dir, readings[-_MEMORY_READINGS:])


def _progress(node: ClusterNode) -> ProcessEvent:
    """Return a member's latest report."""
    assert node.is_running, f"{node.name} exited on its own; see its log"
    reports = (each for each in reversed(node.process.events) if each["event"] == "progress")
    none_yet: ProcessEvent = {"books": [], "heard": {}}
    return next(reports, none_yet)
