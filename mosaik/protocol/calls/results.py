"""The results of commands and queries, and the futures that deliver results and changes of state."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, Generic, NoReturn, Self, TypeVar

from mosaik.errors import (
    ERROR_RESULTS,
    BatchRejected,
    MosaikError,
    OutcomeUnknown,
    RejectionUnavailable,
    ResultUnavailable,
)
from mosaik.primitives.position import Index, IndexRange
from mosaik.state_machine.values.result_codec import NO_OUTCOME, is_error

R = TypeVar("R")

_NOT_RESULTS: Final = (*ERROR_RESULTS, ResultUnavailable, OutcomeUnknown)


class Consistency(StrEnum):
    """The consistency level of a query.

    A member remembers how far its log is committed, so that it can answer weak queries after a restart
    without a quorum. These members remember nothing, and their weak queries wait for a leader:

    * a new member, and one whose log is in memory or whose store has no watermark, such as a store on a
      server without a data directory;
    * a member whose log was reset, restored from a backup, recovered by force, copied or moved to
      another store;
    * a member whose store has lost the remembered entry, is known to be rolled back, or is untrusted
      after a failed sync.

    The same rules hold for clients and for serializable reads on the etcd port. Without a quorum, a
    client moves to a member that has loaded its state. The reads of a collection never wait, so they
    raise `QueryOffline` at once.

    Attributes:
        WEAK: Read this node's state, at once unless slow queries are waiting. The result may be stale,
            but the read works without a leader. After a join, it waits until the node has replayed what it
            remembers as committed, or else until it has caught up with a leader.
        STRONG: Read linearizably (thesis §6.4). The result reflects every command that was
            acknowledged on any node before the query began.
    """

    WEAK = "weak"
    STRONG = "strong"


class AppliedRange[R](IndexRange):
    """The result of ``execute_many``: a range of log indices and the state machine's results.

    A `Group`'s batch of up to 512 commands and 512 KiB occupies consecutive indices. A larger batch is
    appended in slices, in order. Other entries, such as a membership change, may lie inside the range:
    between two slices, at a point where a change of leader interrupted the batch, and between any two
    commands of a `Client`'s batch. On a `Machine`, other callers' commands may also come between those of a
    batch that has run for 50 ms.

    Attributes:
        results: The state machine's result for each command, in order.
    """

    results: list[R]

    def __new__(cls, start: int, end: int, results: list[R]) -> AppliedRange[R]:
        self = super().__new__(cls, start, end)
        self.results = results
        return self

    def __bool__(self) -> NoReturn:
        raise TypeError(
            "the commands were applied; do not repeat them. But execute_many() returns their range of "
            "indices, which is neither true nor false. Test its .results, as in all(applied.results)"
        )

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.start, self.end, self.results)


@dataclass(frozen=True)
class QueryResultAt(Generic[R]):
    """The result of ``query_at``.

    Attributes:
        result: The state machine's result.
        state_position: The index of the last entry that was applied when the query ran.
    """

    result: R
    state_position: Index

    def __bool__(self) -> NoReturn:
        raise TypeError("what query_at() returns is neither true nor false. Test its .result")


class Pending[T](asyncio.Future[T], Coroutine[Any, Any, T]):
    """The awaitable result of an operation that has already started.

    Awaiting it only waits. Dropping it does not stop the operation, and cancelling it stops only a query. If
    the result of ``execute`` or ``execute_many`` is dropped without being awaited or cancelled, a warning is
    logged.

    It is both a future and a coroutine, so ``asyncio.create_task`` and ``TaskGroup.create_task``
    accept it. ``asyncio.wait`` rejects it, as it rejects every coroutine; wrap it in a task first.
    """

    __slots__ = ("_is_dismissed",)
    #: Exists once a caller has stopped waiting without cancelling; see `mosaik.protocol.calls.unawaited`.
    _is_dismissed: bool

    def set_exception(self, exception: type[BaseException] | BaseException, /) -> None:
        """Fail the future with any exception.

        Two exceptions are wrapped in a `RuntimeError`. Futures reject `StopIteration` (PEP 479),
        and `CancelledError` would make the awaiting task appear to be cancelled.
        """
        if isinstance(exception, StopIteration | asyncio.CancelledError):
            name = type(exception).__name__
            substitute = RuntimeError(f"the operation raised {name}")
            substitute.__cause__ = exception
            exception = substitute
        super().set_exception(exception)

    def remove_done_callback(self, fn: Callable[[Self], object], /) -> int:
        """Remove a callback, as ``asyncio.shield`` does when its caller is cancelled."""
        self._is_dismissed = True
        return super().remove_done_callback(fn)

    # A task calls `send` and `throw`. As methods, they would put a frame into an error's traceback that leads
    # back to the error, and that cycle would keep the command until the next garbage collection.

    @property
    def send(self) -> Callable[[Any], Any]:  # pyright: ignore[reportIncompatibleMethodOverride]
        """Advance one step when a task runs this object as its coroutine."""
        return self.__await__().send

    @property
    def throw(self) -> Callable[..., Any]:  # pyright: ignore[reportIncompatibleMethodOverride]
        """Raise an exception in the task that runs this object. The operation continues."""
        self._is_dismissed = True
        return self.__await__().throw

    def close(self) -> None:
        """Declare that this object will not be awaited, as for a coroutine. The operation continues."""
        self._is_dismissed = True


def result_unreadable(index: int, reason: object, *, is_rejected: bool = False) -> MosaikError:
    """Return the error for a command whose result or error exists, but cannot reach its caller."""
    if is_rejected:
        return RejectionUnavailable(f"not applied: rejected at index {index}. But {reason}")
    message = f"the command was applied at index {index}; do not repeat it. But {reason}"
    return ResultUnavailable(message, index=index)


def result_unavailable(index: int, encoded: bytes, commands: Sequence[Any]) -> MosaikError:
    """Return the error for a retried command that has already run, but whose result is not available.

    ``encoded`` is what was kept of the result: a placeholder, or bytes that cannot be decoded. The error says
    whether the command was applied or rejected, if that is still known.
    """
    if encoded == NO_OUTCOME:
        return OutcomeUnknown(
            f"outcome unknown: the command ran at or before index {index}, but this member no "
            "longer knows whether it was rejected; check before retrying",
            commands,
        )
    if is_error(encoded):
        return RejectionUnavailable(
            f"not applied: the command was rejected at or before index {index}. Its error was not "
            "kept: it made room for newer results, was purged, or cannot be read. To try the "
            "command again, use a new idempotency key"
        )
    return ResultUnavailable(
        f"the command was applied at or before index {index}; do not repeat it. Its result was not "
        "kept: it made room for newer results, was purged, or its class is not in the machine's "
        "result_type",
        index=index,
    )


def resolve_batch(pending: Pending[Any], first: int, last: int, results: list[Any]) -> None:
    """Complete the future of a batch of commands that were applied at the indices ``first`` to ``last``.

    If no result is an error, the future gets an `AppliedRange`. Otherwise it fails: with `OutcomeUnknown` if
    an outcome is unknown, or else with `BatchRejected` if a command was rejected, or else with the first
    error.
    """
    if not any(issubclass(cls, _NOT_RESULTS) for cls in {*map(type, results)}):
        pending.set_result(AppliedRange(first, last, results))
        return
    errors = [each for each in results if isinstance(each, _NOT_RESULTS)]
    unknown = [each for each in errors if isinstance(each, OutcomeUnknown)]
    rejections = [each for each in errors if isinstance(each, ERROR_RESULTS)]
    if unknown or not rejections:
        pending.set_exception((unknown or errors)[0])
        return
    error = BatchRejected(
        f"{len(rejections)} of {len(results)} commands were rejected or failed, and the others "
        f"took effect; see `results`. The first error: {rejections[0]!r}",
        results=results,
    )
    error.__cause__ = rejections[0]
    pending.set_exception(error)


class Observable[T]:
    """A value, and the futures that wait for it to satisfy a predicate."""

    __slots__ = ("_make_error", "_prune_at", "_waiters", "value")

    def __init__(self, value: T) -> None:
        self.value = value
        self._waiters: list[tuple[Callable[[T], bool], Pending[T]]] = []
        #: The number of waiters at which cancelled ones are removed. Doubling it amortizes the cost.
        self._prune_at = 1
        self._make_error: Callable[[], MosaikError] | None = None

    def set(self, value: T) -> None:
        """Set the value and resolve the waiters whose predicate it satisfies."""
        if value == self.value:
            return
        self.value = value
        if not self._waiters:
            return
        waiters, self._waiters = self._waiters, []
        for predicate, pending in waiters:
            if pending.done():
                continue
            if predicate(value):
                pending.set_result(value)
            else:
                self._waiters.append((predicate, pending))

    def until(self, predicate: Callable[[T], bool]) -> Pending[T]:
        """Return a future for the first value, the current one included, that satisfies ``predicate``.

        The future fails with `GroupTerminated` if the group ends first.
        """
        pending: Pending[T] = Pending(loop=asyncio.get_running_loop())
        if self._make_error is not None:
            _fail(pending, self._make_error())
        elif predicate(self.value):
            pending.set_result(self.value)
        else:
            if len(self._waiters) >= self._prune_at:
                self._waiters = [each for each in self._waiters if not each[1].done()]
                self._prune_at = max(1, 2 * len(self._waiters))
            self._waiters.append((predicate, pending))
        return pending

    def changed(self) -> Pending[T]:
        before = self.value
        return self.until(lambda value: value != before)

    def end(self, error: Callable[[], MosaikError]) -> None:
        """Fail all current and future waiters with a new ``error()`` each."""
        self._make_error = error
        waiters, self._waiters = self._waiters, []
        for _, pending in waiters:
            if not pending.done():
                _fail(pending, error())


def _fail[T](pending: Pending[T], error: MosaikError) -> None:
    pending.set_exception(error)
    # Retrieve the exception, so that asyncio does not log it for a future that is never awaited.
    pending.exception()
