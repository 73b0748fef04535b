"""`Submission`, which holds commands that are submitted together, and the reporting of their outcomes.

The replica keeps its books per submission, not per command. Submissions differ in the function that
receives their outcomes:

* `resolve_executions` serves consecutive calls of ``execute``, which share a submission. Each has a future.
* `resolve_feeds` serves consecutive calls of ``feed`` in the same way. The two kinds never share a
  submission.
* `resolve_each` serves one of the library's own commands, which nobody needs to await.
* `resolve_whole` serves one call of ``execute_many`` or ``feed_many``, with one future.
* The connection of a client has its own function, which replies without futures.
* So has this node's session (`session`), which retries the submissions of ``execute`` and ``execute_many``.

Only a submission with one outcome for all its commands may be larger than a batch. Any submission may be
accepted in parts. A prefix of its commands is applied, and all the others fail for one reason.

Calls that share a submission are split into two submissions if only some of them may be sent. The others then
still get `Offline`, and not `OutcomeUnknown`, if they fail.
"""

from bisect import bisect_right
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from itertools import accumulate
from typing import Any, Final, NamedTuple

from mosaik._util.pace import Pace
from mosaik.errors import (
    ERROR_RESULTS,
    CodecError,
    MosaikError,
    Offline,
    OutcomeUnknown,
    ResultUnavailable,
    VersionNotInForce,
)
from mosaik.primitives.position import Index, IndexRange, applied_from
from mosaik.protocol.calls.encoded_result import EncodedResult
from mosaik.protocol.calls.results import Pending, resolve_batch
from mosaik.protocol.calls.sender_rules import SenderRules
from mosaik.protocol.calls.trust import Account
from mosaik.protocol.calls.unawaited import report_unawaited
from mosaik.protocol.reports.activity import Counters
from mosaik.replica.requests.counting import count_results
from mosaik.state_machine.values.shapes import ATOMS

#: The most commands in a batch. A leader can append this many in one turn without stalling its loop.
MAX_BATCH_COMMANDS: Final = 512
#: The most bytes in a batch, unless a single command is larger.
MAX_BATCH_BYTES: Final = 512 * 1024
#: The most bytes of calls that share a submission. Only the first of them is checked against a limit.
_MAX_JOINED_BYTES: Final = 256 * 1024
#: The sources of commands. Each client is one too, unless its commands are `SHARED` with other clients'.
RENEWALS: Final = "renewals of leases"
ETCD_RENEWALS: Final = "renewals of leases through the etcd port"
LIBRARY: Final = "timers, tasks and the library's other commands"
APPLICATION: Final = "application"
OPERATORS: Final = "operators"
ETCD: Final = "etcd port"
SHARED: Final = "several clients"
#: The results that a call raises.
_REFUSALS: Final = (*ERROR_RESULTS, VersionNotInForce, ResultUnavailable, Offline, OutcomeUnknown)


def count_fitting(payloads: Sequence[bytes], start: int, commands: int, room: int) -> int:
    """Return how many payloads from position ``start`` on still fit into a batch.

    The batch already has ``commands`` commands, and ``room`` bytes left. An empty batch always takes one.
    """
    ends = list(accumulate(map(len, payloads[start : start + MAX_BATCH_COMMANDS - commands])))
    return max(bisect_right(ends, room), 0 if commands else 1)


class Outcomes(NamedTuple):
    """The outcomes of the commands at the positions ``start:stop`` of a submission.

    Attributes:
        first: The log index of the first of them. The others follow it. 0 with an error.
        results: The result of each, as the applier returned it. It may be an `ErrorResult`, a
            `VersionNotInForce`, an `EncodedResult` or an outcome of the session table.
            Empty with an error, and for a feed.
        error: None on success. Otherwise it returns the error for some of these commands: `Offline`,
            `CodecError`, `VersionNotInForce`, `OutcomeUnknown`, `ClusterLost` or `GroupTerminated`.
    """

    start: int
    stop: int
    first: int
    results: Sequence[Any]
    error: Callable[[Sequence[Any]], MosaikError] | None = None


