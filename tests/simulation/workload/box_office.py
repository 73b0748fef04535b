"""The workload of `Scenario.machine`: every way to call a `Machine`, with each answer checked by its model.

Each member calls its own handle, and one further process has a `Client`. Calls do not wait for each other,
so an isolated leader keeps running commands that never commit. Each process uses all that its own code has,
whether or not that is in force. The client has either no addition or every one.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from typing import Any, Final

import msgspec

from mosaik.client import Client
from mosaik.errors import (
    BatchRejected,
    ClusterLost,
    CommandFailed,
    Compacted,
    GroupTerminated,
    IdempotencyConflict,
    Offline,
    OutcomeUnknown,
    PermissionDenied,
    QueryOffline,
    Rejected,
    RejectionUnavailable,
    ResultUnavailable,
    VersionNotInForce,
)
from mosaik.groups import Consistency, Group
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.tasks.commands import PauseTasks, RetryTasks
from mosaik.machines.machine.tasks.store import TaskStore
from mosaik.primitives.access import Access
from mosaik.primitives.position import Applied
from mosaik.state_machine.protocol.events import EventRequest
from tests.simulation.checks import Property
from tests.simulation.checks.reference_office import (
    REFUSED,
    Action,
    Call,
    Outcome,
    ReferenceOffice,
    describe_error,
    is_failure,
)
from tests.simulation.checks.release import ALL_ADDITIONS, Addition, Release
from tests.simulation.world.box_office import BoxOffice, office_of
from tests.simulation.world.client import SimClient
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World
from tests.support.probes import machine_host_of

__all__ = ["OfficeWorkload"]

_Member = Group[Any, Any, Any]
_Handle = _Member | Client[Any, Any, Any]

_SEATS: Final = 4
_WEIGHTS: Final = {
    Action.SELL: 40,
    Action.LOOK: 5,
    Action.REFUND: 10,
    Action.REJECT: 10,
    Action.RAISE: 10,
    Action.DONATE: 8,
    Action.NUMBER: 7,
    Action.WAIT: 7,
    Action.BOX: 6,
    Action.SPIN: 1,
    Action.SLEEP: 0.3,
}
_TIMER_RATE: Final = 0.3
#: The fraction of calls that use the added command, and the added argument, in code that has it.
_ADDITION_RATE: Final = 0.15
#: No release has this default.
_TIP: Final = 50
# All times are in virtual seconds.
_TIMEOUTS: Final = (0.5, 2.0, 6.0)
_FINISH_TIMEOUT: Final = 30.0
_POLL_SECONDS: Final = 0.25
#: The errors with which a call may fail while there are faults.
_UNAVAILABLE: Final = (Offline, OutcomeUnknown, QueryOffline, GroupTerminated, ClusterLost)
#: The errors that tell how a command has ended.
_OUTCOMES: Final = (Rejected, CommandFailed, VersionNotInForce, ResultUnavailable)


class OfficeWorkload:
    """All callers of a run. While it is `active`, they start new calls."""

    def __init__(self, world: World) -> None:
        self.active = False
        self._world: Final = world
        self._rng: Final = world.rng
        self._serial: Final = count(1)
        self._calls: Final[dict[asyncio.Task[None], str]] = {}
        #: The commands that were sent under a key, which any process may repeat.
        self._keyed: Final[list[tuple[str, Call]]] = []
        #: By request: the only index at which it may be admitted, or None if it was refused.
        self._promised: Final[dict[int, int | None]] = {}
        #: The requests that the client may have refused without sending them.
        self._refused: Final = set[int]()
        #: Lists of requests that were sent in this order through one handle.
        self._sequences: Final[list[list[int]]] = []
        self._caller_number = 0

    def start(self) -> None:
        """Start the client and the members' calls."""
        self.active = True
        process = SimClient(self._world, "c1", self._run_client)
        process.release = Release(additions=self._rng.choice((Addition.NONE, ALL_ADDITIONS)))
        self._world.ledger.releases[process.peer].add(process.release)
        self._world.client_processes.append(process)
        process.start()
        self._call_member()

    def _call_member(self) -> None:
        if not self.active:
            return
        world, rng = self._world, self._rng
        node = world.random_leader() if rng.random() < 0.3 else world.random_node()
        if node is not None and node.is_serving and not node.closing:
            steps = (*self._common_steps(), self._feed, self._execute_as_caller)
            self._start_on(node, rng.choice(steps))
        rate = world.scenario.clients / world.scenario.think_seconds
        world.scheduler.after(rng.expovariate(rate), self._call_member)

    async def _run_client(self, process: SimClient, client: Client[Any, Any, Any]) -> None:
        while self.active:
            self._start(process.name, partial(self._rng.choice(self._common_steps()), client))
            await asyncio.sleep(self._rng.expovariate(1 / self._world.scenario.think_seconds))

    def _common_steps(self) -> list[Callable[[_Handle], Awaitable[None]]]:
        return [self._execute, self._execute_many, self._execute_with_key, self._read]

    def _start_on(self, node: SimNode, step: Callable[[_Member], Awaitable[None]]) -> None:
        assert node.loop is not None
        assert node.group is not None
        node.loop.call_soon(self._start, node.name, partial(step, node.group))

    def _start(self, name: str, call: partial[Any]) -> None:
        description = f"{call.func.__name__} at {name}"

        async def run() -> None:
            try:
                await call()
            except _UNAVAILABLE as error:
                self._world.ledger.counts[f"error: {type(error).__name__}"] += 1
            except Exception as error:  # reported as a violation
                self._world.report_error(error, description)

        task = asyncio.create_task(run())
        self._calls[task] = description
        task.add_done_callback(self._calls.pop)

    @property
    def _model(self) -> ReferenceOffice:
        """The model of the cluster in use. Any other was abandoned before its first command."""
        clusters = self._world.ledger.clusters.values()
        cluster = max(
            clusters, key=lambda it: (it.abandoned_for is None, len(it.committed)), default=None
        )
        model = self._world.office(cluster.id if cluster else b"")
        model.catch_up()
        return model

    # -- commands -----------------------------------------------------------------------------------

    def _code(self, handle: _Handle) -> type[BoxOffice]:
        if isinstance(handle, Client):
            return office_of(self._world.client_processes[0].release)
        machine = machine_host_of(handle).machine
        assert isinstance(machine, BoxOffice)
        return type(machine)

    def _draw_call(self, handle: _Handle) -> Call:
        rng, additions = self._rng, self._code(handle).release.additions
        action, later = rng.choices(list(_WEIGHTS), list(_WEIGHTS.values()), k=2)
        timer = later if rng.random() < _TIMER_RATE else None
        call = Call(next(self._serial), rng.randrange(_SEATS), action, timer)
        if Addition.COMMAND in additions and rng.random() < _ADDITION_RATE:
            return call._replace(is_resale=True)
        if Addition.ARGUMENT in additions and rng.random() < _ADDITION_RATE:
            return call._replace(tip=_TIP)
        return call

    def _draw_sequence(self, handle: _Handle, most: int) -> list[Call]:
        calls = [self._draw_call(handle) for _ in range(self._rng.randint(1, most))]
        self._sequences.append([each.request for each in calls])
        return calls

    async def _execute(self, handle: _Handle) -> None:
        timeout = self._rng.choice(_TIMEOUTS)
        for call in self._draw_sequence(handle, 3):
            send = partial(handle.execute, self._code(handle).command_for(call), timeout=timeout)
            self._start("a handle", partial(self._expect, handle, call, send))

    async def _execute_many(self, handle: _Handle) -> None:
        calls = self._draw_sequence(handle, 6)
        commands = [self._code(handle).command_for(each) for each in calls]
        try:
            results = list((await handle.execute_many(commands)).results)
        except BatchRejected as error:
            results = error.results
        except ResultUnavailable as error:
            results = [error] * len(calls)
        except Offline:
            self._promised.update({each.request: None for each in calls})
            raise
        for call, result in zip(calls, results, strict=True):
            self._check_outcome(handle, call, result)

    async def _execute_with_key(self, handle: _Handle) -> None:
        """Use a new key, repeat a recent call of any code, or misuse its key for another one."""
        roll, call, code = self._rng.random(), self._draw_call(handle), self._code(handle)
        key = str(call.request)
        if self._keyed and roll < 0.6:
            key, earlier = self._rng.choice(self._keyed[-4:])
            if roll >= 0.1 and earlier.additions in code.release.additions:
                call = earlier
        self._keyed.append((key, call))
        try:
            applied = await handle.execute(code.command_for(call), idempotency_key=key)
        except IdempotencyConflict:
            others = [it for used, it in self._keyed if used == key and self._may_differ(it, call)]
            outcomes = [it for each in others for it in self._model.outcomes[each.request].values()]
            is_taken = not all(map(is_failure, outcomes))
            self._world.require(is_taken, Property.COMMITTED_RUNS, f"the key {key} is not taken")
        except _OUTCOMES as error:
            self._check_outcome(handle, call, error)
        else:
            self._check_outcome(handle, call, applied.result, int(applied))

    def _may_differ(self, first: Call, second: Call) -> bool:
        """Return True unless every release makes the same command of both calls.

        Leaving out the argument is the same as passing its default, unless the group was started with it.
        """
        started = [it for each in self._world.ledger.releases.values() for it in each]
        tips = {it.default if Addition.ARGUMENT in it.additions else None for it in started}
        if Addition.ARGUMENT not in self._model.initial_additions:
            tips.discard(None)
        return first != second or (not first.additions and len(tips) > 1)

    async def _feed(self, group: _Member) -> None:
        async def feed(call: Call) -> None:
            command = self._code(group).command_for(call)
            self._promised[call.request] = int(await group.feed(command))
            self._world.ledger.counts["commands fed"] += 1

        for call in self._draw_sequence(group, 4):
            self._start("a member", partial(feed, call))

    async def _execute_as_caller(self, group: _Member) -> None:
        """Do what a member does for a credential, sometimes right behind its revocation."""
        requests, caller = group._requests, f"caller {self._caller_number}"
        call = self._draw_call(group)
        command = self._code(group).command_for(call)

        async def revoke() -> None:
            group._require_writable()
            await requests.change_access(Access(frozenset([caller])))

        def execute() -> Awaitable[Applied[Any]]:
            group._require_writable()
            if self._rng.random() < 0.5:
                return requests.renew(command, caller)
            return requests.execute_in_session(command, None, None, caller)

        if self._rng.random() < 0.15:
            self._start("a member", partial(revoke))
        if caller in self._model.revoked and self._rng.random() < 0.5:
            self._caller_number += 1
        self._start("a member", partial(self._expect, group, call, execute, caller))

    async def _expect(
        self,
        handle: _Handle,
        call: Call,
        send: Callable[[], Awaitable[Applied[Any]]],
        caller: str = "",
    ) -> None:
        try:
            applied = await send()
        except Offline:
            self._promised[call.request] = None
            raise
        except PermissionDenied:
            is_revoked = caller in self._model.revoked
            self._world.require(is_revoked, Property.COMMITTED_RUNS, f"{caller!r} is not revoked")
            self._promised[call.request] = None
        except _OUTCOMES as error:
            self._check_outcome(handle, call, error)
        else:
            self._check_outcome(handle, call, applied.result, int(applied))

    def _may_lack(self, client: _Handle, call: Call) -> bool:
        """Return True if a call has an addition, or another default than one that the group has recorded."""
        return bool(call.additions) or self._model.had_other_tip(self._code(client).release)

    def _check_outcome(
        self, handle: _Handle, call: Call, result: int | Exception, index: int = 0
    ) -> None:
        """Require that the outcome is committed by now. Errors and batches name no index."""
        counts, model = self._world.ledger.counts, self._model
        committed = model.outcomes[call.request]
        counts["acknowledged"] += 1
        outcome: Outcome
        if isinstance(result, ResultUnavailable | RejectionUnavailable):
            self._check_purged(call, is_applied=isinstance(result, ResultUnavailable))
            return
        if isinstance(result, Exception):
            outcome = describe_error(result)
            counts[f"error: {outcome[0]}"] += 1
        else:
            outcome = result
        self._world.trace(f"request {call.request} -> {outcome}")
        if outcome == REFUSED and isinstance(handle, Client) and self._may_lack(handle, call):
            self._refused.add(call.request)  # A client sends nothing that its member's code lacks.
            return
        self._world.require(
            committed.get(index) == outcome if index else outcome in committed.values(),
            Property.COMMITTED_RUNS,
            f"{call} got {outcome} at index {index or 'unknown'}; committed are {committed}",
        )
        if call.tip is not None and isinstance(outcome, int):
            tip = model.tips[call.request]
            self._world.require(tip == call.tip, Property.COMMITTED_RUNS, f"{call} ran with {tip}")

    def _check_purged(self, call: Call, *, is_applied: bool) -> None:
        """Require that a call without a result has ended that way. A key may have been refused too."""
        model = self._model
        ways = {isinstance(each, int) for each in model.outcomes[call.request].values()}
        if any(each == call for _, each in self._keyed):
            ways.add(False)
        self._world.require(
            bool(model.sessions.purges) and is_applied in ways,
            Property.SESSION_RESULT_KEPT,
            f"{call} has lost its {'result' if is_applied else 'error'}: {model.outcomes[call.request]}",
        )

    # -- queries and watches ------------------------------------------------------------------------

    async def _read(self, handle: _Handle) -> None:
        """Query the whole state, and wait for the events that follow it."""
        world, consistency = self._world, self._rng.choice((Consistency.STRONG, Consistency.WEAK))
        committed = len(self._model.states) - 1
        answer = await handle.query_at(self._code(handle).contents(), consistency)
        contents, index = answer.result, int(answer.state_position)
        world.ledger.counts["queries"] += 1
        world.require(
            consistency is Consistency.WEAK or index >= committed,
            Property.READ_LINEARIZABLE,
            f"a strong query ran at index {index}, although {committed} was committed before",
        )
        model = self._model
        expected = model.contents(index, contents.release) if index < len(model.states) else None
        world.require(
            contents == expected,
            Property.COMMITTED_RUNS,
            f"a query at index {index} saw {contents}; expected {expected}",
        )
        try:
            page = await handle.read_events(EventRequest(since=contents.revision, wait=1.0))
        except Compacted:
            if not self._model.sessions.purges:
                raise
            return
        for event in page.events:
            world.ledger.counts["events watched"] += 1
            token = self._model.events.get(event.revision)
            is_committed = event.value == msgspec.msgpack.encode(token)
            world.require(is_committed, Property.COMMITTED_RUNS, f"{event}; expected {token}")

    # -- the end of a run ---------------------------------------------------------------------------

    def drain(self) -> None:
        """Run until all calls, timers and tasks have ended. The group must have recovered."""
        world = self._world
        deadline = world.now + _FINISH_TIMEOUT
        while self._has_work() and world.now < deadline:
            if (leader := world.random_leader()) is not None and leader.is_serving:
                self._start_on(leader, self._retry_failed_tasks)
            world.run_for(_POLL_SECONDS)
        calls, timers = self._unanswered(), self._model.timers
        world.require(not calls, Property.ANSWERED, f"these calls never complete: {calls}")
        world.require(not timers, Property.LIVENESS, f"these timers never fire: {timers}")
        sales = self._model.tasks.pending
        world.require(not sales, Property.LIVENESS, f"the tasks of these sales never end: {sales}")

    def _has_work(self) -> bool:
        return bool(self._unanswered() or self._model.timers or self._model.tasks.pending)

    async def _retry_failed_tasks(self, group: _Member) -> None:
        """Do what ``mosaik task retry --failed`` does, and resume a function that crashes have paused."""
        runner = runner_of(machine_host_of(group).machine)
        assert runner is not None
        if failed := [each.id for each in TaskStore(runner.rows).failed()]:
            await group._requests.execute(RetryTasks(failed))
        for function in TaskStore(runner.rows).paused():
            await group._requests.execute(PauseTasks(function, is_paused=False))

    def _unanswered(self) -> list[str]:
        return [name for task, name in self._calls.items() if not task.get_loop().is_closed()]

    def check_log(self) -> None:
        """Require that the final log has each request at most once, in order, and where it was promised."""
        ledger, model = self._world.ledger, self._model
        for request, promised in self._promised.items():
            indices = model.outcomes[request].keys()
            # A `feed` that is retried after a purge can learn only the index of its retry.
            is_retry = len(indices) == 1 and any(
                min(indices) < purge < (promised or 0) for purge in model.sessions.purges
            )
            ledger.require(
                indices <= {promised} or is_retry,
                Property.ACKNOWLEDGED,
                f"request {request} was promised index {promised}: {model.outcomes[request]}",
            )
        for request in sorted(self._refused - {call.request for _, call in self._keyed}):
            outcomes = model.outcomes[request]
            detail = f"request {request} was refused: {outcomes}"
            ledger.require({*outcomes.values()} <= {REFUSED}, Property.ACKNOWLEDGED, detail)
        for requests in self._sequences:
            found = [list(model.outcomes[each]) for each in requests]
            indices = [index for each in found for index in each]
            ledger.require(
                indices == sorted(indices) and max(map(len, found)) <= 1,
                Property.ACKNOWLEDGED,
                f"the requests {requests} took effect at {found}",
            )
        committed = {entry.cursor for each in ledger.clusters.values() for entry in each.committed}
        ledger.counts["uncommitted runs"] += len(model.runs.keys() - committed)
