"""The clients of the run, and the checks of what they see.

The run has rounds of one fault each. A *window* is a set of keys that is used in two consecutive
rounds, and is then checked and deleted. So the checks need bounded time and memory, and each
acknowledged write is read again after the next fault.

A `Client` waits longer than any fault lasts, so an error from one fails the run. The exception is a result
that a purge has dropped before it arrived.
"""

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from itertools import combinations_with_replacement, count
from typing import Any, Final, NamedTuple

import pytest

from mosaik import Client, DuplicateKey, GroupKey, MosaikError, Rejected
from mosaik.coordination import KV, LeaseIsAlive, Lock, LockLease
from mosaik.errors import CommandFailed, LeaseLost, ResultUnavailable
from mosaik.machines.key_value import Delete, Get, Put
from mosaik.state_machine.protocol.events import Event, Item
from mosaik.testing import Cluster, ClusterNode, Recorder
from mosaik.testing.linearizability import assert_linearizable
from mosaik.testing.processes.process import RequestFailed
from mosaik.transport.tls import TlsTransport
from tests.campaigns.witness_files import share_witness_files
from tests.campaigns.workloads.endurance.journal import JournalModel
from tests.campaigns.workloads.endurance.machines import FEES, KEPT_PARCELS, Books, Ledger, store
from tests.campaigns.workloads.endurance.member import LEDGER
from tests.campaigns.workloads.endurance.rows import RowModel
from tests.testing.linearizability.key_value_model import KeyValueModel

__all__ = ["TIMEOUT", "Mirror", "Site", "Clients", "connect", "until"]

#: Seconds after which a call or a wait fails the run.
TIMEOUT: Final = 90.0
_KEYS_PER_WINDOW: Final = 6
_LOCK_TTL: Final = 3.0
#: The sizes in bytes. Those of one round leave room in the store's history for the other events.
_LARGE_VALUES: Final = (64 << 10, 320 << 10, 1 << 20)
_FENCE: Final = "data/fence"
_END_OF_ROUND: Final = "data/end-of-round"
#: The counts that must rise after every fault. Some calls may fail, so no error shows that they stall.
_PROGRESS: Final = (
    "reads through members",
    "writes through members",
    "locks",
    "fenced writes",
    "timers",
    "tasks",
    "writes of rows",
    "repeats",
)


async def until(condition: Callable[[], object], what: str) -> None:
    """Wait for a condition that has no event."""
    deadline = asyncio.get_running_loop().time() + TIMEOUT
    while not condition():
        assert asyncio.get_running_loop().time() < deadline, f"waited in vain until {what}"
        await asyncio.sleep(0.05)


class Mirror:
    """A copy of the store that follows a watch. It checks that no event is lost, repeated or late."""

    def __init__(self) -> None:
        self.revision = 0
        self.items: Final[dict[str, Item]] = {}
        #: The values that were put, by key, until their window is checked.
        self.values: Final[defaultdict[str, set[bytes]]] = defaultdict(set)

    def apply(self, event: Event[bytes | None]) -> None:
        known = self.items.pop(event.key, None)
        assert event.revision >= self.revision, f"{event} came after revision {self.revision}"
        assert event.previous == known, f"{event} does not follow {known}"
        self.revision = event.revision
        if (item := event.item) is None:
            return
        self.items[event.key] = item
        if event.key == _FENCE:
            assert not known or int(known.value) <= int(item.value), f"the token fell: {event}"
        elif event.key != _END_OF_ROUND:
            self.values[event.key].add(item.value)


class Site(NamedTuple):
    """The clients that share one member's side of every partition."""

    node: ClusterNode
    keys: Client[Any, Any, Any]
    ledger: Client[Any, Any, Any]