class Submission:
    """Commands that were submitted together. Their outcomes are reported in order, each once.

    Args:
        commands: The commands as the caller passed them. Errors carry them back.
        futures: The futures that are all done when the submission is.
        report: Receives the outcomes. It is called from inside the driver, so it must not raise or submit.
        is_whole: The submission has one outcome for all its commands.
        is_feed: A command succeeds when the leader has appended it, not when it is applied.
        validate: Checks that all nodes can decode some commands from a position on, and returns where
            they end. Checking ten thousand at once would stall the event loop. Nothing is sent until all
            are checked, because one invalid command must reject the whole submission.
        validated: The number of commands that have already been validated.
    """

    #: Adds the session headers to the payloads from a position on, when they are sent.
    wrap: Callable[[int, list[bytes]], list[bytes]] | None = None
    #: True if the queue must send no more of it.
    is_withdrawn = False
    #: The number of the last watch for whose start it is paused, or 0; see `WatchStarts`.
    after_watch = 0
    #: True if the leader has refused it for a reason that does not pass.
    is_refused = False
    #: Counts the outcomes, and how many it has counted. The attempts of a session have none.
    counters: Counters | None = None
    _counted = 0
    #: The submissions of one source keep their order.
    source: Hashable = APPLICATION
    #: Counts its unfinished commands, unless they are the application's.
    account: Account | None = None
    #: What a later call must have in common with it to join it, such as the timeout.
    kind: object = None
    #: True if its commands must go in one batch, so that they get consecutive indices.
    is_indivisible = False
    #: When it was submitted, on the monotonic clock.
    queued_at = 0.0
    #: For the attempt of a session: does the work of `split`.
    on_split: Callable[[int], Submission] | None = None
    #: For the same: fails the submission if it would be late; see `OwnSession`.
    fail_if_late: Callable[[float, Pace, bool], None] | None = None
    #: Why the submission was rejected, or has an unknown outcome.
    reason = ""
    #: The trace context of its commands, if they have one.
    trace = b""

    def __init__(
        self,
        commands: list[Any],
        payloads: list[bytes],
        futures: list[Pending[Any]],
        report: Callable[[Submission, Outcomes], None],
        *,
        is_whole: bool = False,
        is_feed: bool = False,
        validate: Callable[[Sequence[Any], Sequence[bytes], int], int] | None = None,
        validated: int = 0,
    ) -> None:
        self.commands = commands
        self.payloads = payloads
        self.futures = futures
        self._report = report
        self._is_whole = is_whole
        self.is_feed = is_feed
        #: None once all commands are validated and may be sent.
        self.validate = validate
        self._validated = validated
        #: The total size of the payloads, in bytes.
        self.size = sum(map(len, payloads))
        #: The number of commands sent to a leader, and how many of those will never be applied.
        self.sent = self.rejected = 0
        #: The number of commands whose outcome was reported, and the log index of the first.
        self.settled = self.first = 0
        #: True while the submission, and so its source, waits to learn the machine version in force.
        self.is_paused = False
        #: True if later calls of its kind may join, without a check of their machine version.
        self.is_open = False

    @property
    def is_settled(self) -> bool:
        return self.settled >= len(self.payloads)

    def add(self, command: Any, payload: bytes, pending: Pending[Any]) -> bool:
        """Add a command to this unsent submission. Return False if it is full or takes no more commands."""
        size = self.size + len(payload)
        if not self.is_open or size > _MAX_JOINED_BYTES or len(self.payloads) == MAX_BATCH_COMMANDS:
            return False
        self.size = size
        self.commands.append(command)
        self.payloads.append(payload)
        self.futures.append(pending)
        return True

    def split_off(self, count: int) -> Submission:
        """Return the submission to which the first ``count`` commands belong, once the leader appended them.

        That is normally this submission. But calls of ``feed`` that share a submission move to a new one.
        Those calls end when they are appended, so what later happens to their entries must not decide the
        error of the other calls.
        """
        if not self.is_feed or self._is_whole:
            return self
        head = self.cut(count)
        head.sent = count
        self.sent -= count
        return head

    def split(self, count: int) -> Submission:
        """Return the submission to which the next ``count`` commands belong, which are to be sent alone.

        That is a new submission if they are calls that only share this one.
        """
        if self.on_split is not None:
            return self.on_split(count)
        return self.cut(count) if self.is_feed and not self._is_whole else self

    def cut(self, count: int) -> Submission:
        """Move the first ``count`` calls, each of which has its own future, to a new submission."""
        commands, payloads, futures = self.commands, self.payloads, self.futures
        lists = commands[:count], payloads[:count], futures[:count]
        head = Submission(*lists, self._report, is_feed=self.is_feed)
        head.source, head.account, head.counters = self.source, self.account, self.counters
        head.queued_at = self.queued_at
        # An earlier attempt of a session may share the old lists.
        self.commands, self.payloads, self.futures = (
            commands[count:],
            payloads[count:],
            futures[count:],
        )
        self.size -= head.size
        return head

    def validate_more(self) -> bool:
        """Validate more of the commands, if any are left. If one is invalid, fail all and return False."""
        if self.validate is None:
            return True
        try:
            end = self.validate(self.commands, self.payloads, self._validated)
        except CodecError as error:
            invalid = error  # Python unbinds `error` after this block.
            self.fail(lambda: invalid)
            return False
        self._validated = end
        if end >= len(self.commands):
            self.validate = None
        return True

    def on_accepted(self, first: int, count: int) -> None:
        """Record that the leader appended the next ``count`` commands from index ``first`` on."""
        if self.is_feed:
            self.first = self.first or first
            self._settle(Outcomes(self.settled, self.settled + count, first, ()))

    def on_applied(self, first: int, results: Sequence[Any], *, is_repeat: bool = False) -> None:
        """Record that this node's state machine applied the next commands from index ``first`` on.

        With ``is_repeat``, the results are those of other submissions with the same idempotency keys.
        """
        if self.counters is not None and (start := self._counted) < len(self.payloads):
            self._counted += len(results)
            payloads = self.payloads[start : self._counted]
            count_results(self.counters, payloads, results, is_repeat=is_repeat)
        if not self.is_feed:
            self.first = self.first or first
            self._settle(Outcomes(self.settled, self.settled + len(results), first, results))

    def reject(self, reason: str) -> None:
        """Fail the submission because its remaining commands will never be applied."""
        is_in_flight = self.sent - self.rejected > self.settled
        if is_in_flight or (self.settled and (self._is_whole or self.is_feed)):
            # Some commands may be in the log, so `Offline` would be false for the submission as a whole.
            self.mark_unknown(f"only a part of the batch was rejected ({reason})")
        else:
            if self.counters is not None:
                self.counters.proposals_rejected += self._count_rest()
            self.reason = reason
            self._fail(partial(SenderRules.failure, reason, is_in_doubt=False))

    def mark_unknown(self, reason: str) -> None:
        if self.counters is not None:
            self.counters.proposals_unknown += self._count_rest()
        self.reason = reason
        self._fail(partial(SenderRules.failure, reason, is_in_doubt=True))

    def _count_rest(self) -> int:
        counted, self._counted = self._counted, len(self.payloads)
        return self._counted - counted

    def fail(self, error: Callable[[], MosaikError]) -> None:
        self._fail(lambda _: error())

    def _fail(self, error: Callable[[Sequence[Any]], MosaikError]) -> None:
        self._settle(Outcomes(self.settled, len(self.payloads), 0, (), error))

    def _settle(self, outcomes: Outcomes) -> None:
        # A submission that spans batches may have failed while one of them was still in flight.
        if self.settled < len(self.payloads):
            self.settled = outcomes.stop
            if self.account is not None:
                payloads = self.payloads[outcomes.start : outcomes.stop]
                self.account.add(-len(payloads), -sum(map(len, payloads)))
            self._report(self, outcomes)


