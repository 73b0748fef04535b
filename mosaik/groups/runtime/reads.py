"""Strong queries of this node: first an index at which a read is linearizable, then the answer.

A query whose read index is refused, as during a leader change, is held and asked again until its timeout. An
index that is confirmed later is as good: it covers everything that was acknowledged before the query began.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from mosaik.errors import GroupTerminated, QueryOffline
from mosaik.groups.results import Pending
from mosaik.groups.runtime.apply import SLICE
from mosaik.groups.runtime.hold import Backoff

__all__ = ["ReadQueue", "run_query"]


def run_query(evaluate: Callable[[Any], Any], query: Any, pending: Pending[Any]) -> None:
    """Has a machine answer a query, unless nobody waits for that any more."""
    if pending.done():
        return
    try:
        result = evaluate(query)
    except (KeyboardInterrupt, SystemExit):
        raise  # meant for the process
    except BaseException as error:  # noqa: BLE001 - the application's own error is its caller's answer
        pending.set_exception(error)
    else:
        pending.set_result(result)


class _Query(NamedTuple):
    query: Any
    pending: Pending[Any]
    evaluate: Callable[[Any], Any]


class _Batch:
    """Questions that were asked in one turn of the loop, and share one round to the leader."""

    __slots__ = ("deadline", "index", "queries", "refusal")

    def __init__(self, queries: list[_Query], deadline: float) -> None:
        self.queries = queries
        self.deadline = deadline
        #: What has to be applied first; unknown until the leader has answered.
        self.index: int | None = None
        #: Why the last attempt was refused, if one was.
        self.refusal = ""


class ReadQueue:
    """Strong queries that are not answered yet.

    Args:
        answer: asks the state machine.
        timeout: seconds that a query may take.
        later: has something called in the event loop's next turn: slow answers must not hold it up together.
    """

    def __init__(
        self,
        evaluate: Callable[[Any], Any],
        timeout: float,
        call_soon: Callable[[Callable[[], None]], object],
    ) -> None:
        self._evaluate = evaluate
        self._timeout = timeout
        self._queued: list[_Query] = []
        self._batches: deque[_Batch] = deque()
        self._by_token: dict[int, list[_Batch]] = {}
        #: Batches that were refused and go with the next attempt.
        self._held: list[_Batch] = []
        self._backoff = Backoff(timeout)
        self._call_soon = call_soon
        self._scheduled = False
        #: Up to where the machine has applied the log.
        self._applied_index = 0

    def due(self, leadership: object) -> float:
        """From when on `start_round` has something to ask of this leader, on the event loop's clock."""
        if self._queued:
            return float("-inf")
        return self._backoff.due(leadership) if self._held else float("inf")

    def pending_results(self) -> list[Pending[Any]]:
        """What the callers of the open queries wait for."""
        batched = (read for batch in self._batches for read in batch.queries)
        return [read.pending for read in (*batched, *self._queued)]

    @property
    def deadline(self) -> float:
        """When `expire` has something to do."""
        return self._batches[0].deadline if self._batches else float("inf")

    def submit(self, query: Any, pending: Pending[Any]) -> None:
        """Takes a query; it goes with the next batch."""
        self._queued.append(_Query(query, pending, self._evaluate))

    def catch_up(self, pending: Pending[None]) -> None:
        """Resolves once this node knows all that was committed before it was called."""

        def do_nothing(_: object) -> None:
            """There is nothing to answer."""

        self._queued.append(_Query(None, pending, do_nothing))

    def start_round(self, token: int, now: float, leadership: object) -> None:
        """Makes a batch of what was asked; it and the held ones are to be confirmed under ``token``."""
        batches, self._held = [batch for batch in self._held if batch.queries], []
        if self._queued:
            batches.append(_Batch(self._queued, now + self._timeout))
            self._batches.append(batches[-1])
            self._queued = []
        self._by_token[token] = batches
        self._backoff.record_attempt(leadership, now)

    def on_confirmed(self, token: int, index: int, applied: int) -> None:
        """A batch may be answered by whoever has applied ``index``."""
        batches = self._by_token.pop(token, ())
        for batch in batches:
            batch.index, batch.refusal = index, ""
        if batches:
            self.on_applied(applied)

    def on_refused(self, token: int, reason: str) -> None:
        """The batches of ``token`` were not confirmed; they are held for the next attempt."""
        for batch in self._by_token.pop(token, ()):
            if batch.queries:
                batch.refusal = reason
                self._held.append(batch)

    def reject_queued(self, reason: str) -> None:
        """What was asked, or is held, cannot even be sent."""
        queued, self._queued = self._queued, []
        held, self._held = self._held, []
        for batch in (*held, _Batch(queued, 0.0)):
            self._fail(batch, reason)

    def reject_all(self, reason: str) -> None:
        """Nothing that was asked can be answered by what is applied from now on."""
        batches, self._batches = self._batches, deque()
        self._by_token.clear()
        for batch in batches:
            self._fail(batch, reason)
        self.reject_queued(reason)

    def on_machine_reset(self) -> None:
        """The machine begins anew: what was applied before answers nothing."""
        self._applied_index = 0

    def on_applied(self, index: int) -> None:
        """This node's machine has applied everything up to ``index``."""
        self._applied_index = index
        if self._batches and not self._scheduled:
            self._run_ready()

    def _run_ready(self) -> None:
        """Answers what may be answered, one question at least, until the time of a turn is over."""
        until = time.perf_counter() + SLICE
        for batch in self._batches:
            if batch.index is None or batch.index > self._applied_index:
                continue
            for count, read in enumerate(batch.queries, 1):
                run_query(read.evaluate, read.query, read.pending)
                if time.perf_counter() > until:
                    batch.queries = batch.queries[count:]
                    self._resume_later()
                    return
            batch.queries = []
        self._batches = deque(batch for batch in self._batches if batch.queries)

    def _resume_later(self) -> None:
        def resume() -> None:
            self._scheduled = False
            self._run_ready()

        if not self._scheduled:
            self._scheduled = True
            self._call_soon(resume)

    def expire(self, now: float) -> None:
        """Gives up on what has waited for too long."""
        while self._batches and self._batches[0].deadline <= now:
            batch = self._batches.popleft()
            cause = f" ({batch.refusal})" if batch.refusal else ""
            self._fail(batch, f"no answer within {self._timeout:g} s{cause}")

    def _fail(self, batch: _Batch, reason: str) -> None:
        queries, batch.queries = batch.queries, []
        for read in queries:
            if not read.pending.done():
                error = f"not answered: {reason}; the query may be repeated"
                read.pending.set_exception(QueryOffline(error, read.query))

    def fail_all(self, error: Callable[[], GroupTerminated]) -> None:
        """Everything unanswered ends with this error."""
        batches, self._batches = self._batches, deque()
        self._by_token.clear()
        queued, self._queued, self._held = self._queued, [], []
        for read in [*queued, *(q for batch in batches for q in batch.queries)]:
            if not read.pending.done():
                read.pending.set_exception(error())
