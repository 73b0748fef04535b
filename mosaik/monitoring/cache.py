"""A cached result of a blocking function, for coroutines on any event loop."""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final, Generic, TypeVar

T = TypeVar("T")

#: Seconds for which an exception is reused.
_ERROR_AGE: Final = 1.0


class Cache(Generic[T]):
    """Calls a blocking function on demand, one call at a time, and reuses its result.

    Each call gets a thread of its own. The loop's default executor may be the one that the node needs.

    Args:
        compute: Returns the value, and the seconds for which it may be reused.
    """

    def __init__(self, compute: Callable[[], tuple[T, float]]) -> None:
        self._compute = compute
        self._lock = threading.Lock()
        self._result: Future[T] = Future()
        #: Infinite while a call is in progress, so that later callers wait for that call.
        self._expires_at = -math.inf

    async def get(self) -> T:
        """Return the value, and compute it first if it has expired. Raise what `compute` raised."""
        with self._lock:
            if time.monotonic() >= self._expires_at:
                self._start()
            result = self._result
        return result.result() if result.done() else await asyncio.wrap_future(result)

    def _start(self) -> None:
        result: Future[T] = Future()
        result.set_running_or_notify_cancel()  # A cancelled caller must not cancel the others.
        threading.Thread(target=self._run, args=[result], name="mosaik report", daemon=True).start()
        self._result, self._expires_at = result, math.inf

    def _run(self, result: Future[T]) -> None:
        max_age = _ERROR_AGE
        try:
            value, max_age = self._compute()
        except Exception as error:  # noqa: BLE001 - the future delivers it
            result.set_exception(error)
        else:
            result.set_result(value)
        with self._lock:
            self._expires_at = time.monotonic() + max_age
