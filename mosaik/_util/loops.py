"""Event loops: creating one, checking that a handle is on its own, and running work on it or off it."""

from __future__ import annotations

import _thread
import asyncio
import os
import selectors
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Condition
from typing import Any, Final, ParamSpec, TypeVar
from weakref import WeakValueDictionary

from mosaik._system.gevent import has_gevent, native_rlock, unpatched
from mosaik.errors import ConfigError

T = TypeVar("T")
P = ParamSpec("P")

_THREADS_PER_RESOURCE: Final = 8
#: By process id and resource, because a forked child has none of the threads.
_io_executors: Final[WeakValueDictionary[Hashable, LastingExecutor]] = WeakValueDictionary()


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Create uvloop's event loop if uvloop is installed, and otherwise asyncio's."""
    try:
        import uvloop
    except ImportError:
        return asyncio.SelectorEventLoop(unpatched(selectors, "DefaultSelector")())
    return uvloop.new_event_loop()


def require_loop(loop: asyncio.AbstractEventLoop, handle: object) -> None:
    """Raise `ConfigError` unless the caller may touch objects of `loop`.

    The caller may do so while it runs on that loop, or while neither it nor the loop is running one,
    as in ``loop.run_until_complete(group.execute(command))``.
    """
    try:
        if asyncio.get_running_loop() is loop:
            return
    except RuntimeError:
        if not loop.is_running():
            return
    raise ConfigError(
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


class LastingExecutor(ThreadPoolExecutor):
    """A thread pool that still works after the main thread has ended.

    Python shuts all pools down at that moment, although other threads may go on using
    `mosaik.blocking`, and nodes have yet to be closed. Each function then gets a thread of its own.
    The same holds under gevent, where the pool would start greenlets that never run.
    """

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        try:
            if not has_gevent():
                return super().submit(fn, *args, **kwargs)
        except RuntimeError as error:
            if "interpreter shutdown" not in str(error):
                raise
        future: Future[T] = Future()
        # Two native threads use the future, so its lock must not be gevent's.
        future._condition = Condition(native_rlock())
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(fn(*args, **kwargs))
            except BaseException as error:  # noqa: BLE001 - the future delivers it
                future.set_exception(error)

        try:
            unpatched(_thread, "start_new_thread")(run, ())
        except RuntimeError:  # Some versions of Python start no thread during the exit.
            run()
        return future


def io_executor(resource: Hashable) -> LastingExecutor:
    """Return the thread pool for one directory or store. Its threads end with the last reference to it.

    A volume or a server can hang. That must take no thread from the application or another resource.
    """
    unused = LastingExecutor(_THREADS_PER_RESOURCE, "mosaik-io")
    return _io_executors.setdefault((os.getpid(), resource), unused)


async def run_io(resource: Hashable, function: Callable[[], T]) -> T:
    """Like `run_in_thread`, for a function that hangs if ``resource`` does."""
    executor = io_executor(resource)
    try:
        return await asyncio.get_running_loop().run_in_executor(executor, function)
    finally:
        del executor  # A traceback would keep the threads alive.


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
