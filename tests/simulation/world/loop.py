"""One asyncio event loop per simulated process, all driven by one scheduler.

Theory of operation
-------------------
The library needs three things from asyncio: to run a callback soon, to run it at a given time, and
to read the time. `VirtualLoop` implements them with a `Scheduler`. Each process has its own loop,
so its clock can drift independently, it can be paused, and it can be killed at any point without
running another callback.

A killed process leaves tasks that will never resume. Python would run their `finally` blocks during
garbage collection, at a nondeterministic time, so `kill` runs them immediately. They have no
visible effect: the loop accepts no more callbacks, and the process has already been detached from
its links and its disk.
"""

import asyncio
from asyncio.events import _get_running_loop, _set_running_loop
from collections.abc import Callable, Coroutine, Generator
from contextlib import contextmanager, suppress
from contextvars import Context
from functools import partial
from typing import Any, Final

from tests.simulation.world.scheduler import Scheduler

__all__ = ["VirtualLoop"]


#: The default duration of a `run_in_executor` call, in virtual seconds.
_EXECUTOR_SECONDS: Final = 0.0005
#: A timer that fires less than this many seconds early counts as due.
_RESOLUTION: Final = 1e-9
#: The minimum delay of a timer that is not yet due, in seconds.
_MIN_DELAY: Final = 1e-6
#: How many seconds the lease clock is ahead of the monotonic one at the start, so that mixing them up shows.
_LEASE_CLOCK_AHEAD: Final = 1000.0


