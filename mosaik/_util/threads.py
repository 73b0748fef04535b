"""Run blocking work off the event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import ParamSpec, TypeVar

T = TypeVar("T")
P = ParamSpec("P")


class LastingExecutor(ThreadPoolExecutor):
    """A thread pool that still works after the main thread has ended.

    Python shuts all pools down at that moment, although other threads may go on using
    `mosaik.blocking`, and nodes have yet to be closed. Each function then gets a thread of its own.
    """

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        try:
            return super().submit(fn, *args, **kwargs)
        except RuntimeError as error:
            if "interpreter shutdown" not in str(error):
                raise
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(fn(*args, **kwargs))
            except BaseException as error:  # noqa: BLE001 - the future delivers it
                future.set_exception(error)

        try:
            threading.Thread(target=run, daemon=True).start()
        except RuntimeError:  # Some versions of Python start no thread during the exit.
            run()
        return future


async def run_in_thread(function: Callable[[], T]) -> T:
    """Call a function in the loop's default executor, which the simulator replaces.

    If the caller is cancelled, a function that has started keeps running. Wrap the call in
    `run_to_completion` to wait for it.
    """
    return await asyncio.get_running_loop().run_in_executor(None, function)


async def run_to_completion(work: Awaitable[T]) -> T:
    """Await `work`. If the caller is cancelled, raise the cancellation only after `work` has ended."""
    future = asyncio.ensure_future(work)
    cancellation: asyncio.CancelledError | None = None
    while not future.done():
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError as error:
            cancellation = error
    if cancellation is not None:
        if not future.cancelled():
            future.exception()  # The cancellation replaces the error, so asyncio need not log it.
        raise cancellation
    return future.result()