def resolve_each(submission: Submission, outcomes: Outcomes) -> None:
    """Resolve the future of each command with its own outcome."""
    start, stop, first, results, error = outcomes
    futures = submission.futures[start:stop]
    if error is not None:
        for command, pending in zip(submission.commands[start:stop], futures, strict=True):
            if not pending.done():
                pending.set_exception(error([command]))
        # A whole backlog may fail at once, and its errors would take as much memory again as it does.
        submission.futures[start:stop] = futures[-1:] * len(futures)
        return
    commands = submission.commands[start:stop]
    for pending, applied, result, command in zip(
        futures, applied_from(first), results, commands, strict=False
    ):
        if pending.done():
            continue
        value = result.decode(command) if type(result) is EncodedResult else result
        if type(value) not in ATOMS and isinstance(value, _REFUSALS):
            pending.set_exception(value)
        else:
            applied.result = value
            pending.set_result(applied)


def resolve_executions(submission: Submission, outcomes: Outcomes) -> None:
    """Resolve the futures as `resolve_each` does, and warn of a result that nobody awaits."""
    start, stop, _, _, error = outcomes
    if error is None:  # asyncio itself logs an error that nobody retrieves.
        report_unawaited("execute", submission.futures, submission.commands, start, stop)
    resolve_each(submission, outcomes)


def resolve_feeds(submission: Submission, outcomes: Outcomes) -> None:
    """Resolve the future of each command with the index at which the leader has appended it."""
    start, stop, first, _, error = outcomes
    if error is not None:
        resolve_each(submission, outcomes)
        return
    for index, pending in enumerate(submission.futures[start:stop], first):
        if not pending.done():
            pending.set_result(Index(index))


def resolve_whole(*, many: bool, feed: bool) -> Callable[[Submission, Outcomes], None]:
    """Return the callback that resolves the single future of a submission with its commands' outcomes.

    The future completes with the last command, or with the first one that fails. With ``feed``, it gets no
    results of the state machine, but only a range of indices if ``many``, or else one index.
    """
    results: list[Any] = []

    def report(submission: Submission, outcomes: Outcomes) -> None:
        if not feed and outcomes.error is None:
            report_unawaited("execute_many", submission.futures, submission.commands)
        pending, last = submission.futures[0], outcomes.first + outcomes.stop - outcomes.start - 1
        pairs = zip(
            outcomes.results, submission.commands[outcomes.start : outcomes.stop], strict=False
        )
        results.extend(it.decode(call) if type(it) is EncodedResult else it for it, call in pairs)
        if pending.done() or outcomes.stop < len(submission.payloads):
            return
        if outcomes.error is not None:
            pending.set_exception(outcomes.error(submission.commands))
        elif feed:
            pending.set_result(IndexRange(submission.first, last) if many else Index(last))
        else:
            resolve_batch(pending, submission.first, last, results)

    return report