class VirtualLoop(asyncio.AbstractEventLoop):
    """The event loop of one simulated process.

    Args:
        scheduler: The scheduler that drives it.
        owner: The node that runs the process. Code under test reaches it through the running loop.
        on_error: Called with each unhandled exception and its description.

    Attributes:
        wall_offset_ms: The process's wall-clock time when its hardware clock is 0.
        executor_seconds: The duration of a `run_in_executor` call.
        dead: Whether the process has been killed.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        owner: Any,
        *,
        on_error: Callable[[BaseException | None, str], None],
    ) -> None:
        self.scheduler: Final = scheduler
        self.owner: Final = owner
        self.wall_offset_ms = 0
        self.executor_seconds = _EXECUTOR_SECONDS
        self.dead = False
        self._on_error = on_error
        #: The events that wait while the process is paused or has `work` to finish.
        self._deferred: list[Callable[[], None]] | None = None
        self._is_paused = False
        self._busy_until = 0.0
        self._tasks: dict[asyncio.Task[Any], None] = {}
        #: The hardware clock read `_base_time` at virtual time `_base_now`, and runs at `_rate`.
        self._base_now, self._base_time, self._rate = scheduler.now, scheduler.now, 1.0
        #: The reading at which a suspension has stopped the monotonic clock, and what that lost earlier.
        self._stopped_at: float | None = None
        self._slept = 0.0

    # -- clocks ------------------------------------------------------------------------------------

    def time(self) -> float:
        return self._hardware_time() - self._slept if self._stopped_at is None else self._stopped_at

    def lease_time(self) -> float:
        """Return the clock of read leases, which also runs during a suspension."""
        # A real clock advances between two events, so that no rounding error can keep a deadline ahead.
        return self._hardware_time() + _LEASE_CLOCK_AHEAD + self.scheduler.events * _RESOLUTION

    def _hardware_time(self) -> float:
        return self._base_time + (self.scheduler.now - self._base_now) * self._rate

    def set_clock_rate(self, rate: float) -> None:
        """Change the speed of the process's clocks. A rate of 1.0 is correct."""
        self._base_time, self._base_now = self._hardware_time(), self.scheduler.now
        self._rate = rate

    def wall_ms(self) -> int:
        """Return the process's wall-clock time in milliseconds since 1970."""
        return self.wall_offset_ms + int(self._hardware_time() * 1000)

    # -- callbacks ---------------------------------------------------------------------------------

    def call_soon(  # type: ignore[override]  # typeshed ties the arguments to the callback
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        if not self.dead:
            self.scheduler.soon(partial(self._run, handle))
        return handle

    def call_soon_threadsafe(  # type: ignore[override]  # typeshed ties the arguments to the callback
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        return self.call_soon(callback, *args, context=context)

    def call_later(  # type: ignore[override]  # as above
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]  # as above
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self._schedule_timer(handle)
        return handle

    def _schedule_timer(self, handle: asyncio.TimerHandle) -> None:
        if not self.dead:
            seconds = (handle.when() - self.time()) / self._rate
            # The delay must be large enough to advance the floating-point clock.
            self.scheduler.after(
                max(_MIN_DELAY, seconds) if seconds > 0 else 0.0, partial(self._on_timer, handle)
            )

    def _on_timer(self, handle: asyncio.TimerHandle) -> None:
        if handle.cancelled():
            return
        if self._stopped_at is not None:
            self.deliver(partial(self._on_timer, handle))
        elif handle.when() - self.time() > _RESOLUTION:
            self._schedule_timer(handle)  # the clock has slowed down since the timer was set
        else:
            self._run(handle)

    def _run(self, handle: asyncio.Handle) -> None:
        if self.dead or handle.cancelled():
            return
        if self._deferred is not None:
            self._deferred.append(partial(self._run, handle))
            return
        previous = self._enter()
        try:
            handle._run()
        finally:
            self._leave(previous)

    def deliver(self, event: Callable[[], None]) -> None:
        """Run an external event in this process: now, on resume if it is paused, or never if it is dead."""
        if self._deferred is not None:
            self._deferred.append(partial(self.deliver, event))
        elif not self.dead:
            previous = self._enter()
            try:
                event()
            finally:
                self._leave(previous)

    @contextmanager
    def as_running(self) -> Generator[None]:
        """Make this the running asyncio loop for the duration of the block."""
        outer_loop, previous = _get_running_loop(), self._enter()
        try:
            yield
        finally:
            self._leave(previous)
            if previous is None:
                self.scheduler.registered_loop = None
                _set_running_loop(outer_loop)

    def _enter(self) -> asyncio.AbstractEventLoop | None:
        """Switch to this process, and return the loop of the process that was executing."""
        scheduler = self.scheduler
        previous, scheduler.current_loop = scheduler.current_loop, self
        # Registering a loop with asyncio costs a system call, which would add up to a sixth of the
        # run time. It is therefore done only when the process changes.
        if scheduler.registered_loop is not self:
            scheduler.registered_loop = self
            _set_running_loop(self)
        return previous

    def _leave(self, previous: asyncio.AbstractEventLoop | None) -> None:
        self.scheduler.current_loop = previous
        if previous is not None and previous is not self:
            self.scheduler.registered_loop = previous
            _set_running_loop(previous)

    def run_in_executor[T](  # type: ignore[override]  # as above
        self, executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Run a blocking function after a short virtual delay, without a thread."""
        del executor
        future: asyncio.Future[T] = self.create_future()

        def work() -> None:
            if future.done():
                return
            try:
                future.set_result(func(*args))
            except Exception as error:  # passed on to the caller
                future.set_exception(error)

        self.call_later(self.executor_seconds, work)
        return future

    # -- tasks --------------------------------------------------------------------------------------

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task[T](
        self,
        coro: Generator[Any, None, T] | Coroutine[Any, Any, T],
        *,
        name: object = None,
        context: Context | None = None,
    ) -> asyncio.Task[T]:
        task: asyncio.Task[T] = asyncio.Task(
            coro, loop=self, name=None if name is None else str(name), context=context
        )
        if self.dead:
            _unwind(task)
        else:
            self._tasks[task] = None
            task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.pop(task, None)

    # -- process control ---------------------------------------------------------------------------

    def pause(self) -> None:
        """Pause the process, as SIGSTOP does. Its events are queued until `resume`."""
        self._is_paused = True
        if self._deferred is None:
            self._deferred = []

    def work(self, seconds: float) -> None:
        """Queue the process's events for this much longer. It is busy then, but it is not paused."""
        self._busy_until = max(self._busy_until, self.scheduler.now) + seconds
        if self._deferred is None:
            self._deferred = []
        self.scheduler.at(self._busy_until, self._run_deferred)

    def suspend(self) -> None:
        """Pause the process and stop its monotonic clock, as when its machine sleeps."""
        self.pause()
        self._stopped_at = self.time()

    def resume(self) -> None:
        """Resume the process if it is paused."""
        if self._stopped_at is not None:
            self._slept = self._hardware_time() - self._stopped_at
            self._stopped_at = None
        self._is_paused = False
        self._run_deferred()

    def _run_deferred(self) -> None:
        if self._is_paused or self.scheduler.now < self._busy_until:
            return
        deferred, self._deferred = self._deferred or [], None
        for event in deferred:
            self.scheduler.soon(event)

    @property
    def is_paused(self) -> bool:
        return self._is_paused

    def kill(self) -> None:
        """Kill the process. Its tasks are unwound, and no further callback runs."""
        self.dead = True
        self._deferred, self._is_paused = None, False
        with self.as_running():
            for task in list(self._tasks):
                _unwind(task)
        self._tasks.clear()

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self.dead:
            self._on_error(context.get("exception"), str(context.get("message")))

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        self.call_exception_handler(context)

    def is_running(self) -> bool:
        return not self.dead

    def is_closed(self) -> bool:
        return self.dead

    def get_debug(self) -> bool:
        return False

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing. A cancelled timer stays in the scheduler and is skipped when it is due."""


class _Killed(BaseException):
    """Raised in the tasks of a killed process."""


def _unwind(task: asyncio.Task[Any]) -> None:
    """Run the `finally` blocks of a task that will never resume."""
    task._log_destroy_pending = False  # type: ignore[attr-defined]  # it stays pending on purpose
    coroutine: Any = task.get_coro()
    # `close` would abandon a nested coroutine whose `finally` block awaits, and leave it to the
    # garbage collector. `throw` reaches it again.
    with suppress(_Killed, Exception, asyncio.CancelledError):
        for _ in range(100):
            coroutine.throw(_Killed())
