"""Runs work at the end of the current callback, instead of an iteration later. This affects speed only.

Theory of operation
-------------------
A message causes a turn of the driver, and the turn causes sends, a write and applying. With ``call_soon``,
each of these would wait behind all that the application has ready, and would cost a poll of the sockets.

So the callbacks that read a socket, report a write or run turns go through `Microtasks.run`. What they pass
to `Microtasks.add` runs like a JavaScript microtask: before they return to the loop, in order, and
never inside the code that asked for it. Anywhere else, `add` is ``call_soon``.

No microtask starts once a callback has taken `LIMIT`. The rest go to ``call_soon``, all at once and in order,
so the application's handlers run first. Many busy groups then advance by one stage per iteration. A fixed
share of each iteration would instead starve them on a loop whose iterations are long.

So a microtask may be overtaken by that of a later callback, and it may run in the `contextvars` context of
any callback. Nothing must rely on either.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from typing import Final
from weakref import WeakValueDictionary

type _Callback = Callable[[], object]

#: The seconds after which a callback starts no further microtask.
LIMIT: Final = 0.005


class Microtasks:
    """The queue of one event loop, which `microtasks_of` returns. Use it only on that loop."""

    __slots__ = ("__weakref__", "_is_running", "_loop", "_next", "_queue")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop: Final = loop
        self._queue: Final = deque[_Callback]()
        self._next: list[_Callback] = []
        self._is_running = False

    def add(self, callback: _Callback) -> None:
        """Call ``callback`` at the end of the current `run`, or else in the next iteration of the loop."""
        if self._is_running:
            self._queue.append(callback)
        else:
            self._loop.call_soon(callback)

    def soon(self, callback: _Callback) -> None:
        """Call ``callback`` in a later `run`, which all such callbacks share, and so their sends.

        Work that repeats itself, such as the next slice of a long job, uses this instead of `add`.
        """
        if not self._next:
            self._loop.call_soon(self.run, self._take, self._next)
        self._next.append(callback)

    def _take(self, callbacks: list[_Callback]) -> None:
        self._next = []
        self._queue.extend(callbacks)

    def run[T](self, work: Callable[[T], object], argument: T) -> None:
        """Call ``work``, and then the microtasks that it adds."""
        if self._is_running:
            work(argument)
            return
        queue, self._is_running = self._queue, True
        try:
            deadline = time.perf_counter() + LIMIT
            work(argument)
            while queue and time.perf_counter() < deadline:
                callback = queue.popleft()
                try:
                    callback()
                except Exception as error:  # noqa: BLE001 - reported as the loop would report it
                    message = f"a callback raised: {callback!r}"
                    self._loop.call_exception_handler({"message": message, "exception": error})
        finally:
            self._is_running = False
            while queue:  # The time is up, `work` has raised, or the process was interrupted.
                self._loop.call_soon(queue.popleft())


#: By the id of the loop. A queue refers to its loop, so a weak key would never be dropped.
_queues: Final = WeakValueDictionary[int, Microtasks]()


def microtasks_of(loop: asyncio.AbstractEventLoop) -> Microtasks:
    """Return the queue that all nodes on a loop share. It lasts while something refers to it."""
    return _queues.get(id(loop)) or _queues.setdefault(id(loop), Microtasks(loop))
