"""The background thread that runs the event loop behind all objects of `mosaik.blocking` in a process.

Theory of operation
-------------------
The asynchronous objects live on one event loop, in a daemon thread that the first call starts. A call
becomes a task or a future there, and the caller waits on a lock. Heartbeats and lease renewals therefore
continue whatever the caller's thread does. The loop is uvloop's if that is installed. Only the first attempt
at a client's query stays on the caller's thread; see `mosaik.client.direct`.

*Interruption.* A signal handler can raise in the waiting thread at any moment. The task is then
cancelled. If it has already succeeded, the caller will never see the result, so the call's ``undo``
releases what the task acquired.

*A loop that does not run.* Application code can block the loop or end its thread, and no timeout on the loop
then fires. So a waiting caller sends the loop a probe every second. It gives up when a probe goes unanswered
and the call's `Limit` has passed. It counts probes, not time, so that a pause of the whole process is not
taken for a blocked loop. The loop and the caller race to call `_LoopCall.claim`: if the caller wins, the call
never starts, and its error can say so. Otherwise the call is abandoned as after an interruption.

*Fork.* A fork first pauses the loop between two callbacks, so that the child inherits no lock that the
loop's thread holds, for example inside OpenSSL. The child gets a new `LoopThread`. It never runs or frees
the parent's, because finalizing those tasks would run their cleanup code. `mosaik._system.descriptors`
takes the parent's sockets away from the child. A fork that Python does not see has no pause, and the child
does the rest at its first call; see `mosaik._system.forks`.

*gevent.* The loop's thread is always a native one, and a caller waits without blocking other greenlets.
See `mosaik._system.gevent`.

*Exit.* After the last non-daemon thread has ended, the unfinished calls are cancelled, and the open
resources are closed, newest first. A daemon thread normally stays in its call until the process is gone:
servers log whatever a request raises, which is not safe while Python finalizes. It gets `SystemExit` only
after a pause, in case that an exit handler waits for it.
"""

import _thread
import asyncio
import atexit
import ctypes
import threading
import time
import traceback
from collections.abc import Awaitable, Callable, Collection, Coroutine
from contextlib import suppress
from typing import Any, Final, NoReturn

from mosaik._system.descriptors import track_loop
from mosaik._system.forks import around_fork, in_forked_child, notice_fork
from mosaik._system.frames import top_frames
from mosaik._system.gevent import (
    Latch,
    forget_native_thread,
    forward_logs,
    has_gevent,
    native_rlock,
    unpatched,
)
from mosaik._util.logging import get_logger
from mosaik._util.loops import new_event_loop, replace_default_executor
from mosaik.blocking.limits import Limit
from mosaik.blocking.switch_interval import StarvationWatch
from mosaik.errors import ConfigError, GroupTerminated
from mosaik.protocol.calls.doubt import without_effect
from mosaik.protocol.calls.trust import is_blocking_call

_logger = get_logger("mosaik.blocking")


#: Seconds that an interrupted caller waits for the cleanup, which then continues in the background.
_CLEANUP_WAIT: Final = 5.0
#: Seconds that a fork waits for the loop. The loop may need a lock that the forking thread holds.
_FORK_WAIT: Final = 1.0
#: Seconds that the interpreter's exit waits for the resources to close. A leader waits for its tasks.
_EXIT_WAIT: Final = 25.0
#: Seconds that a daemon thread stays in a call that the exit has cut off.
_DAEMON_PAUSE: Final = 2.0
#: Seconds within which a running loop answers a probe.
_PROBE_WAIT: Final = 1.0
_NO_TIMEOUT: Final = Limit()
_BLOCKED: Final = (
    "mosaik's background thread does not respond. Look for a state machine, ticket function or "
    "log handler that blocks it"
)
_ENDED: Final = "mosaik's background thread has ended, so this process must be restarted"