def connect(cluster: Cluster, node: ClusterNode, key: GroupKey) -> Site:
    """Return new clients with a key. The caller closes them."""
    client = partial(
        Client[Any, Any, Any],
        cluster.network,
        bootstrap=cluster.addresses,
        timeout=TIMEOUT,
        transport=partial(TlsTransport, source=node.settings["network"]["source"]),
    )
    keys, ledger = (
        client(key=key, machine=store()),
        client(key=key.derive(LEDGER), machine=Ledger()),
    )
    share_witness_files(keys, node.data_dir)
    share_witness_files(ledger, node.data_dir)
    return Site(node, keys, ledger)


class Clients:
    """Reads, writes, locks, watches, timers, tasks, rows, indexes, idempotency keys and failing commands.

    Attributes:
        sites: The clients. Set or replace them while there is neither `load` nor `watch`.
        counts: What was done and checked so far.
        rows: What the ledger's accounts must hold.
        journal: What its journal must hold.
        has_purge: Whether the ledger is purged in this round.
    """

    def __init__(self, sites: int, seed: int) -> None:
        self.sites: list[Site] = []
        self.counts: Final[Counter[str]] = Counter()
        self.rows: Final = RowModel(sites, seed)
        self.journal: Final = JournalModel(self.counts, seed)
        self.has_purge = False
        self._dropped_receipts = 0
        self._rng: Final = random.Random(seed)
        self._values: Final = (b"%d" % number for number in count())
        self._mirrors: Final = [Mirror() for _ in range(sites)]
        self._windows: Final = {0: Recorder(key_of=KeyValueModel.key_of)}
        self._totals: Final[list[int]] = []
        self._last_lease: LockLease | None = None

    async def watch(self) -> None:
        """Keep a mirror up to date at each site, until cancelled."""

        async def follow(site: Site, mirror: Mirror) -> None:
            async for event in KV(site.keys).watch(
                "data/", since=mirror.revision, details=True, timeout=TIMEOUT
            ):
                mirror.apply(event)
                self.counts["events"] += 1

        async with asyncio.TaskGroup() as group:
            for each in map(follow, self.sites, self._mirrors, strict=False):
                group.create_task(each)

    @asynccontextmanager
    async def load(self) -> AsyncGenerator[None]:
        """Open a window, and keep every site busy during the block."""
        self._windows[max(self._windows) + 1] = Recorder(key_of=KeyValueModel.key_of)
        is_running = True

        async def repeat(call: Callable[[Site], Awaitable[None]], site: Site) -> None:
            while is_running:
                await call(site)
                await asyncio.sleep(self._rng.uniform(0, 0.05))  # leave the processor to the nodes

        # One task only reads, so that a blocked write does not keep it from a deposed leader.
        calls = (
            self._read,
            self._write,
            self._ask_member,
            self._book,
            self._record,
            self._hold_lock,
        )
        async with asyncio.TaskGroup() as tasks:
            for site in self.sites:
                for call in calls:
                    tasks.create_task(repeat(call, site))
            yield
            is_running = False

    async def check_progress(self) -> None:
        """Wait, under `load`, until each kind of call has succeeded again."""
        before = self.counts.copy()

        def has_risen(name: str) -> bool:
            return self.counts[name] > before[name]

        for name in _PROGRESS:
            await until(partial(has_risen, name), f"there are new {name}")

    def _choose_key(self) -> tuple[Recorder, str]:
        window = self._rng.choice(list(self._windows))
        return self._windows[window], self._rng.choice(_keys_of(window))

    def _choose_command(self, key: str) -> object:
        draw, item = self._rng.random(), self._mirrors[0].items.get(key)
        if draw < 0.4:
            expected = None if item is None else item.value
            return KeyValueModel.compare_and_swap(key, expected, next(self._values))
        return Put(key, next(self._values)) if draw < 0.9 else Delete(key)

    async def _read(self, site: Site) -> None:
        recorder, key = self._choose_key()
        await recorder.query(site.keys, Get(key), client=f"reader at {site.node.name}")

    async def read_through(self, node: ClusterNode) -> None:
        """Add a read through a member's own handle to the history."""
        recorder, key = self._choose_key()
        with suppress(MosaikError):
            await recorder.query(node, Get(key), client=f"lease check at {node.name}")

    async def _write(self, site: Site) -> None:
        recorder, key = self._choose_key()
        command = self._choose_command(key)
        await recorder.execute(site.keys, command, client=f"writer at {site.node.name}")

    async def _ask_member(self, site: Site) -> None:
        """Use the member's own handle, which fails while the member is down or cut off."""
        recorder, key = self._choose_key()
        with suppress(MosaikError):
            if self._rng.random() < 0.5:
                await recorder.query(site.node, Get(key), client=site.node.name)
                self.counts["reads through members"] += 1
            else:
                await recorder.execute(site.node, self._choose_command(key), client=site.node.name)
                self.counts["writes through members"] += 1

    @contextmanager
    def _unless_purged(self) -> Generator[None]:
        """In a round with a purge, accept that an applied command has no result."""
        try:
            yield
        except ResultUnavailable:
            if not self.has_purge:
                raise
            self.counts["results purged"] += 1

    async def add(self, site: Site) -> int | None:
        """Add to the ledger, and return the fee that the leader's code has charged, if that is known."""
        fee: int | None = None
        self._dropped_receipts += 1  # until it arrives
        with self._unless_purged():
            total, fee = (await site.ledger.execute(Ledger.add())).result
            self._totals.append(total)
            self._dropped_receipts -= 1
        self.counts["fees"] += fee or 0
        return fee

    async def _execute(self, site: Site, command: object, counted_as: str) -> None:
        with self._unless_purged():
            await site.ledger.execute(command)
        self.counts[counted_as] += 1

    async def _book(self, site: Site) -> None:
        draw = self._rng.random()
        label = next(self._values).decode()
        if draw < 0.25:
            await self.add(site)
        elif draw < 0.42:
            await self._execute(site, self.rows.change(self.sites.index(site)), "writes of rows")
        elif draw < 0.45:
            await self._execute(site, Ledger.order_weighing(), "process tasks")
        elif draw < 0.65:
            await self._execute(site, Ledger.order([label]), "tasks")
        elif draw < 0.7:
            with self._unless_purged(), pytest.raises(DuplicateKey):
                await site.ledger.execute(Ledger.order([label, label]))
            self.counts["duplicates refused"] += 1
        elif draw < 0.9:
            await self._execute(site, Ledger.arm(self._rng.randrange(3)), "timers")
        else:
            with self._unless_purged(), pytest.raises(Rejected, match="refused on purpose"):
                await site.ledger.execute(Ledger.refuse())

    async def _record(self, site: Site) -> None:
        await self.journal.record(site.ledger)
        await self.journal.repeat(site.ledger)
        await asyncio.sleep(0.1)  # so that the other calls keep their share of the processor

    async def _hold_lock(self, site: Site) -> None:
        try:
            async with Lock(site.keys, "lock", ttl=_LOCK_TTL) as lease:
                self._check_handover(lease)
                # These writes ignore a loss of the lock. The condition must stop them then.
                for _ in range(self._rng.randrange(1, 5)):
                    written = await KV(site.keys).transaction(
                        when=[LeaseIsAlive(lease.id)], then=[Put(_FENCE, b"%d" % lease.token)]
                    )
                    assert written or not lease.is_held, f"{lease.token} was revoked while held"
                    self.counts["fenced writes" if written else "late writes refused"] += 1
                    await asyncio.sleep(0.05)
        except LeaseLost:
            self.counts["locks lost"] += 1

    def _check_handover(self, lease: LockLease) -> None:
        if not lease.is_held:  # The news of the grant took longer than the lease.
            return
        if (last := self._last_lease) is not None:
            assert last.token < lease.token, f"the token fell from {last.token} to {lease.token}"
            assert not last.is_held, f"the tokens {last.token} and {lease.token} overlap"
        self._last_lease = lease
        self.counts["locks"] += 1

    async def start_background_work(self) -> None:
        """Start a backfill and a process task, for the next fault to interrupt."""
        site = self._rng.choice(self.sites)
        await self._execute(site, Ledger.visit_all(), "backfills")
        await self._execute(site, Ledger.order_weighing(), "process tasks")

    async def fail_command(self) -> None:
        """Execute a command that changes the state and raises."""
        site = self._rng.choice(self.sites)
        with pytest.raises(CommandFailed, match="failed on purpose"):
            await site.ledger.execute(Ledger.fail())
        self.counts["failed commands"] += 1
        await self.add(site)

    async def check_large_values(self) -> None:
        """Replace a few large values, and read them at every site."""
        for limit in _LARGE_VALUES:
            # Blocks of equal size would fit each other's holes, and never fragment a heap.
            key, value = (
                f"large/{limit}",
                self._rng.randbytes(limit - self._rng.randrange(limit // 16)),
            )
            await KV(self._rng.choice(self.sites).keys).put(key, value)
            for site in self.sites:
                item = await KV(site.keys).get(key)
                assert (item and item.value) == value, f"{key} has changed"
            self.counts["large values"] += 1

    async def check_window(self) -> None:
        """Check the oldest window through every member and every watch, and delete it."""
        window, store = min(self._windows), KV(self.sites[0].keys)
        recorder = self._windows.pop(window)
        for site in self.sites:
            for key in _keys_of(window):
                await _read_through(site.node, recorder, key)
        operations = recorder.history.operations()
        await asyncio.to_thread(assert_linearizable, operations, KeyValueModel())
        self.counts["operations"] += len(operations)
        self.counts["unknown outcomes"] += sum(each.ended is None for each in operations)

        await store.delete_prefix(f"data/{window}/")
        end = await store.put(_END_OF_ROUND, b"")
        await until(lambda: all(each.revision >= end for each in self._mirrors), "watches catch up")
        commands = (each.command for each in recorder.acknowledged)
        acknowledged = {each.value for each in commands if isinstance(each, Put)}
        for mirror in self._mirrors:
            seen = {value for key in _keys_of(window) for value in mirror.values.pop(key, ())}
            assert acknowledged <= seen, f"a watch missed the values {acknowledged - seen}"

    async def check_ledger(self, migrations: int) -> Books:
        """Check that all work on the ledger took effect once, and no failed command did."""
        ledger, before = self.sites[0].ledger, self.counts["additions"]
        dropped, self._dropped_receipts = self._dropped_receipts, 0
        total, timers = before + len(self._totals) + dropped, self.counts["timers"]
        unseen = {*range(before + 1, total + 1)} - {*self._totals}
        assert len(unseen) == dropped, sorted(self._totals)
        self.counts["additions"] = total
        self._totals.clear()
        tasks, weighings = self.counts["tasks"], self.counts["process tasks"]
        backfills = self.counts["backfills"]
        async with asyncio.timeout(TIMEOUT):
            while (books := await ledger.query(Ledger.books())).fired < timers or (
                books.migrations < migrations
                or books.shipped < tasks
                or books.weighed < weighings
                or books.backfills < backfills
            ):
                await asyncio.sleep(0.1)
        parcels = tasks, tasks, min(tasks, KEPT_PARCELS), 0
        if books.fees - self.counts["fees"] in map(
            sum, combinations_with_replacement(FEES, dropped)
        ):
            self.counts["fees"] = books.fees
        work = weighings, sum(range(weighings + 1)), backfills
        expected = Books(total, self.counts["fees"], timers, timers, 0, migrations, *parcels, *work)
        assert books == expected, f"{books} after {self.counts}"
        return expected


async def _read_through(node: ClusterNode, recorder: Recorder, key: str) -> None:
    """Read a key until that succeeds. A member's own timeout is shorter than an election may take."""
    async with asyncio.timeout(TIMEOUT):
        while True:
            with suppress(RequestFailed):
                await recorder.query(node, Get(key), client=node.name)
                return
            await asyncio.sleep(0.1)


def _keys_of(window: int) -> list[str]:
    return [f"data/{window}/{slot}" for slot in range(_KEYS_PER_WINDOW)]
