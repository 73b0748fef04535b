"""A client's queries, from the wait for a current state to the replies with their results.

A strong (linearizable) query waits for a read barrier (see `Gathering`; thesis §6.4), and then reads the
local state. A weak query does the same if this member is behind the state that the client has already seen.
That is why a client's reads never go back in time. The barrier needs no heartbeat to the other members if
there is a read lease, or a follower's statement of its term (`mosaik.protocol.calls.witness`).

Once a query has been slow, queries leave the steps and wait in the `QueryScheduler`, so that they hold up
neither this client's commands nor those of others. A long query of a `Machine` leaves them for a thread
(`LongQueries`). The client cancels those of both kinds that it no longer awaits.
"""

import asyncio
import time
from collections.abc import Callable, Hashable, Iterator
from functools import partial
from itertools import repeat
from math import inf
from typing import Any, Final

from mosaik.errors import PermissionDenied
from mosaik.primitives.access import Caller
from mosaik.protocol.clients.wire import Outcome, Requests
from mosaik.replica.apply.versions.deferral import QueryDeferred
from mosaik.replica.requests.long_queries import OUTDATED, LongQuery
from mosaik.replica.requests.scheduler import WaitingQuery, scheduler_of
from mosaik.replica.turns import FAST
from mosaik.services.server.admission import authorize, report_if_denied
from mosaik.services.server.calls.outbox import Outbox
from mosaik.services.server.calls.served import ServedGroup
from mosaik.services.server.calls.steps import STEP_CALLS, Steps
from mosaik.state_machine.protocol.long_queries import QueryIsLong
from mosaik.transport.contract import Link

#: The largest query that is decoded only to learn its method, in bytes.
_MAX_PEEKED: Final = 1024


