"""The two ways in which a store's thread runs calls: from a queue, or on an event loop.

Both threads are daemons, like the writer thread, so that a process that does not close its stores can
still exit.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context, copy_context
from queue import SimpleQueue
from threading import Thread
from typing import Any, Final, NamedTuple

from mosaik._util.logging import get_logger
from mosaik.storage.stacks import store_tasks

_logger = get_logger(__name__)

#: Seconds that a closed store's remaining tasks have to end, once they are cancelled.
_CANCEL_TIMEOUT: Final = 5.0


class StoreCall(NamedTuple):
    """A call of a store's method, queued for the store's thread.

    That thread runs ``method``, converts the returned value with ``consume``, and sets the future ``result``.
    """

    method: Callable[[], Any]
    consume: Callable[[Any], Any]
    result: Future[Any]


class BlockingRunner:
    """A dedicated thread that runs the calls of one `Storage` from a queue, in order."""

    def __init__(self, name: str) -> None:
        self._calls: SimpleQueue[tuple[StoreCall, Context] | None] = SimpleQueue()
        self._thread = Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit(self, call: StoreCall) -> None:
        self._calls.put((call, copy_context()))  # An event loop passes the context on, too.

    def stop(self) -> None:
        self._calls.put(None)
        self._thread.join()

    def _run(self) -> None:
        while (item := self._calls.get()) is not None:
            call, context = item
            try:
                call.result.set_result(call.consume(context.run(call.method)))
            except BaseException as error:  # noqa: BLE001  # raised again in the calling thread
                call.result.set_exception(error)


class LoopRunner:
    """A dedicated thread with an event loop, which runs the calls of one `AsyncStorage`.

    The loop also runs between calls, for the driver's own tasks.
    """

    def __init__(self, name: str) -> None:
        self._loop = asyncio.SelectorEventLoop()
        # An interrupted caller leaves its call running, and the next one must not overlap with it.
        self._turn = asyncio.Lock()
        self._stopped = self._loop.create_future()
        self._thread = Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit(self, call: StoreCall) -> None:
        asyncio.run_coroutine_threadsafe(self._await(call), self._loop)

    def stop(self) -> None:
        if self._stopped.done():
            return
        self._loop.call_soon_threadsafe(self._stopped.set_result, None)
        self._thread.join(_CANCEL_TIMEOUT)
        if self._thread.is_alive():
            _logger.warning(
                "%s: a task still runs after close(), although it was cancelled; end the store's "
                "tasks in close(), and let CancelledError propagate",
                self._thread.name,
            )

    async def _await(self, call: StoreCall) -> None:
        task = asyncio.current_task()
        assert task is not None
        store_tasks.add(task)  # This also keeps it alive: the loop has only a weak reference.
        try:
            async with self._turn:
                call.result.set_result(call.consume(await call.method()))
        except BaseException as error:  # noqa: BLE001  # raised again in the calling thread
            call.result.set_exception(error)
        finally:
            store_tasks.discard(task)

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop):
            while not self._stopped.done():
                # If a task of the store could end the loop, the next caller would wait forever.
                with suppress(SystemExit, KeyboardInterrupt, RuntimeError):
                    self._loop.run_until_complete(self._stopped)
