"""The additional workload of `Scenario.floods`: producers that offer more than the group can apply.

Theory of operation
-------------------
A flood begins every few seconds. For a while, each command then costs milliseconds, so that a few hundred
of them are a backlog of seconds. The producers run in members and in new client processes. The
other workloads and the faults go on meanwhile.

A *source* is one handle: a member's `Group` in one process, or a `Client`. Each command has a number of its
own, and the numbers rise in the order of the calls. At the end of the run, `check` compares what each caller
was told with the indices at which the reference model has applied those numbers. The commands stay out of
the history, because the search for a linearization cannot cope with hundreds of concurrent calls.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import count, islice
from typing import Any, Final, NamedTuple

import msgspec

from mosaik.client import Client
from mosaik.errors import MosaikError, Offline, OutcomeUnknown
from mosaik.groups import Group
from mosaik.machines import Map
from mosaik.primitives.session_header import unwrap
from tests.simulation.checks import Property
from tests.simulation.checks.ledger import ClusterLedger
from tests.simulation.checks.reference_map import ReferenceMap
from tests.simulation.checks.reference_office import Action, Call
from tests.simulation.checks.release import Release
from tests.simulation.faults.injector import FaultInjector
from tests.simulation.world.box_office import office_of
from tests.simulation.world.client import SimClient
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["Floods"]

_KEY: Final = "flood"
#: The other workloads have lower numbers.
_FIRST_NUMBER: Final = 2_000_000
# All times are in virtual seconds.
_COMMAND_SECONDS: Final = (0.004, 0.01, 0.02, 0.02)
#: How long the producers start new calls, and how long commands are costly.
_OFFER_SECONDS, _COSTLY_SECONDS = 0.4, 3.0
_POLL_SECONDS: Final = 1.0
#: The least and the most time from one flood to the next.
_GAP_SECONDS: Final = (5.0, 15.0)
#: A longer log would only make a run expensive.
_MAX_FLOODS: Final = 3
_TIMEOUTS: Final = (0.3, 0.6, 1.0, 4.0)
#: A call that fails this long before its timeout was shed. Calls that share a request differ by less.
_SHED_SECONDS: Final = 0.05
#: The producers of one flood, and the rounds in which each offers a burst.
_PRODUCERS: Final = (1, 3)
_ROUNDS: Final = 5
#: A client sheds only once answers have shown it the cost of a command, so it offers for this much longer.
_CLIENT_PERSISTENCE: Final = 3
_BURST: Final = (4, 24)
#: The fraction of the producers that are clients.
_CLIENT_RATE: Final = 0.5
#: These return a backlog or leave it in doubt. A flood adds up to two of those that the scenario has.
_AIMED_FAULTS: Final = ("leadership transfer", "connection reset", "isolate leader", "crash leader")


class _Source(NamedTuple):
    """A handle, with the name and the code of its process."""

    name: str
    handle: Group[Any, Any, Any] | Client[Any, Any, Any]
    release: Release


@dataclass(eq=False)
class _Call:
    """One call, and what its caller was told.

    Attributes:
        member: The peer id of the member through which it went at first, if that is known.
        index: The index that it returned, or 0. That of a batch is not checked.
    """

    source: _Source
    loop: asyncio.AbstractEventLoop
    member: object
    numbers: list[int]
    is_feed: bool
    is_done: bool = False
    error: BaseException | None = None
    index: int = 0

    def __str__(self) -> str:
        return (
            f"the {'feed' if self.is_feed else 'execute'} of {self.numbers} at {self.source.name}"
        )


class Floods:
    """The producers of all floods of a run, and the record of their calls."""

    def __init__(self, world: World, faults: FaultInjector) -> None:
        self._world: Final = world
        self._faults: Final = faults
        self._rng: Final = world.flood_rng
        self._numbers: Final = count(_FIRST_NUMBER)
        self._client_numbers: Final = count(1)
        self._calls: Final[list[_Call]] = []
        self._remaining = 0

    def start(self) -> None:
        """Schedule the floods."""
        self._remaining = _MAX_FLOODS
        self._world.scheduler.after(self._rng.uniform(0, _GAP_SECONDS[0]), self._flood)

    def stop(self) -> None:
        """Begin no further flood, and let commands cost nothing. The backlog remains."""
        self._remaining = 0
        self._end_costs()

    def _end_costs(self) -> None:
        self._world.command_seconds = 0.0

    def _flood(self) -> None:
        world, rng = self._world, self._rng
        if not self._remaining:
            return
        serving = [node for node in world.nodes if node.is_serving and not node.closing]
        if not (leaders := [node for node in serving if node.is_leader]):
            world.scheduler.after(_POLL_SECONDS, self._flood)
            return
        self._remaining -= 1
        world.command_seconds = rng.choice(_COMMAND_SECONDS)
        world.trace(f"a flood begins, with {world.command_seconds} s for each command")
        world.scheduler.after(_COSTLY_SECONDS, self._end_costs)
        world.scheduler.after(rng.uniform(*_GAP_SECONDS), self._flood)
        if names := [each for each in _AIMED_FAULTS if each in world.scenario.faults]:
            for name in rng.choices(names, k=rng.randint(0, 2)):
                delay = rng.uniform(0, 2 * _OFFER_SECONDS)
                world.scheduler.after(delay, partial(self._faults.inject, name))
        for _ in range(rng.randint(*_PRODUCERS)):
            if rng.random() < _CLIENT_RATE:
                process = SimClient(world, f"f{next(self._client_numbers)}", self._run_client)
                process.release = leaders[0].running_release
                world.client_processes.append(process)
                process.start()
            else:
                self._start_producer(rng.choice((leaders[0], rng.choice(serving))))

    # -- producers ----------------------------------------------------------------------------------

    def _start_producer(self, node: SimNode) -> None:
        assert node.group is not None
        source = _Source(node.name, node.group, node.running_release)
        producers = (self._feed, self._feed, self._open_loop, self._callers, self._batches)
        node.spawn(partial(self._produce, source, self._rng.choice(producers)))

    async def _run_client(self, process: SimClient, client: Client[Any, Any, Any]) -> None:
        """Connect, and then flood together with the application of that member, so that sources meet."""
        source = _Source(process.name, client, process.release)
        await self._await_call(source, 1, _POLL_SECONDS)
        for node in self._world.nodes:
            if node.peer_id == client.member and node.is_serving and not node.closing:
                self._start_producer(node)
        producers = (self._bystander, self._open_loop, self._callers, self._batches)
        await self._produce(source, self._rng.choice(producers))
        self._world.client_processes.remove(process)  # It would be restarted after the faults.
        self._world.scheduler.soon(process.crash)

    async def _produce(
        self, source: _Source, burst: Callable[[_Source, float], Coroutine[Any, Any, None]]
    ) -> None:
        """Start a burst in each round, whether or not the earlier ones have ended."""
        timeout, bursts = self._rng.choice(_TIMEOUTS), list[asyncio.Task[None]]()
        persistence = _CLIENT_PERSISTENCE if isinstance(source.handle, Client) else 1
        for _ in range(persistence * _ROUNDS):
            bursts.append(asyncio.create_task(burst(source, timeout)))
            await asyncio.sleep(_OFFER_SECONDS / _ROUNDS)
        for each in bursts:
            await each

    async def _feed(self, source: _Source, timeout: float) -> None:
        """Feed commands that nobody awaits."""
        for _ in range(self._rng.randint(*_BURST)):
            self._call(source, 1, None)

    async def _open_loop(self, source: _Source, timeout: float) -> None:
        """Start calls first and await them later, as ``gather`` does."""
        calls = [self._call(source, 1, timeout) for _ in range(self._rng.randint(*_BURST))]
        await asyncio.gather(*filter(None, calls), return_exceptions=True)

    async def _callers(self, source: _Source, timeout: float) -> None:
        """Start callers of which each awaits its call at once."""
        timeouts = self._rng.choices((timeout, *_TIMEOUTS), k=self._rng.randint(*_BURST))
        await asyncio.gather(*(self._await_call(source, 1, each) for each in timeouts))

    async def _batches(self, source: _Source, timeout: float) -> None:
        await self._await_call(source, self._rng.randint(*_BURST), timeout)

    async def _bystander(self, source: _Source, timeout: float) -> None:
        """Make a single, patient call. It has no backlog of its own to wait for."""
        await self._await_call(source, 1, max(_TIMEOUTS))

    async def _await_call(self, source: _Source, commands: int, timeout: float) -> None:
        if call := self._call(source, commands, timeout):
            with suppress(MosaikError):
                await call

    def _call(
        self, source: _Source, commands: int, timeout: float | None
    ) -> asyncio.Future[Any] | None:
        """Make and record a call, a ``feed`` if it has no timeout. Return None if the call itself raises."""
        handle, loop = source.handle, asyncio.get_running_loop()
        member = handle.member if isinstance(handle, Client) else self._peer_of(source)
        call = _Call(source, loop, member, [*islice(self._numbers, commands)], timeout is None)
        self._calls.append(call)
        batch = [self._command(source, number) for number in call.numbers]
        future: asyncio.Future[Any]
        try:
            if timeout is None:
                assert isinstance(handle, Group)
                future = handle.feed(batch[0])
            elif commands == 1:
                future = handle.execute(batch[0], timeout=timeout)
            else:
                future = handle.execute_many(batch, timeout=timeout)
        except MosaikError as error:
            self._on_failed(call, error, 0.0)
            return None
        deadline = loop.time() + (timeout or 0.0)
        future.add_done_callback(partial(self._on_done, call, deadline))
        return future

    def _peer_of(self, source: _Source) -> object:
        return next(node.peer_id for node in self._world.nodes if node.name == source.name)

    def _command(self, source: _Source, number: int) -> Any:
        if self._world.scenario.machine:
            return office_of(source.release).command_for(Call(number, 0, Action.LOOK))
        return Map.Insert(_KEY, number)

    def _on_done(self, call: _Call, deadline: float, future: asyncio.Future[Any]) -> None:
        if (error := future.exception()) is not None:
            self._on_failed(call, error, deadline - call.loop.time())
            return
        call.is_done, call.index = True, int(future.result()) if len(call.numbers) == 1 else 0
        self._world.ledger.counts["flood: acknowledged"] += len(call.numbers)

    def _on_failed(self, call: _Call, error: BaseException, remaining: float) -> None:
        """Record a failure that came ``remaining`` seconds before the call's timeout."""
        call.is_done, call.error = True, error
        counts = self._world.ledger.counts
        if not isinstance(error, MosaikError):
            self._world.report_error(error, str(call))
        elif isinstance(error, OutcomeUnknown):
            counts["flood: outcome unknown"] += 1
        elif isinstance(error, Offline) and "max_pending_bytes" in str(error):
            counts["flood: refused"] += 1
        elif isinstance(error, Offline) and remaining > _SHED_SECONDS:
            sender = "client" if isinstance(call.source.handle, Client) else "member"
            counts[f"flood: shed by a {sender}"] += 1

    # -- the end of a run ---------------------------------------------------------------------------

    def check(self) -> None:
        """Compare what the callers were told with the final logs. The group must have recovered."""
        if not self._calls:
            return
        world = self._world
        deadline = world.now + 2 * max(_TIMEOUTS)
        while self._unanswered() and world.now < deadline:
            world.run_for(_POLL_SECONDS)
        logs = [self._indices(cluster) for cluster in world.ledger.clusters.values()]
        for call in self._calls:
            for number in call.numbers:
                self._check_outcome(call, [index for log in logs for index in log[number]])
        for log in logs:
            self._check_order(log)
        calls = self._unanswered()
        detail = f"{len(calls)} calls never completed, for example {calls[:1]}"
        world.ledger.require(not calls, Property.ANSWERED, detail)

    def _unanswered(self) -> list[str]:
        return [str(call) for call in self._calls if not (call.is_done or call.loop.is_closed())]

    def _indices(self, cluster: ClusterLedger) -> defaultdict[int, list[int]]:
        """Return the indices at which a cluster has applied each number."""
        indices = defaultdict[int, list[int]](list)
        if self._world.scenario.machine:
            office = self._world.office(cluster.id)
            office.catch_up()
            indices.update({number: list(each) for number, each in office.outcomes.items()})
            return indices
        decode = msgspec.msgpack.Decoder(Map(str, int).command_type).decode
        for index in ReferenceMap(cluster.committed).results:
            command = decode(unwrap(cluster.committed[index - 1].payload)[1])
            if command.key == _KEY:
                indices[command.value].append(index)
        return indices

    def _check_outcome(self, call: _Call, indices: list[int]) -> None:
        """Require that a command of a call was applied at most once, and as its caller was told."""
        is_true = len(indices) <= 1
        if isinstance(call.error, Offline):
            is_true = not indices
        elif call.is_done and call.error is None:
            # The entry of a feed may be lost with its leader.
            is_true = len(indices) == 1 and call.index in (0, *indices)
            is_true |= call.is_feed and not indices
        if not is_true:
            told = repr(call.error) if call.error else f"index {call.index or 'unknown'}"
            detail = f"{call} got {told}, but a command of it was applied at {indices}"
            self._world.ledger.fail(Property.ACKNOWLEDGED, detail)

    def _check_order(self, log: defaultdict[int, list[int]]) -> None:
        """Require that each source's acknowledged commands are in order, and count those that overtake."""
        ledger = self._world.ledger
        by_source, by_member = defaultdict[int, int](int), defaultdict[object, int](int)
        for call in self._calls:
            if not call.is_done or call.error is not None:
                continue
            source = id(call.source.handle)
            for index in (index for number in call.numbers for index in log[number]):
                if index < by_source[source]:
                    detail = (
                        f"{call} took effect at {index}, and an earlier one at {by_source[source]}"
                    )
                    ledger.fail(Property.ACKNOWLEDGED, detail)
                by_source[source] = index
                if isinstance(call.source.handle, Group):
                    by_member[call.member] = index
                else:
                    ledger.counts["flood: backlog overtaken"] += index < by_member[call.member]