class ClientQueries:
    """Runs one client's queries on a state that is current enough for them.

    ``instance`` tells the client from an earlier one with the same identity, and ``run`` is the
    `ClientConnection.run` of its connection.

    Attributes:
        waiting: The queries that wait in the scheduler, by their ids.
        long: The queries that run on a thread or wait for one, by their ids.
    """

    def __init__(
        self,
        group: ServedGroup,
        link: Link,
        caller: Caller | None,
        steps: Steps,
        outbox: Outbox,
        *,
        instance: Hashable,
        run: Callable[[float], bool],
    ) -> None:
        self._group = group
        self._requests = group.running.requests
        self._host = group.running.host
        self._loaded = group.running.state.loaded
        self._link = link
        self._caller = caller
        self._steps = steps
        self._outbox = outbox
        self._instance = instance
        self._run = run
        self._scheduler = scheduler_of(asyncio.get_running_loop())
        self.waiting: Final[dict[int, WaitingQuery]] = {}
        self.long: Final[dict[int, LongQuery]] = {}
        #: The id of the query whose turn it is.
        self._turn: int | None = None
        self._latest_method: type = object

    def add_weak(self, requests: Requests, ids: list[int], payloads: list[bytes]) -> bool:
        """Queue weak queries. Return False if they need `confirm`, because this member is behind."""
        if self._is_current(requests):
            self._steps.add_calls(self._query, ids, payloads, requests.seen)
        elif self._loaded.value:
            return False
        else:
            resume = partial(self._after_loading, requests, ids, payloads)
            self._steps.add_when_done(self._requests.when_loaded(), resume)
        return True

    def _is_current(self, requests: Requests) -> bool:
        """Return True if this member has loaded its state, and applied all that the client has seen."""
        view = self._group.running.view
        return (
            view is not None
            and self._loaded.value
            and requests.cluster in (b"", view.cluster_id)
            and self._host.applier.applied >= requests.seen
        )

    def _after_loading(
        self,
        requests: Requests,
        ids: list[int],
        payloads: list[bytes],
        loading: asyncio.Future[int],
    ) -> None:
        """Queue weak queries that have waited until this member has loaded its state."""
        if (error := loading.exception()) is not None:
            self._steps.add_each(self._outbox.fail, ids, repeat(error))
        elif self._is_current(requests):
            self._steps.add_calls(self._query, ids, payloads, requests.seen)
        else:
            self.confirm([(ids, payloads)], b"")

    def confirm(self, queries: list[tuple[list[int], list[bytes]]], evidence: bytes) -> None:
        """Queue a frame's queries to run once this member's state is current enough for linearizable reads.

        That is at once if a read lease or the client's ``evidence`` proves it. Otherwise they wait until the
        leader has confirmed the commit index, and this member has applied it.
        """
        applier, total = self._host.applier, 0
        for ids, _ in queries:
            total += len(ids)
        index = self._requests.known_index(evidence, total)
        if 0 < index <= applier.applied and applier.is_readable:
            for ids, payloads in queries:
                self._steps.add_calls(self._query, ids, payloads, index)
        else:
            self._group.gathering.after_barrier(partial(self._pass_barrier, queries), index)

    def _pass_barrier(
        self, queries: list[tuple[list[int], list[bytes]]], barrier: asyncio.Future[int]
    ) -> None:
        error = barrier.exception()
        if self._link.closed:
            return
        for ids, payloads in queries:
            if error is None:
                self._steps.add_calls(self._query, ids, payloads, barrier.result())
            else:
                self._steps.add_each(self._outbox.fail, ids, repeat(error))
        self._steps.serve()

    def _query(self, ids: list[int], payloads: list[bytes], min_index: int) -> None:
        applied = self._host.applier.applied
        if applied < min_index or not (self._host.applier.is_readable and self._loaded.value):
            reason = b"the member is rebuilding its state"
            self._steps.add_each(
                self._outbox.reply, ids, repeat(Outcome.NOT_SERVED), repeat(reason)
            )
            return
        scheduler = self._scheduler
        if scheduler.is_contended and ids[0] != self._turn:
            ids, payloads = self._keep_fast(ids, payloads, min_index)
            if not ids:
                return
        started = scheduler.begin()
        done = self._outbox.succeed_all(
            ids, self._results(ids, payloads), [applied] * len(ids), self._steps.until, self._latest
        )
        if (seconds := time.monotonic() - started) > FAST or scheduler.is_watching:
            # Less than a slice has preceded the last query.
            scheduler.end(self, self._method_of(payloads[done - 1]), seconds, done)
            if seconds > self._group.running.port.settings.election_timeout / 2:
                self._group.stalled.add(self._instance, ids[done - 1], payloads[done - 1], seconds)
        if done < len(ids):
            self._steps.appendleft((self._query, (ids[done:], payloads[done:], min_index)))
        elif done == STEP_CALLS:
            self._steps.until = (
                -inf
            )  # Reply now, so that the client works while the next queries run.

    def _keep_fast(
        self, ids: list[int], payloads: list[bytes], min_index: int
    ) -> tuple[list[int], list[bytes]]:
        """Return the queries that may run at once, and pass the others to the scheduler for slow queries."""
        fast: dict[int, bytes] = {}
        for id_, payload in zip(ids, payloads, strict=True):
            method = self._method_of(payload)
            if self._scheduler.may_run(self, method):
                fast[id_] = payload
            else:
                run = partial(self._take_turn, id_, payload, min_index)
                self.waiting[id_] = WaitingQuery(self, method, run)
                self._scheduler.add(self.waiting[id_])
        return [*fast], [*fast.values()]

    def _method_of(self, payload: bytes) -> type:
        """Return the class of an encoded query, by which the scheduler tells slow queries from fast ones.

        All large or invalid queries count as the class `bytes`.
        """
        if len(payload) > _MAX_PEEKED:
            return bytes
        try:
            query: object = self._group.queries.decode(payload)
        except Exception:  # noqa: BLE001 - the client receives the error when the query runs
            return bytes
        return type(query)

    def _take_turn(self, id_: int, payload: bytes, min_index: int) -> None:
        """Run one query that has waited in the scheduler for slow queries.

        If the client has too many unread replies, the query goes back into this connection's own queue.
        """
        del self.waiting[id_]
        self._steps.appendleft((self._query, ([id_], [payload], min_index)))
        self._turn = id_
        has_more = self._run(-inf)
        self._turn = None
        if has_more:
            self._steps.schedule()

    def cancel(self, ids: list[int]) -> None:
        """Withdraw those of the calls that are `waiting` or `long`, and answer that they were not served."""
        for id_ in ids:
            if (query := self.waiting.pop(id_, None)) is not None:
                self._scheduler.withdraw(query)
            elif (job := self.long.pop(id_, None)) is not None:
                job.answer.cancel()
            else:
                continue
            self._steps.append((self._outbox.reply, (id_, Outcome.NOT_SERVED)))

    def _finish_long(self, id_: int, job: LongQuery, answer: asyncio.Future[Any]) -> None:
        def results() -> Iterator[Any]:
            if isinstance(error := answer.exception(), PermissionDenied):
                report_if_denied(self._group.running, error)
            if job.is_outdated:  # The client would decode the result with the next schema.
                raise QueryDeferred(OUTDATED)
            yield answer.result().result

        if self.long.get(id_) is job:  # Otherwise it was cancelled.
            del self.long[id_]
            self._outbox.succeed_all(
                [id_], results(), [job.index], inf, lambda: job.query.__class__
            )

    def _results(self, ids: list[int], payloads: list[bytes]) -> Iterator[Any]:
        """Yield the result of each query. A query runs only when the caller asks for its result."""
        running, caller, run = self._group.running, self._caller, self._host.gate.query
        decode, limit = self._group.queries.decode, self._group.query_limit
        name = None if caller is None else caller.name
        stalled = self._group.stalled
        for at, payload in enumerate(payloads):
            if stalled.calls:
                stalled.refuse_retry(self._instance, ids[at], payload)
            if limit is not None and len(payload) > limit.light_bytes:
                limit.check(payload)
            query = decode(payload)
            self._latest_method = query.__class__
            authorize(running, caller, query, is_command=False)
            try:
                result = run(query, is_remote=True, caller=name)
            except PermissionDenied as error:
                report_if_denied(self._group.running, error)
                raise
            except QueryIsLong:
                job = self._requests.long_queries.start(query, is_remote=True, caller=name)
                self.long[ids[at]] = job
                self._steps.add_when_done(job.answer, partial(self._finish_long, ids[at], job))
                raise
            yield result

    def _latest(self) -> type:
        """Return the class of the query that has run last."""
        return self._latest_method

    def release(self) -> None:
        """Drop the unanswered queries, because the link has closed."""
        while self.long:
            self.long.popitem()[1].answer.cancel()
        self.waiting.clear()
        self._scheduler.forget(self)
