"""Clients that send random map operations and record the results in a history.

A client picks a random node for each call and uses its public `Group` handle. It has one call in
flight at a time: a query, a command or a batch of commands. If the node crashes, the client gets no
response and the operation stays open in the history.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from mosaik.errors import MosaikError, Offline, QueryOffline, ResultUnavailable, VersionNotInForce
from mosaik.groups import AppliedRange, Consistency
from mosaik.machines import Map
from mosaik.primitives.position import Applied
from mosaik.testing.linearizability import History
from tests.simulation.checks import Property
from tests.simulation.checks.reference_map import ReferenceMap
from tests.simulation.checks.results import ResultChecker, WeakRead
from tests.simulation.checks.versions import newest_spec, required_version
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["KEYS", "ONE_SHOT_CLIENT", "ClientRequest", "Clients"]

#: The client id of single requests that a fault sends. This client sends no follow-up request.
ONE_SHOT_CLIENT: Final = -1
KEYS: Final = tuple("abcdefgh")
#: The fraction of commands that use ``execute``. The others go without a session, as those of timers do.
_SESSION_RATE: Final = 0.6
#: The fraction of calls that send a batch of commands.
_BATCH_RATE: Final = 0.08
_MAX_BATCH: Final = 4
#: Virtual seconds after which a command in a session is abandoned.
_SESSION_TIMEOUT: Final = 10.0
_TIMEOUTS: Final = (0.5, 2.0, _SESSION_TIMEOUT)
_POLL_SECONDS: Final = 0.25


class ClientRequest(NamedTuple):
    """One command or query.

    Attributes:
        order: A number that increases with every request of any client.
        operation_id: Its id in the history. None for a weak read, which need not be linearizable.
    """

    input: Any
    order: int
    operation_id: int | None


class _Call(NamedTuple):
    """A call in flight, with one request or a batch of commands.

    Attributes:
        min_index: The lowest index that a read may reflect. For a strong read this is the commit
            index at the time of the call, and for a weak read the node's applied index.
        commit_index: The commit index at the time of the call.
        ahead: The commands outside a session that its process had in flight at that time.
    """

    client: int
    node: SimNode
    requests: Sequence[ClientRequest]
    cluster_id: bytes
    min_index: int
    commit_index: int
    weak: bool = False
    in_session: bool = False
    ahead: Sequence[asyncio.Future[Any]] = ()

    @property
    def order(self) -> int:
        return self.requests[0].order

    @property
    def is_read(self) -> bool:
        return isinstance(self.requests[0].input, Map.Get)


class Clients:
    """All clients of a run.

    Attributes:
        history: The operations and their results, for the linearizability checker.
        results: Compares the results with the committed log.
        started: Whether `start` has been called.
        active: Whether the clients are sending new requests.
        last_order: The order number of the latest request.
    """

    def __init__(self, world: World) -> None:
        self.history: Final = History()
        self.results: Final = ResultChecker(world.ledger)
        self.started = self.active = False
        self.last_order = 0
        self._world: Final = world
        self._rng: Final = world.rng
        #: The value that each client last read for each key. Its next exchange expects that value.
        self._last_read: dict[tuple[int, str], int | None] = {}
        self._in_flight: dict[int, _Call] = {}
        #: By process: its latest commands outside a session.
        self._plain: dict[tuple[str, int], list[asyncio.Future[Any]]] = defaultdict(list)

    def start(self, clients: int) -> None:
        """Start the given number of clients."""
        self.started = self.active = True
        for client in range(clients):
            self._schedule_next(client)

    def stop(self) -> None:
        """Stop sending new requests."""
        self.active = False

    def drain(self) -> list[str]:
        """Run until every call has returned or raised. Describe the calls that never do."""
        deadline = self._world.now + 2 * _SESSION_TIMEOUT
        while self._in_flight and self._world.now < deadline:
            self._world.run_for(_POLL_SECONDS)
        return [f"{call.requests} at {call.node.name}" for call in self._in_flight.values()]

    def check_results(self) -> None:
        """Check all results and all recorded state machines against the committed log."""
        for node in self._world.nodes:
            node.record_machine()
        machines = [state for node in self._world.nodes for state in node.machine_states]
        self.results.check_all(self.history.operations(), machines)

    # -- requests -----------------------------------------------------------------------------------

    def _schedule_next(self, client: int) -> None:
        if client == ONE_SHOT_CLIENT:
            return
        pause = self._rng.expovariate(1 / self._world.scenario.think_seconds)
        self._world.scheduler.after(pause, partial(self._send_next, client))

    def _send_next(self, client: int) -> None:
        if not self.active:
            return
        serving = [node for node in self._world.nodes if node.is_serving]
        if not serving:
            self._schedule_next(client)
            return
        node = self._rng.choice(serving)
        if self._rng.random() < _BATCH_RATE:
            self._send_batch(client, node)
            return
        input_, weak = self._draw_input(client)
        if not node.knows(input_):
            input_ = Map.Insert(input_.key, self.last_order)
        in_session = not isinstance(input_, Map.Get) and self._rng.random() < _SESSION_RATE
        self.send(client, node, input_, weak=weak, in_session=in_session)

    def _draw_input(self, client: int) -> tuple[Any, bool]:
        """Return a random command or query, and whether it is a weak read.

        Every written value is unique, so a read identifies the write that it observed.
        """
        key, roll = self._rng.choice(KEYS), self._rng.random()
        self.last_order += 1
        if roll < 0.25:
            return Map.Get(key), False
        if roll < 0.35:
            return Map.Get(key), True
        if roll < 0.65:
            return Map.Exchange(key, self._last_read.get((client, key)), self.last_order), False
        if roll < 0.7:
            return Map.Remove(key), False
        return Map.Insert(key, self.last_order), False

    def send(
        self,
        client: int,
        node: SimNode,
        input_: Any,
        *,
        weak: bool = False,
        in_session: bool = False,
    ) -> None:
        """Send one command or query to a node."""
        operation_id = None if weak else self.history.begin(input_.key, input_, client=client)
        self.last_order += 1
        request = ClientRequest(input_, self.last_order, operation_id)
        commit_index = len(self._world.ledger.cluster(node.cluster_id).committed)
        min_index = commit_index if isinstance(input_, Map.Get) and not weak else node.applied_index
        # On a busy loop, a command ends long before its callback runs. So only its future can tell.
        plain = self._plain[node.name, node.starts]
        plain[:] = ahead = [each for each in plain if not each.done()]

        def invoke(group: Any) -> asyncio.Future[Any]:
            if isinstance(input_, Map.Get):
                consistency = Consistency.WEAK if weak else Consistency.STRONG
                future: asyncio.Future[Any] = group.query(input_, consistency)
            elif in_session:
                future = group.execute(input_, timeout=self._rng.choice(_TIMEOUTS))
            else:
                group._require_writable()
                plain.append(future := group._requests.execute(input_))
            return future

        call = _Call(
            client,
            node,
            [request],
            node.cluster_id,
            min_index,
            commit_index,
            weak,
            in_session,
            ahead,
        )
        self._start_call(call, invoke)

    def _send_batch(self, client: int, node: SimNode) -> None:
        requests = [self.begin_command(node) for _ in range(self._rng.randint(2, _MAX_BATCH))]
        commands = [request.input for request in requests]
        commit_index = len(self._world.ledger.cluster(node.cluster_id).committed)
        call = _Call(
            client,
            node,
            requests,
            node.cluster_id,
            node.applied_index,
            commit_index,
            in_session=True,
        )
        self._start_call(call, lambda group: group.execute_many(commands, timeout=_SESSION_TIMEOUT))

    def _start_call(self, call: _Call, invoke: Callable[[Any], asyncio.Future[Any]]) -> None:
        loop, group = call.node.loop, call.node.group
        assert loop is not None
        assert group is not None
        self._in_flight[call.order] = call
        with loop.as_running():
            try:
                future = invoke(group)
            except MosaikError:
                del self._in_flight[call.order]
                self.abandon(call.requests, rejected=True)
                self._schedule_next(call.client)
                return
            future.add_done_callback(partial(self._on_response, call))

    def begin_command(self, node: SimNode, command: Any = None) -> ClientRequest:
        """Record the start of a command, a random one by default. ``node`` will send it.

        The caller sends it, and then calls `complete_command` or `abandon`.
        """
        self.last_order += 1
        order = self.last_order
        if command is None:
            key = self._rng.choice(KEYS)
            command = Map.Remove(key) if self._rng.random() < 0.1 else Map.Insert(key, order)
        if not node.knows(command):
            command = Map.Insert(command.key, order)
        operation_id = self.history.begin(command.key, command, client=f"request {order}")
        return ClientRequest(command, order, operation_id)

    # -- responses ----------------------------------------------------------------------------------

    def complete_command(
        self,
        request: ClientRequest,
        node: SimNode,
        applied: Applied[Any],
        *,
        in_session: bool,
        is_repeat: bool = False,
    ) -> None:
        """Record that `node` reported a command as applied, perhaps to a repeat of its key."""
        assert request.operation_id is not None
        self._world.ledger.counts["session commands"] += in_session
        # The commands of a session are ordered among themselves. A repeat has the index of an earlier call.
        source = (
            f"{node.name}{' in its session' * in_session}{f' again {request.order}' * is_repeat}"
        )
        self.results.add_acknowledgement(
            (source, node.starts), request.order, node.cluster_id, request.input, applied
        )
        self.history.end(request.operation_id, applied.result)

    def abandon(self, requests: Iterable[ClientRequest], *, rejected: bool) -> None:
        """Record that requests will never get a result. Unless `rejected`, they may still take effect."""
        for request in requests:
            if request.operation_id is not None:
                (self.history.discard if rejected else self.history.mark_unknown)(
                    request.operation_id
                )

    def require_result_kept(self, node: SimNode, error: BaseException) -> None:
        """Require that a retry got its result. Only a purge drops the small results of a run."""
        committed = self._world.ledger.cluster(node.cluster_id).committed
        is_kept = not isinstance(error, ResultUnavailable) or bool(
            ReferenceMap(committed).sessions.purges
        )
        self._world.ledger.require(is_kept, Property.SESSION_RESULT_KEPT, f"{node.name}: {error}")

    def on_crashed(self, node: SimNode) -> None:
        """Abandon the calls in flight on a node that crashed."""
        for order, call in list(self._in_flight.items()):
            if call.node is node:
                del self._in_flight[order]
                self.abandon(call.requests, rejected=False)
                self._schedule_next(call.client)

    def _on_response(self, call: _Call, future: asyncio.Future[Any]) -> None:
        if self._in_flight.pop(call.order, None) is None:
            return
        node, error = call.node, future.exception()
        if isinstance(error, VersionNotInForce):
            self._on_too_new(call)
        elif error is not None:
            if not isinstance(error, MosaikError):
                self._world.report_error(error, f"{call.requests} at {node.name}")
            self.require_result_kept(node, error)
            self._world.ledger.counts[f"error: {type(error).__name__}"] += 1
            self.abandon(call.requests, rejected=isinstance(error, Offline | QueryOffline))
        elif call.weak:
            key, value = call.requests[0].input.key, future.result()
            self.results.add_weak_read(
                WeakRead(node.name, node.cluster_id, call.min_index, node.applied_index, key, value)
            )
        elif call.is_read:
            self._on_strong_read(call, future.result())
        else:
            self._on_applied(call, future.result())
        self._schedule_next(call.client)

    def _on_too_new(self, call: _Call) -> None:
        """Require that a refused command was still too new when its call began."""
        ledger = self._world.ledger
        ledger.counts["error: VersionNotInForce"] += 1
        version = newest_spec(
            ledger.cluster(call.cluster_id).committed[: call.commit_index]
        ).version
        ledger.require(
            any(required_version(request.input) > version for request in call.requests),
            Property.VERSION_IN_FORCE,
            f"{call.node.name} refused {call.requests}, although version {version} was in force",
        )
        self.abandon(call.requests, rejected=True)

    def _on_strong_read(self, call: _Call, value: int | None) -> None:
        [request], ledger = call.requests, self._world.ledger
        assert request.operation_id is not None
        ledger.counts["strong reads"] += 1
        # This is stricter than the history, which reveals a stale read only after an acknowledged write.
        applied = call.node.applied_index
        ledger.require(
            call.node.cluster_id != call.cluster_id or applied >= call.min_index,
            Property.READ_LINEARIZABLE,
            f"{call.node.name} served a strong read at applied index {applied}, but the commit index "
            f"was {call.min_index} when the read started",
        )
        self._last_read[call.client, request.input.key] = value
        self.history.end(request.operation_id, value)

    def _on_applied(self, call: _Call, applied: Applied[Any] | AppliedRange[Any]) -> None:
        if not call.in_session:
            self._require_no_gap(call)
        if isinstance(applied, AppliedRange):
            self._world.ledger.counts["batches"] += 1
            results = list(
                map(Applied, self._indices(call, applied), applied.results, strict=False)
            )
        else:
            results = [applied]
        for request, result in zip(call.requests, results, strict=True):
            self.complete_command(request, call.node, result, in_session=call.in_session)

    def _indices(self, call: _Call, applied: AppliedRange[Any]) -> list[int]:
        """Return the index of each command of a batch. A leader change may have interrupted it."""
        indices = range(applied.start, applied.end + 1)
        if len(indices) == len(call.requests):
            return list(indices)
        committed = self._world.ledger.cluster(call.node.cluster_id).committed
        reference, first = ReferenceMap(committed), committed[applied.start - 1].session
        assert first is not None
        headers = {
            index: committed[index - 1].session for index in indices if index in reference.results
        }
        return [
            index for index, header in headers.items() if header and header.session == first.session
        ]

    def _require_no_gap(self, call: _Call) -> None:
        """Require that a command fails if it is in flight when an earlier one of its process fails."""
        for error in (each.exception() for each in call.ahead if each.done()):
            self._world.ledger.require(
                error is None or isinstance(error, VersionNotInForce),
                Property.ACKNOWLEDGED,
                f"{call.node.name} applied {call.requests}, which was queued behind a failed command",
            )
