"""A thread pool that works in every state of the host process.

Python's own pool has three faults for a library:

* Once the main thread has ended, it refuses work, and its module cannot even be imported. Other threads may
  go on using mosaik for as long as they like.
* Its idle threads are joined at exit. In the child of a fork that Python did not see, that never ends.
* Under gevent its threads are greenlets, which never run beside a native event loop.
"""

import _thread
import atexit
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any, Final

from mosaik._system.forks import ForkSafeLock, in_forked_child, notice_fork
from mosaik._system.frames import top_frames
from mosaik._system.gevent import Latch, forget_native_thread, has_gevent, native_rlock, unpatched

#: Seconds that the interpreter's exit waits for the functions that are still running.
_EXIT_WAIT: Final = 10.0
#: Seconds that the exit waits for task functions. They have had their grace period, and their results are
#: no longer used.
TASK_EXIT_WAIT: Final = 1.0
#: Seconds that the exit waits for a native thread that is waking an event loop.
_WAKEUP_WAIT: Final = 2.0
#: For each thread of all pools, the event of its end, and how long the exit waits for that.
_threads: Final[dict[Latch, float]] = {}


def has_main_thread_ended() -> bool:
    """Return True once the main thread has ended and Python shuts its thread pools down.

    The main thread's `is_alive` may become False only later.
    """
    return bool(getattr(threading, "_SHUTTING_DOWN", False))


class LastingExecutor(Executor):
    """Runs functions on at most ``limit`` threads, each of which ends when no function is waiting."""

    def __init__(self, limit: int, name: str, exit_wait: float = _EXIT_WAIT) -> None:
        self._exit_wait: Final = exit_wait
        self._limit: Final = limit
        self._name: Final = name
        self._lock: Final = ForkSafeLock(native_rlock)
        self._waiting: Final[deque[tuple[Future[Any], Callable[[], object]]]] = deque()
        self._running = 0

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        # Two native threads use the future, so its lock must not be gevent's.
        future._condition = threading.Condition(native_rlock())
        with self._lock:
            self._waiting.append((future, partial(fn, *args, **kwargs)))
            if self._running == self._limit:
                return future
            self._running += 1
        ended = Latch()
        _threads[ended] = self._exit_wait
        try:
            self._start_thread(ended)
        except RuntimeError:
            if has_main_thread_ended():  # Some versions of Python then start no thread.
                self._work(ended)
                return future
            _threads.pop(ended, None)
            with self._lock:
                self._running -= 1
            if future.cancel():  # Otherwise another thread has taken it.
                raise
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Cancel the waiting functions if asked to. The threads end by themselves."""
        if cancel_futures:
            for future, _ in self._waiting.copy():
                future.cancel()

    def _start_thread(self, ended: Latch) -> None:
        if has_gevent():
            unpatched(_thread, "start_new_thread")(partial(self._work, ended, is_native=True), ())
        else:
            threading.Thread(target=self._work, args=[ended], name=self._name, daemon=True).start()

    def _work(self, ended: Latch, *, is_native: bool = False) -> None:
        while self._run_next():
            pass
        if is_native:
            forget_native_thread()
        _threads.pop(ended, None)
        ended.set()

    def _run_next(self) -> bool:
        with self._lock:
            if not self._waiting:
                self._running -= 1
                return False
            future, function = self._waiting.popleft()
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(function())
            except BaseException as error:  # noqa: BLE001 - the future delivers it
                future.set_exception(error)
                del future, function  # The error's traceback refers to this frame.
        return True


def _wait_at_exit() -> None:
    notice_fork()
    began = time.monotonic()
    for ended, seconds in _threads.copy().items():
        ended.block(max(0.0, began + seconds - time.monotonic()))
    if "obstore" in sys.modules:
        _wait_for_wakeups()


def _wait_for_wakeups() -> None:
    """Wait until no thread of an extension module is in the middle of waking an event loop.

    obstore completes a call from a thread of its own, with ``call_soon_threadsafe``. Without this wait,
    such a thread of obstore 0.12.1 can abort the process at its exit.
    """
    deadline = time.monotonic() + _WAKEUP_WAIT
    while _is_waking_a_loop() and time.monotonic() < deadline:
        unpatched(time, "sleep")(0.001)


def _is_waking_a_loop() -> bool:
    for frame in top_frames().values():
        outermost = frame
        while outermost.f_back is not None:
            outermost = outermost.f_back
        if outermost.f_code.co_name == "call_soon_threadsafe":
            return True
    return False


in_forked_child(_threads.clear)
atexit.register(_wait_at_exit)
