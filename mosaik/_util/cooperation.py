"""Tell whether a thread has worked with other threads: started one, used a pool, or waited for one.

Nothing shows for whom the thread of a pool is working. But the thread that gave it the work has called one of
a few functions of the standard library. `sys.monitoring` reports the calls of just those, and slows no other
code. It cannot report functions that are written in C. So it misses a running worker whose work and results
both pass through nothing but a `SimpleQueue` or a bare lock.
"""

import sys
from collections.abc import Callable, Generator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from queue import Queue
from threading import Condition, Event, Semaphore, Thread, get_ident
from typing import Any, Final

from mosaik._system.forks import ForkSafeLock
from mosaik._system.gevent import native_rlock

_FUNCTIONS: Final[tuple[Any, ...]] = (
    Thread.start,
    vars(Future)["__init__"],
    vars(Condition)["__init__"],
    Condition.wait,
    Event.wait,
    vars(Queue)["get"],
    Semaphore.acquire,
)
#: The ids that Python does not set aside for debuggers, profilers and the like.
_TOOL_IDS: Final = (4, 3)


class _Cooperation:
    """Monitors those functions for as long as any thread is watched."""

    def __init__(self) -> None:
        self._lock: Final = ForkSafeLock(native_rlock)
        #: It is never freed. Each time that happens, Python instruments all functions of the process again,
        #: and after 2**24 times it raises `OverflowError`.
        self._tool: int | None = None
        #: For each watched thread, whether it has called one of the functions.
        self._threads: Final[dict[int, bool]] = {}

    @contextmanager
    def watched(self) -> Generator[Callable[[], bool]]:
        """Yield a function that tells whether this thread may have worked with others within the block."""
        thread = get_ident()
        with self._lock:
            self._tool = self._tool or self._take_tool_id()
            self._monitor(sys.monitoring.events.PY_START)
            self._threads[thread] = self._tool is None  # Without monitoring, assume that it has.
        try:
            yield lambda: self._threads[thread]
        finally:
            with self._lock:
                del self._threads[thread]
                if not self._threads:
                    self._monitor(sys.monitoring.events.NO_EVENTS)

    def _take_tool_id(self) -> int | None:
        for tool in _TOOL_IDS:
            with suppress(ValueError):  # Another tool has that id.
                sys.monitoring.use_tool_id(tool, "mosaik")
                sys.monitoring.register_callback(tool, sys.monitoring.events.PY_START, self._note)
                return tool
        return None

    def _monitor(self, events: int) -> None:
        for function in _FUNCTIONS:
            # gevent replaces some with compiled ones.
            if self._tool is not None and hasattr(function, "__code__"):
                sys.monitoring.set_local_events(self._tool, function.__code__, events)

    def _note(self, *_: object) -> None:
        if (thread := get_ident()) in self._threads:
            self._threads[thread] = True


cooperation: Final = _Cooperation()
