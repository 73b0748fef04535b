"""Creating an event loop, running coroutines together, and checking that a handle is on its loop."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any

from mosaik.errors import WrongContext


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Create uvloop's event loop if uvloop is installed, and otherwise asyncio's."""
    try:
        import uvloop
    except ImportError:
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


def require_loop(loop: asyncio.AbstractEventLoop, handle: object) -> None:
    """Raise `WrongContext` unless the caller may touch objects of `loop`.

    The caller may do so while it runs on that loop, or while neither it nor the loop is running one,
    as in ``loop.run_until_complete(group.execute(command))``.
    """
    try:
        if asyncio.get_running_loop() is loop:
            return
    except RuntimeError:
        if not loop.is_running():
            return
    raise WrongContext(
        f"{handle!r} was used outside the event loop that opened it, and nothing was done. From "
        "another thread, make the call inside an 'async def' function, and pass that coroutine to "
        "asyncio.run_coroutine_threadsafe() with the handle's loop. Or open a handle on each loop"
    )


async def run_together(coroutines: Iterable[Coroutine[Any, Any, Any]], *, until: str) -> None:
    """Run coroutines until an `asyncio.wait` condition holds, and cancel the rest.

    Unlike a task group, this raises a coroutine's exception unwrapped.
    """
    tasks = [asyncio.create_task(coroutine) for coroutine in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=until)
        for task in done:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
