"""What a caller waits for."""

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
    """What a query's answer may miss.

    ``WEAK`` answers from this node's state at once, even while it is cut off. ``STRONG`` answers from
    a state that holds every command that was acknowledged anywhere before the query began.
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
    """An answer on its way.

    The work has begun when this is made: awaiting it only waits, and dropping or cancelling it takes
    nothing back. It is a future that may also be given to ``asyncio.create_task`` or a ``TaskGroup``,
    which take coroutines only; ``asyncio.wait`` refuses it as it does every coroutine.
    """

    __slots__ = ("_steps",)
    _steps: Generator[Any, None, T]

    def set_exception(self, exception: type[BaseException] | BaseException, /) -> None:
        """Ends with an error, whatever it is. A `StopIteration`, which no future may end with, becomes a
        `RuntimeError` as in a generator (PEP 479). So does a `CancelledError`: whoever awaits this would seem
        to be cancelled himself."""
        if isinstance(exception, StopIteration | asyncio.CancelledError):
            name = type(exception).__name__
            substitute = RuntimeError(f"{name} was raised where an answer was due")
            substitute.__cause__ = exception
            exception = substitute
        super().set_exception(exception)

    def send(self, value: Any, /) -> Any:
        """One step of the task that drives this as its coroutine."""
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
        """The task that drives this was cancelled; what this waits for goes on."""
        if isinstance(typ, BaseException):
            raise typ
        raise val if isinstance(val, BaseException) else typ()

    def close(self) -> None:
        """Nothing to release."""
