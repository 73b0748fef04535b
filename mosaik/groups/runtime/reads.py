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

__all__ = ["Reads", "answer"]


def answer(machine: Callable[[Any], Any], query: Any, pending: Pending[Any]) -> None:
    """Has a machine answer a query, unless nobody waits for that any more."""
    if pending.done():
        return
    try:
        answered = machine(query)
    except (KeyboardInterrupt, SystemExit):
        raise  # meant for the process
    except BaseException as error:  # noqa: BLE001 - the application's own error is its caller's answer
        pending.set_exception(error)
    else:
        pending.set_result(answered)


class _Question(NamedTuple):
    query: Any
    pending: Pending[Any]
    answer: Callable[[Any], Any]


class _Batch:
    """Questions that were asked in one turn of the loop, and share one round to the leader."""

    __slots__ = ("deadline", "index", "questions", "refusal")

    def __init__(self, questions: list[_Question], deadline: float) -> None:
        self.questions = questions
        self.deadline = deadline
        #: What has to be applied first; unknown until the leader has answered.
        self.index: int | None = None
        #: Why the last attempt was refused, if one was.
        self.refusal = ""


class Reads:
    """Strong queries that are not answered yet.

    Args:
        answer: asks the state machine.
        timeout: seconds that a query may take.
        later: has something called in the event loop's next turn: slow answers must not hold it up together.
    """

    def __init__(
        self,
        answer: Callable[[Any], Any],
        timeout: float,
        later: Callable[[Callable[[], None]], object],
    ) -> None:
        self._answer = answer
        self._timeout = timeout
        self._asked: list[_Question] = []
        self._batches: deque[_Batch] = deque()
        self._by_token: dict[int, list[_Batch]] = {}
        #: Batches that were refused and go with the next attempt.
        self._held: list[_Batch] = []
        self._backoff = Backoff(timeout)
        self._later = later
        self._scheduled = False
        #: Up to where the machine has applied the log.
        self._reached = 0

    def due(self, leadership: object) -> float:
        """From when on `gather` has something to ask of this leader, on the event loop's clock."""
        if self._asked:
            return float("-inf")
        return self._backoff.due(leadership) if self._held else float("inf")

    def unanswered(self) -> list[Pending[Any]]:
        """What the callers of the open queries wait for."""
        batched = (question for batch in self._batches for question in batch.questions)
        return [question.pending for question in (*batched, *self._asked)]

    @property
    def deadline(self) -> float:
        """When `expire` has something to do."""
        return self._batches[0].deadline if self._batches else float("inf")

    def ask(self, query: Any, pending: Pending[Any]) -> None:
        """Takes a query; it goes with the next batch."""
        self._asked.append(_Question(query, pending, self._answer))

    def catch_up(self, pending: Pending[None]) -> None:
        """Resolves once this node knows all that was committed before it was called."""

        def known(_: object) -> None:
            """There is nothing to answer."""

        self._asked.append(_Question(None, pending, known))

    def gather(self, token: int, now: float, leadership: object) -> None:
        """Makes a batch of what was asked; it and the held ones are to be confirmed under ``token``."""
        batches, self._held = [batch for batch in self._held if batch.questions], []
        if self._asked:
            batches.append(_Batch(self._asked, now + self._timeout))
            self._batches.append(batches[-1])
            self._asked = []
        self._by_token[token] = batches
        self._backoff.attempt(leadership, now)

    def ready(self, token: int, index: int, applied: int) -> None:
        """A batch may be answered by whoever has applied ``index``."""
        batches = self._by_token.pop(token, ())
        for batch in batches:
            batch.index, batch.refusal = index, ""
        if batches:
            self.applied(applied)

    def refused(self, token: int, reason: str) -> None:
        """The batches of ``token`` were not confirmed; they are held for the next attempt."""
        for batch in self._by_token.pop(token, ()):
            if batch.questions:
                batch.refusal = reason
                self._held.append(batch)

    def refuse_asked(self, reason: str) -> None:
        """What was asked, or is held, cannot even be sent."""
        asked, self._asked = self._asked, []
        held, self._held = self._held, []
        for batch in (*held, _Batch(asked, 0.0)):
            self._fail(batch, reason)

    def refuse_all(self, reason: str) -> None:
        """Nothing that was asked can be answered by what is applied from now on."""
        batches, self._batches = self._batches, deque()
        self._by_token.clear()
        for batch in batches:
            self._fail(batch, reason)
        self.refuse_asked(reason)

    def emptied(self) -> None:
        """The machine begins anew: what was applied before answers nothing."""
        self._reached = 0

    def applied(self, index: int) -> None:
        """This node's machine has applied everything up to ``index``."""
        self._reached = index
        if self._batches and not self._scheduled:
            self._answer_some()

    def _answer_some(self) -> None:
        """Answers what may be answered, one question at least, until the time of a turn is over."""
        until = time.perf_counter() + SLICE
        for batch in self._batches:
            if batch.index is None or batch.index > self._reached:
                continue
            for answered, question in enumerate(batch.questions, 1):
                answer(question.answer, question.query, question.pending)
                if time.perf_counter() > until:
                    batch.questions = batch.questions[answered:]
                    self._go_on_later()
                    return
            batch.questions = []
        self._batches = deque(batch for batch in self._batches if batch.questions)

    def _go_on_later(self) -> None:
        def go_on() -> None:
            self._scheduled = False
            self._answer_some()

        if not self._scheduled:
            self._scheduled = True
            self._later(go_on)

    def expire(self, now: float) -> None:
        """Gives up on what has waited for too long."""
        while self._batches and self._batches[0].deadline <= now:
            batch = self._batches.popleft()
            cause = f" ({batch.refusal})" if batch.refusal else ""
            self._fail(batch, f"no answer within {self._timeout:g} s{cause}")

    def _fail(self, batch: _Batch, reason: str) -> None:
        questions, batch.questions = batch.questions, []
        for question in questions:
            if not question.pending.done():
                error = f"not answered: {reason}; the query may be repeated"
                question.pending.set_exception(QueryOffline(error, question.query))

    def raise_all(self, error: Callable[[], GroupTerminated]) -> None:
        """Everything unanswered ends with this error."""
        batches, self._batches = self._batches, deque()
        self._by_token.clear()
        asked, self._asked, self._held = self._asked, [], []
        for question in [*asked, *(q for batch in batches for q in batch.questions)]:
            if not question.pending.done():
                question.pending.set_exception(error())