class LoopThread:
    """An event loop in a background thread. `current` returns the one of this process."""

    def __init__(self) -> None:
        #: For each open resource, the function that closes it when the interpreter exits.
        self.at_exit: Final[dict[object, Callable[[], Awaitable[object]]]] = {}
        #: For each thread that is forking, the event that ends its pause of the loop.
        self._pauses: Final[dict[int, Latch]] = {}
        #: The native id of the loop's thread, while it runs.
        self._thread: int | None = None
        self._ended: Final = Latch()
        self._starting: Final = native_rlock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: Final[set[asyncio.Future[Any]]] = set()
        self._starvation: Final = StarvationWatch(self._tasks, self.at_exit)
        self._is_exiting = False
        self._crash: BaseException | None = None

    def run[T](
        self,
        work: Callable[[], Awaitable[T]],
        undo: Callable[[T], Awaitable[object]] | None = None,
        limit: Limit = _NO_TIMEOUT,
    ) -> T:
        """Call and await `work` on the loop, and return its result. An interruption cancels it.

        `limit` says when the caller stops waiting for a loop that is stuck, and which error it then raises.
        If the caller has stopped waiting or was interrupted, but `work` has succeeded anyway, `undo` is
        called with the result, to release what `work` acquired.

        Raises:
            ConfigError: The caller runs on this loop, and would wait for itself.
            GroupTerminated: The thread has ended, or the interpreter is exiting. In the second case a
                daemon thread gets `SystemExit` instead, if the process lasts that long.
        """
        self._start()
        call = _LoopCall(work, self._follow)
        try:
            self.call_soon(call.start)
            is_finished = self._wait(call.finished, limit)
        except BaseException:
            if not self._is_exiting:
                self._abandon(call, undo).wait(_CLEANUP_WAIT)
            raise
        if self._is_exiting:
            _cut_off_call()
        if not is_finished:
            has_started = not call.claim()
            self._abandon(call, undo)
            if not self._ended.is_set:
                raise limit.failure(_BLOCKED, has_started)
            if has_started:
                raise limit.failure(_ENDED, True) from self._crash
            raise without_effect(GroupTerminated(_ENDED)) from self._crash
        assert call.task is not None
        try:
            return call.task.result()
        finally:
            del call  # An error's traceback has this frame, and must not lead back to the error.

    def finish(self, work: Callable[[], Awaitable[object]], timeout: float | None = None) -> bool:
        """Await cleanup `work` on the loop, like `run`, but do not cancel it if the caller is interrupted.

        Return False if the loop is stuck or has ended. The work is then done if the loop ever runs again.
        """
        if self._is_exiting:
            return True
        self._start()
        call = _LoopCall(work, asyncio.ensure_future)
        self.call_soon(call.start)
        if not self._wait(call.finished, Limit(timeout)):
            return False
        assert call.task is not None
        if call.task.cancelled():  # Only the exit cancels it.
            _cut_off_call()
        call.task.result()
        return True

    def close(
        self, work: Callable[[], Awaitable[object]], timeout: float | None, *, is_quiet: bool
    ) -> None:
        """Await cleanup `work` like `finish`, but raise `TimeoutError` if the loop is stuck or has ended.

        With ``is_quiet``, that error is not raised.
        """
        if not self.finish(work, timeout) and not is_quiet:
            reason = _ENDED if self._ended.is_set else _BLOCKED
            raise TimeoutError(f"the handle is still open: {reason}") from self._crash

    def schedule(self, callback: Callable[[], object]) -> None:
        """Start the loop if necessary, and let it call a function before the work of any later `run`."""
        self._start()
        self.call_soon(callback)

    def call_soon(self, callback: Callable[[], object]) -> bool:
        """Schedule a callback from any thread. Return False if there is no loop, or it is closed."""
        try:
            return self._loop is not None and bool(self._loop.call_soon_threadsafe(callback))
        except RuntimeError:
            return False

    def _wait(self, finished: Latch, limit: Limit) -> bool:
        """Wait until the loop sets `finished`. Return False if it has ended, or is stuck past `limit`."""
        started = time.monotonic()
        probe: Latch | None = None
        silent_probes = 0
        while not (finished.is_set or self._ended.is_set):
            finished.wait(_PROBE_WAIT)
            if finished.is_set:
                break
            if probe is None or probe.is_set:
                probe, silent_probes = Latch(), 0
                self.call_soon(probe.set)
                continue
            if self._is_at_breakpoint():
                started, silent_probes = time.monotonic(), 0
                continue
            silent_probes += 1
            if limit.has_passed(time.monotonic() - started, silent_probes * _PROBE_WAIT):
                break
        return finished.is_set

    def _is_at_breakpoint(self) -> bool:
        """Return True if the loop's thread is stopped in pdb, or in another debugger built on `bdb`."""
        for top in top_frames().values():
            frames = [frame for frame, _ in traceback.walk_stack(top)]
            if any(frame.f_code is LoopThread._serve.__code__ for frame in frames):
                return any(frame.f_globals.get("__name__") == "bdb" for frame in frames)
        return False

    def _abandon[T](
        self, call: _LoopCall[T], undo: Callable[[T], Awaitable[object]] | None
    ) -> Latch:
        """Cancel a call whose caller has stopped waiting, or pass its result to `undo` if it has succeeded.

        This only starts the cleanup. Return an event that is set when the cleanup is done.
        """

        async def abandon() -> None:
            with suppress(Exception):
                await call.abandon(undo)

        cleanup = _LoopCall(abandon, asyncio.ensure_future)
        self.call_soon(cleanup.start)
        return cleanup.finished

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a task that is cancelled when the interpreter exits. Call this on the loop."""
        task = asyncio.create_task(work)
        self._follow(task)
        return task

    def _follow[T](self, work: Awaitable[T]) -> asyncio.Future[T]:
        """Run and track any awaitable, like `spawn`.

        A future is not wrapped in a task, which saves two iterations of the event loop.
        """
        task = asyncio.ensure_future(work, loop=self._loop)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        self._starvation.start()
        return task

    def _is_on_loop(self) -> bool:
        return threading.get_native_id() == self._thread

    def admit_caller(self) -> None:
        """Raise an error if the calling thread must not make a blocking call now.

        On the loop's own thread, where the call would wait forever, the error is `ConfigError`. While the
        interpreter exits, it is `GroupTerminated`, or `SystemExit` for a daemon thread.
        """
        if self._is_on_loop():
            raise ConfigError(
                "a blocking handle was used on mosaik's own event loop, for example in a state "
                "machine or a ticket function, where it would wait forever. Call it from another thread"
            )
        if self._is_exiting:
            _cut_off_call()

    def _start(self) -> None:
        self.admit_caller()
        with self._starting:
            if self._loop is None:
                loop = new_event_loop()
                replace_default_executor(loop)
                track_loop(loop)
                self._loop = loop
                unpatched(_thread, "start_new_thread")(self._serve, (loop,))
                if has_gevent():  # No greenlet runs during the exit.
                    forward_logs(lambda: self._is_on_loop() and not self._is_exiting)

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        self._thread, threading.current_thread().name = threading.get_native_id(), "mosaik"
        try:
            loop.run_forever()
        except BaseException as error:
            self._crash = error
            raise
        finally:
            loop.close()
            self._thread = None
            forget_native_thread()
            self._ended.set()

    def pause(self) -> None:
        """Stop the loop between two callbacks, until the calling thread calls `resume`.

        This is done before a fork, so that the child inherits no lock that the loop's thread holds.
        """
        caller = threading.get_native_id()
        if self._loop is None or caller == self._thread:
            return
        paused = Latch()
        resumed = self._pauses.setdefault(caller, Latch())

        def hold() -> None:
            paused.set()
            resumed.block()

        if self.call_soon(hold):
            paused.block(_FORK_WAIT)

    def resume(self) -> None:
        """Let the loop continue after this thread's call of `pause`, even if the loop has not stopped yet."""
        if (resumed := self._pauses.pop(threading.get_native_id(), None)) is not None:
            resumed.set()

    def stop(self) -> None:
        """Cancel the calls, close the open resources and end the thread."""
        self._is_exiting = True
        if self._loop is not None and not self._ended.is_set:
            asyncio.run_coroutine_threadsafe(self._shut_down(), self._loop)
            self._ended.block(_EXIT_WAIT)

    async def _shut_down(self) -> None:
        closers = list(self.at_exit.values())
        await _cancel(set(self._tasks))
        for close in reversed(closers):
            try:
                await close()
            except Exception:
                _logger.exception("could not close a handle at exit")
        await _cancel(asyncio.all_tasks() - {asyncio.current_task()})
        asyncio.get_running_loop().stop()


