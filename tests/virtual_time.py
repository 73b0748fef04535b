"""A virtual clock for tests whose nodes all run in the test's own process.

Such tests use timeouts of a fraction of a second. On the real clock, a busy machine or a slow disk then
causes elections that the test did not ask for, and most of a run is spent waiting for timers.

This clock advances in two ways:

- While the process works, by the CPU time that it uses. Time in which it is paused, waits for a CPU or
  waits for the disk does not count.
- While the event loop waits for a timer and all other threads sleep, up to `SPEED` times faster than the
  real clock.

Unlike in the simulator, the event loop, threads, sockets and stores are real, so a run is not
deterministic. The clock cannot see the work of another process, or the timers of another event loop. Mark
a test ``real_time`` if it has either, or if it measures how long a step takes: the clock stands
still while the event loop is blocked on a lock.
"""

import os
import selectors
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final, NoReturn

import pytest

from mosaik._system import clocks
from mosaik._util import gil
from mosaik._util.logging import RateLimitedLog
from mosaik.streams import handles

#: The speed is limited, so that the kernel's timers and those of other threads still get their turn.
SPEED: Final = 20
#: The longest single advance in seconds. An import or a garbage collection thus causes no timeout.
MAX_STEP: Final = 0.01
#: Without Linux's /proc, tests use the real clock.
CAN_SEE_THREADS: Final = sys.platform == "linux"

Events = list[tuple[selectors.SelectorKey, int]]

_real_sleep: Final = time.sleep
_real_warning: Final = RateLimitedLog.warning
_real_select: Final = selectors.DefaultSelector.select


class VirtualClock:
    """The seconds since a test began."""

    def __init__(self) -> None:
        self._now = 0.0
        self._cpu_seconds = time.process_time()
        self._lock = threading.RLock()  # A finalizer may read the clock during a reading.

    def now(self) -> float:
        with self._lock:
            before = self._cpu_seconds
            self._cpu_seconds = time.process_time()
            self._now += min(self._cpu_seconds - before, MAX_STEP)
            return self._now

    def sleep(self, seconds: float) -> None:
        """Block the calling thread until the clock has advanced by `seconds`."""
        deadline = self.now() + seconds
        slept = 0.0
        while slept < seconds and self.now() < deadline:
            began = time.perf_counter()
            _real_sleep(MAX_STEP / SPEED)
            slept += min(time.perf_counter() - began, MAX_STEP)
        self._advance_to(deadline)  # The event loop is blocked, perhaps by this very call.

    def select(self, poll: Callable[[float], Events], timeout: float) -> Events:
        """Wait for the events of a selector, for at most `timeout` virtual seconds."""
        deadline = self.now() + timeout
        events = poll(0)
        while not events and (now := self.now()) < deadline:
            polling_began = time.thread_time()
            if _another_thread_works():
                events = poll(0.001)
                with self._lock:  # Otherwise the polling itself would make the wait count.
                    polled = time.thread_time() - polling_began
                    self._cpu_seconds = min(self._cpu_seconds + polled, time.process_time())
                continue
            step = min(deadline - now, MAX_STEP)
            _real_sleep(step / SPEED)
            if not (events := poll(0)):
                self._advance_to(now + step)
        return events

    def _advance_to(self, moment: float) -> None:
        with self._lock:
            self._now = max(self._now, moment)


def _another_thread_works() -> bool:
    """Return True if a thread runs, or waits for a CPU or for the disk. See proc_pid_stat(5)."""
    for thread in os.listdir("/proc/self/task"):
        if int(thread) != threading.get_native_id():
            with suppress(OSError), open(f"/proc/self/task/{thread}/stat", "rb", 0) as stat:
                if not stat.read(64).rpartition(b") ")[2].startswith(b"S"):
                    return True
    return False


@contextmanager
def virtual_time() -> Generator[None]:
    """Put the `time` module and the main thread's event loops on a virtual clock."""
    clock = VirtualClock()
    monotonic = time.monotonic()
    wall = time.time()
    used_logs: set[RateLimitedLog] = set()

    def select(selector: selectors.DefaultSelector, timeout: float | None = None) -> Events:
        if not timeout or threading.current_thread() is not threading.main_thread():
            return _real_select(selector, timeout)
        return clock.select(partial(_real_select, selector), timeout)

    def warning(
        log: RateLimitedLog, template: str, *values: object, exc_info: bool = False
    ) -> None:
        used_logs.add(log)
        _real_warning(log, template, *values, exc_info=exc_info)

    def set_no_timer(*_arguments: object) -> None:
        """Pauses for threads follow the real clock, on which this loop always looks busy."""

    def refuse(*_arguments: object, **_options: object) -> NoReturn:
        pytest.fail("a child process cannot follow virtual time; mark this test real_time")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "monotonic", lambda: monotonic + clock.now())
        patch.setattr(handles, "monotonic", time.monotonic)
        patch.setattr(clocks, "lease_time", time.monotonic)
        patch.setattr(time, "time", lambda: wall + clock.now())
        patch.setattr(time, "time_ns", lambda: int((wall + clock.now()) * 1e9))
        patch.setattr(time, "sleep", clock.sleep)
        patch.setattr(selectors.DefaultSelector, "select", select)
        patch.setattr(subprocess.Popen, "__init__", refuse)
        patch.setattr(RateLimitedLog, "warning", warning)
        patch.setattr(gil.LockSharer, "_set_timer", set_no_timer)
        patch.setattr(gil, "_pause", lambda: 0.0)
        yield
    # The clock goes back now, which would silence these logs in the next tests.
    for log in used_logs:
        log._next.clear()
