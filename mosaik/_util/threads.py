"""Run blocking work off the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

__all__ = ["run_in_thread", "run_to_completion"]

T = TypeVar("T")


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