class _LoopCall[T]:
    """A call that a thread makes on the event loop and waits for.

    All methods except `claim` run on the event loop.
    """

    def __init__(
        self,
        work: Callable[[], Awaitable[T]],
        spawn: Callable[[Awaitable[T]], asyncio.Future[T]],
    ) -> None:
        self._work = work
        self._spawn = spawn
        self.task: asyncio.Future[T] | None = None
        self.finished: Final = Latch()
        self._claim: Final = unpatched(_thread, "allocate_lock")()

    def claim(self) -> bool:
        """Return True to the first caller only, which decides whether this call ever starts.

        The loop calls this method before it starts the work, and the waiting thread calls it when it gives
        up. If the waiting thread is first, the work never starts.
        """
        return bool(self._claim.acquire(blocking=False))

    def start(self) -> None:
        if self.claim():
            try:
                self.task = self._spawn(self._begin())
            except BaseException as error:  # noqa: BLE001 - the caller receives the error
                self.task = self._spawn(_raise(error))
            self.task.add_done_callback(lambda _: self.finished.set())

    def _begin(self) -> Awaitable[T]:
        token = is_blocking_call.set(True)
        try:
            return self._work()
        finally:
            is_blocking_call.reset(token)

    async def abandon(self, undo: Callable[[T], Awaitable[object]] | None) -> None:
        if self.task is not None:
            if not self.task.done():  # Otherwise `undo` precedes the caller's next call.
                await _cancel({self.task})
            if not self.task.cancelled() and self.task.exception() is None and undo is not None:
                await undo(self.task.result())


async def _raise(error: BaseException) -> Any:
    raise error


async def _cancel(tasks: Collection[asyncio.Future[Any]]) -> None:
    for task in tasks:
        task.cancel()
    if running := [task for task in tasks if not task.done()]:
        await asyncio.wait(running)


def _cut_off_call() -> NoReturn:
    if threading.current_thread().daemon:
        time.sleep(_DAEMON_PAUSE)
        raise SystemExit
    raise GroupTerminated("the interpreter is exiting, and mosaik has closed its handles")


_current = LoopThread()


def current() -> LoopThread:
    """Return this process's loop thread. A forked child has another one than its parent."""
    notice_fork()
    return _current


def _after_fork_in_child() -> None:
    global _current  # noqa: PLW0603 - a fact about the process
    # A container would not do, because the interpreter clears those when it exits.
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(_current))
    _current = LoopThread()


around_fork(lambda: current().pause(), lambda: current().resume())
in_forked_child(_after_fork_in_child)
atexit.register(lambda: current().stop())
