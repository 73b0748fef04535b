"""The workload of `Scenario.coordination`: real clients of a `KeyValue` group.

Each client process runs all of these at once, through the public handles:

- Gets, puts, deletes and compare-and-swaps, which are recorded for the linearizability checker.
- Increments of a shared counter. Each value names its writer, so the events show which of the
  increments with an unknown outcome were applied.
- Weak reads, which must reflect every revision that the client has seen.
- A lock, an election, a plain lease and keys with a TTL, one after another.
- A watch, which is sometimes slow, and sometimes replaced by a new one that resumes it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from typing import Any, Final

from mosaik.client import Client
from mosaik.coordination import KV, Election, Lease, Lock
from mosaik.coordination.target import cluster_of
from mosaik.errors import (
    Compacted,
    LeaseLost,
    LockUnavailable,
    Offline,
    OutcomeUnknown,
    QueryOffline,
)
from mosaik.groups import Consistency
from mosaik.machines.key_value import (
    Acquire,
    Delete,
    Get,
    GetRevision,
    Grant,
    Put,
    Renew,
    Transaction,
)
from mosaik.primitives.position import Applied, Cursor
from mosaik.state_machine.protocol.events import EventPage, EventRequest, Follower
from mosaik.testing.linearizability import History, Vacuous, check_linearizable
from tests.simulation.checks import Property
from tests.simulation.checks.key_value import Holding
from tests.simulation.world.client import SimClient
from tests.simulation.world.world import World
from tests.testing.linearizability.key_value_model import KeyValueModel
from tests.testing.linearizability.vacuity import assert_not_vacuous

__all__ = ["CoordinationWorkload"]

_KEYS: Final = ("key/a", "key/b", "key/c")
_COUNTER: Final = "counter"
_WATCHED_PREFIXES: Final = ("", "key/", "key/a")
# All times are in virtual seconds.
_TTLS: Final = (1.0, 1.5, 3.0)
_MAX_HOLD_SECONDS: Final = 4.0
_ACQUIRE_TIMEOUTS: Final = (0.0, 2.0, 6.0)
#: Time for the clients to finish after the faults have stopped, and then for all leases to end.
_FINISH_TIMEOUT: Final = 30.0
_POLL_SECONDS: Final = 0.25

#: The errors with which a call may fail while there are faults.
_UNAVAILABLE: Final = (Offline, OutcomeUnknown, QueryOffline, LockUnavailable, LeaseLost)


class CoordinationWorkload:
    """All client processes of a run, and what they have observed.

    Attributes:
        history: The operations on the keys, for the linearizability checker.
        active: Whether the clients are starting new operations.
        increments: The value that each increment tried to write, and whether the client was told
            that it succeeded. None means that the outcome is unknown.
        serial: A source of unique numbers.
    """

    def __init__(self, world: World) -> None:
        self.world: Final = world
        self.history: Final = History()
        self.active = False
        self.increments: Final[dict[bytes, bool | None]] = {}
        self.serial: Final = count(1)
        self._applications: Final[dict[str, _Application]] = {}
        #: The term of the latest command, and when it was applied on the history's clock.
        self._latest = (0, 0)
        self._leader_changes: Final[list[tuple[float, float]]] = []
        world.key_value.on_new_command = self._on_new_command

    def start(self) -> None:
        """Start the client processes."""
        self.active = True
        for number in range(1, self.world.scenario.clients + 1):
            process = SimClient(self.world, f"c{number}", self._run)
            self.world.client_processes.append(process)
            process.start()

    async def _run(self, process: SimClient, client: Client[Any, Any, Any]) -> None:
        application = self._applications[process.name] = _Application(self, process, client)
        await application.run()

    def _on_new_command(self, at: Cursor) -> None:
        (term, then), now = self._latest, self.history.mark()
        if 0 < term < at.term:
            self._leader_changes.append((then, now))
        self._latest = (at.term, now)

    def finish(self) -> None:
        """Check the final state. Call this when the faults have stopped and the group has recovered.

        Raises:
            Violation: A result is wrong, a client does not finish, or a lease does not expire.
        """
        applications = list(self._applications.values())
        self._wait(
            lambda: [each.name for each in applications if not each.is_idle],
            Property.ANSWERED,
            "these clients have calls that never complete",
        )
        reads = [each.read_final_state() for each in applications]
        self._wait(
            lambda: [read for read in reads if not read.done()],
            Property.LIVENESS,
            "the final reads do not complete",
        )
        errors = [error for read in reads if (error := read.exception())]
        self.world.ledger.require(not errors, Property.LIVENESS, f"a final read failed: {errors}")
        self._check_history()
        for read in reads:
            self._check_counter(read.result())
        self._wait(self._leases, Property.LIVENESS, "these leases never expire")
        self._wait(
            lambda: [each.name for each in applications if each.is_missing_events],
            Property.WATCH,
            "these watchers never receive the last events",
        )

    def _wait(self, remaining: Callable[[], list[Any]], which: Property, problem: str) -> None:
        world = self.world
        deadline = world.now + _FINISH_TIMEOUT
        while remaining() and world.now < deadline:
            world.run_for(_POLL_SECONDS)
        world.ledger.require(not remaining(), which, f"{problem}: {remaining()}")

    def _leases(self) -> list[int]:
        machines = [node.key_value for node in self.world.nodes if node.key_value is not None]
        return sorted(
            {lease for machine in machines for lease in machine._store.leases.timers.delays}
        )

    def _check_history(self) -> None:
        ledger, operations = self.world.ledger, self.history.operations()
        failures = check_linearizable(operations, KeyValueModel())
        ledger.require(not failures, Property.LINEARIZABLE, "\n".join(map(str, failures)))
        # One seed may be vacuous by chance, so this is a coverage counter.
        with suppress(Vacuous):
            assert_not_vacuous(
                operations,
                self._leader_changes,
                is_read=lambda each: isinstance(each.input, Get),
                is_exchange=lambda each: isinstance(each.input, Transaction),
            )
            ledger.counts["non-vacuous histories"] += 1

    def _check_counter(self, value: int) -> None:
        written = {each.value for each in self.world.key_value.events if each.key == _COUNTER}
        confirmed = sum(outcome is True for outcome in self.increments.values())
        late = sum(outcome is None and each in written for each, outcome in self.increments.items())
        self.world.ledger.require(
            value == confirmed + late,
            Property.COUNTER,
            f"the counter is {value} after {confirmed} confirmed increments and {late} that were "
            "applied with an unknown outcome",
        )


class _ObservedClient:
    """A `Target` that passes calls to a client, and reports the confirmations of leases."""

    def __init__(self, world: World, client: Client[Any, Any, Any]) -> None:
        self._world: Final = world
        self._client: Final = client

    @property
    def _cluster(self) -> Any:
        return cluster_of(self._client)

    @property
    def _returned(self) -> Any:
        return self._client._returned

    @property
    def node_name(self) -> str:
        return self._client.node_name

    async def execute(self, command: Any, /) -> Applied[Any]:
        return await self._observe(command, self._client.execute(command))

    async def _execute_urgent(self, command: Any, /) -> Applied[Any]:
        return await self._observe(command, self._client._execute_urgent(command))

    async def _observe(self, command: Any, pending: asyncio.Future[Applied[Any]]) -> Applied[Any]:
        pending.add_done_callback(partial(self._on_reply, command, self._world.now))
        # A confirmation binds the group even if the holder has stopped waiting for it.
        done = asyncio.Event()
        pending.add_done_callback(lambda _: done.set())
        await done.wait()
        return pending.result()

    def _on_reply(self, command: object, sent: float, reply: asyncio.Future[Applied[Any]]) -> None:
        if reply.exception() is not None:
            return
        world, applied = self._world, reply.result()
        world.ledger.counts["acknowledged"] += 1
        match command:
            case Grant():
                world.key_value.on_renewed(applied.result, sent)
            case Acquire() if applied.result:
                world.key_value.on_renewed(applied.result.lease, sent)
            case Renew() if applied.result:
                world.key_value.on_renewed(command.lease, sent)
            case _:
                pass

    def query(self, query: Any, consistency: Any = "strong", /) -> Awaitable[Any]:
        return self._client.query(query, consistency)

    def read_events(self, request: EventRequest, /) -> Awaitable[EventPage]:
        return self._client.read_events(request)

    @property
    def _shared_secret(self) -> bytes:
        return self._client._shared_secret

    def _follow_events(
        self, request: EventRequest, timeout: float, follower: Follower, /
    ) -> asyncio.Future[EventPage]:
        return self._client._follow_events(request, timeout, follower)


class _Application:
    """The tasks of one client process.

    Attributes:
        is_idle: Whether all tasks except the watch have ended.
    """

    def __init__(
        self, workload: CoordinationWorkload, process: SimClient, client: Client[Any, Any, Any]
    ) -> None:
        assert process.loop is not None
        self.name: Final = process.name
        self.is_idle = False
        self._workload: Final = workload
        self._world: Final = workload.world
        self._rng: Final = workload.world.rng
        self._record: Final = workload.world.key_value
        self._loop: Final = process.loop
        self._client: Final = client
        self._target: Final = _ObservedClient(workload.world, client)
        self._kv: Final = KV(self._target)
        #: The value that this client last saw in each key. Its next compare-and-swap expects it.
        self._last_seen: Final[dict[str, bytes | None]] = {}
        #: The highest revision in any result.
        self._revision = 0
        self._prefix: Final = self._rng.choice(_WATCHED_PREFIXES)
        #: The revision after which the watcher must receive every event.
        self._watched = max(0, len(self._record.events) - self._rng.randrange(40))

    async def run(self) -> None:
        """Run all tasks. The watch never ends."""

        async def work() -> None:
            steps = (self._use_keys, self._increment, self._read_weakly, self._use_lease)
            await asyncio.gather(*map(self._repeat, steps, (1, 3, 1, 1), strict=False))
            self.is_idle = True

        await asyncio.gather(work(), self._watch())

    async def _repeat(self, step: Callable[[], Awaitable[object]], slowness: float) -> None:
        mean = slowness * self._world.scenario.think_seconds
        while self._workload.active:
            with self._tolerating_outages():
                await step()
            await asyncio.sleep(self._rng.expovariate(1 / mean))

    @contextmanager
    def _tolerating_outages(self) -> Generator[None]:
        try:
            yield
        except _UNAVAILABLE as error:
            self._note(f"error: {type(error).__name__}")

    def _note(self, counter: str, detail: object = "") -> None:
        self._world.ledger.counts[counter] += 1
        self._world.trace(f"{self.name} {counter} {detail}".rstrip())

    def _unique_value(self) -> bytes:
        return b"%d" % next(self._workload.serial)

    # -- keys ---------------------------------------------------------------------------------------

    async def _use_keys(self) -> None:
        """Run one operation, or two at once."""

        async def run_one() -> None:
            kv, key, value = self._kv, self._rng.choice(_KEYS), self._unique_value()
            with self._tolerating_outages():
                match self._rng.choice(("get", "get", "put", "delete", "swap", "swap")):
                    case "get":
                        await self._get(key)
                    case "put":
                        self._saw(await self._recorded(key, Put(key, value), kv.put(key, value)))
                        self._last_seen[key] = value
                    case "delete":
                        await self._recorded(key, Delete(key), kv.delete(key))
                        self._last_seen[key] = None
                    case _:
                        await self._swap(key, self._last_seen.get(key), value)

        await asyncio.gather(*(run_one() for _ in range(self._rng.choice((1, 2)))))

    async def _recorded(self, key: str, request: object, call: Awaitable[Any]) -> Any:
        """Await a call and add it to the history. It stays open if the process is killed."""
        history = self._workload.history
        operation = history.begin(key, request, client=self.name)
        try:
            result = await call
        except Offline, QueryOffline:
            history.discard(operation)
            raise
        history.end(operation, result)
        self._note("operations", f"{request} -> {result}")
        return result

    async def _get(self, key: str) -> bytes | None:
        item = await self._recorded(key, Get(key), self._kv.get(key))
        self._saw(item.revision if item else 0)
        value = self._last_seen[key] = item.value if item else None
        return value

    async def _swap(self, key: str, expected: bytes | None, value: bytes) -> bool:
        request = KeyValueModel.compare_and_swap(key, expected, value)
        return bool(
            await self._recorded(key, request, self._kv.compare_and_swap(key, expected, value))
        )

    async def _increment(self) -> None:
        increments, old = self._workload.increments, await self._get(_COUNTER)
        new = b"%d %b" % (_count_in(old) + 1, self._unique_value())
        increments[new] = None
        try:
            increments[new] = await self._swap(_COUNTER, old, new)
        except Offline:
            increments[new] = False
            raise
        self._world.ledger.counts["increments"] += bool(increments[new])

    def _saw(self, revision: int) -> None:
        self._revision = max(self._revision, revision)

    async def _read_weakly(self) -> None:
        seen = self._revision
        revision = await self._client.query(GetRevision(), Consistency.WEAK)
        self._world.require(
            revision >= seen,
            Property.MONOTONIC_READS,
            f"{self.name} read revision {revision} after it had seen revision {seen}",
        )
        self._saw(revision)
        self._note("weak reads", revision)

    def read_final_state(self) -> asyncio.Task[int]:
        """Start to read every key. The task returns the value of the counter."""

        async def read() -> int:
            for key in _KEYS:
                await self._get(key)
            return _count_in(await self._get(_COUNTER))

        return self._loop.create_task(read())

    # -- leases -------------------------------------------------------------------------------------

    async def _use_lease(self) -> None:
        rng, target = self._rng, self._target
        ttl, timeout = rng.choice(_TTLS), rng.choice(_ACQUIRE_TIMEOUTS)
        kind = rng.choice(("lock", "lock", "election", "lease"))
        # Nothing renews this key, so there are always leases that are about to expire.
        await self._kv.put(f"expiring/{next(self._workload.serial)}", b"", ttl=ttl)
        if kind == "lease":
            lease = await self._kv.lease(ttl)
            self._record.on_holding(self._holding(lease))
        else:
            if kind == "lock":
                lease = await Lock(target, kind, ttl=ttl, timeout=timeout).acquire()
            else:
                election = Election(target, kind, ttl=ttl)
                lease = await election.campaign(self.name.encode(), timeout=timeout)
            self._note("acquisitions", f"{kind}, lease {lease.id}, token {lease.token}")
            self._record.on_acquired(kind, self._holding(lease), lease.token)
        async with lease:
            with suppress(TimeoutError):
                await asyncio.wait_for(lease.lost(), rng.uniform(0, _MAX_HOLD_SECONDS))

    def _holding(self, lease: Lease) -> Holding:
        def is_held() -> bool:
            with self._loop.as_running():
                return not self._loop.dead and lease.is_held

        return Holding(self.name, lease.id, is_held)

    # -- watches ------------------------------------------------------------------------------------

    @property
    def is_missing_events(self) -> bool:
        """Whether there is an event that the watcher has yet to receive."""
        return self._record.next_event(self._prefix, self._watched) is not None

    async def _watch(self) -> None:
        watch = self._kv.watch(self._prefix, since=self._watched)
        while True:
            try:
                event = await anext(watch)
            except QueryOffline:
                continue
            except Compacted:
                self._note("error: Compacted", watch.revision)
                self._record.on_compacted(self.name, watch.revision or 0)
                # Resume near the oldest event that is kept, on either side of it.
                self._watched = max(0, len(self._record.events) - self._rng.randrange(40))
                watch = self._kv.watch(self._prefix, since=self._watched)
                continue
            self._record.on_event(self.name, self._prefix, self._watched, event)
            self._watched = event.revision
            self._note("events watched", event.revision)
            if self._rng.random() < 0.02:
                await asyncio.sleep(self._rng.uniform(0, 3))
            if self._rng.random() < 0.1:
                watch = self._kv.watch(self._prefix, since=watch.revision)


def _count_in(value: bytes | None) -> int:
    return int(value.split()[0]) if value else 0
