"""An observable value that coroutines can wait on."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Generic, TypeVar

from mosaik.errors import GroupTerminated
from mosaik.groups.results import Pending

__all__ = ["Watch"]

T = TypeVar("T")


class Watch(Generic[T]):
    """A value, and the futures that wait for it to satisfy a predicate."""

    __slots__ = ("_make_error", "_prune_at", "_waiters", "value")

    def __init__(self, value: T) -> None:
        self.value = value
        self._waiters: list[tuple[Callable[[T], bool], Pending[T]]] = []
        #: The number of waiters at which cancelled ones are removed. Doubling it amortizes the cost.
        self._prune_at = 1
        self._make_error: Callable[[], GroupTerminated] | None = None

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
        """Return a future for the first value that satisfies ``predicate``, starting with the current
        one.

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

    def end(self, error: Callable[[], GroupTerminated]) -> None:
        """Fail all current and future waiters with a new ``error()`` each."""
        self._make_error = error
        waiters, self._waiters = self._waiters, []
        for _, pending in waiters:
            if not pending.done():
                _fail(pending, error())


def _fail(pending: Pending[T], error: GroupTerminated) -> None:
    pending.set_exception(error)
    # Retrieve the exception, so that asyncio does not log it for a future that is never awaited.
    pending.exception()
