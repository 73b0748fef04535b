"""Helpers for tests that must wait for something that has no event."""

import asyncio
from collections.abc import Callable

__all__ = ["leave_time", "turns", "until"]


async def until(condition: Callable[[], object], within: float = 20) -> None:
    """Poll until a condition holds, such as a log line, a count or an entry in a peer's catalog.

    Raises:
        TimeoutError: The condition did not hold in time.
    """
    async with asyncio.timeout(within):
        while not condition():
            await asyncio.sleep(0.001)  # there is no event to wait for


async def turns(count: int = 1) -> None:
    """Yield to the event loop a number of times, for tests of the order of callbacks."""
    for _ in range(count):
        await asyncio.sleep(0)


async def leave_time(seconds: float) -> None:
    """Wait for a while, so that the test can check that something did not happen."""
    await asyncio.sleep(seconds)
