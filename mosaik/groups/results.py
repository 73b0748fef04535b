"""The types in which commands and queries return their results."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Generator
from enum import StrEnum
from types import TracebackType
from typing import Any, Generic, TypeVar

from mosaik.primitives.position import IndexRange

__all__ = ["AppliedRange", "Consistency", "Pending"]

R = TypeVar("R")
T = TypeVar("T")


class Consistency(StrEnum):
    """The consistency level of a query.

    Attributes:
        WEAK: Read this node's state at once. The result may be stale, but the read works without a
            leader.
        STRONG: Read linearizably (thesis §6.4). The result reflects every command that was
            acknowledged on any node before the query began.
    """

    WEAK = "weak"
    STRONG = "strong"


class AppliedRange(IndexRange, Generic[R]):
    """The result of `Group.execute_many`: a range of log indices and the state machine's results.

    A batch of up to 512 commands and 512 KiB occupies consecutive indices. A larger batch is appended in
    slices, in order. Other entries, such as a membership change, may lie between two slices.

    Attributes:
        results: The state machine's result for each command, in order.
    """

    results: list[R]

    def __new__(cls, start: int, end: int, results: list[R]) -> AppliedRange[R]:
        self = super().__new__(cls, start, end)
        self.results = results
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.start, self.end, self.results)


class Pending(asyncio.Future[T], Coroutine[Any, Any, T]):
    """The awaitable result of an operation that has already started.

    Awaiting it only waits. Dropping or cancelling it does not stop the operation.

    It is both a future and a coroutine, so ``asyncio.create_task`` and ``TaskGroup.create_task``
    accept it. ``asyncio.wait`` rejects it, as it rejects every coroutine; wrap it in a task first.
    """

    __slots__ = ("_steps",)
    _steps: Generator[Any, None, T]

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

    def send(self, value: Any, /) -> Any:
        """Advance one step when a task runs this object as its coroutine."""
        try:
            steps = self._steps
        except AttributeError:
            steps = self._steps = self.__await__()
        return next(steps)

    def throw(
        self,
        typ: type[BaseException] | BaseException,
        val: BaseException | object = None,
        tb: TracebackType | None = None,
        /,
    ) -> Any:
        """Raise an exception in the task that runs this object. The operation continues."""
        if isinstance(typ, BaseException):
            raise typ
        raise val if isinstance(val, BaseException) else typ()

    def close(self) -> None:
        """Do nothing. The coroutine protocol requires this method."""
