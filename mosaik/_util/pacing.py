"""Helpers that limit the rate of retries, of bulk data, and of work that unauthenticated peers can cause."""

import asyncio
import math
import random
import selectors
import time
from collections.abc import Callable, Collection, Coroutine, Generator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

#: After each piece of work that unverified peers control, pause for this multiple of its duration.
IDLE_FACTOR: Final = 9
#: The longest pause of a `PacedSelector` in seconds, so that a probe is answered after a large report.
_MAX_PAUSE: Final = 0.25
#: Seconds that the data within a `Window` should take to be confirmed.
_WINDOW_SECONDS: Final = 1.0
#: The factor by which a window may exceed what was measured. A link may let a short burst through.
_WINDOW_GROWTH: Final = 8


class Backoff:
    """Pauses in seconds that double from ``first`` up to ``longest``. ``pause`` is the upcoming one."""

    def __init__(self, first: float, longest: float) -> None:
        self._first = self.pause = min(first, longest)
        self._longest = longest

    def next(self) -> float:
        pause, self.pause = self.pause, min(2 * self.pause, self._longest)
        return pause

    def reset(self) -> None:
        self.pause = self._first


def pause_after(waited: float) -> float:
    """Return the seconds to pause before retrying a call that has waited ``waited`` seconds so far."""
    return min(max(waited / 2, 0.02), 0.5)


class Budget:
    """Limits some kind of work to a fraction, ``share``, of the event loop's time.

    Unused time accumulates up to ``burst`` seconds, which can be spent at once.
    """

    def __init__(self, burst: float, share: float = 0.05) -> None:
        self._burst = burst
        self._share = share
        self._repaid_at = -math.inf

    def charge(self, seconds: float) -> None:
        earliest = time.monotonic() - self._burst / self._share
        self._repaid_at = max(self._repaid_at, earliest) + seconds / self._share

    @contextmanager
    def spending(self) -> Generator[None]:
        """Count the CPU time of a ``with`` block against the budget. The block must not await."""
        started_at = time.thread_time()
        try:
            yield
        finally:
            self.charge(time.thread_time() - started_at)

    def delay(self) -> float:
        """Return the seconds until more work is allowed, or 0 if it is allowed now."""
        return max(0.0, self._repaid_at - time.monotonic())


class Window:
    """A limit on the bytes that are sent but not yet confirmed, which adapts to the network's speed.

    The limit bounds the time that a new message waits behind those bytes.
    """

    def __init__(self, least: int, most: int) -> None:
        self._least = self._limit = least
        self._most = most
        self._valid_until = 0.0

    def limit(self, now: float) -> int:
        """Return how many bytes may be unconfirmed. Without a recent measurement, it is the minimum."""
        return self._limit if now < self._valid_until else self._least

    def measure(self, size: int, sent_at: float, now: float) -> None:
        """Adapt the limit after the peer has confirmed the data that was sent at ``sent_at``.

        ``size`` is the number of bytes that were unconfirmed just after that data was sent.
        """
        factor = _WINDOW_SECONDS / max(now - sent_at, _WINDOW_SECONDS / _WINDOW_GROWTH)
        # That a little data was on time does not show that more would be late.
        least = self.limit(now) if factor >= 1 else self._least
        self._limit = min(max(int(size * factor), least), self._most)
        if size * _WINDOW_GROWTH >= self._limit:
            self._valid_until = now + 2 * _WINDOW_SECONDS


def jittered(seconds: float) -> float:
    """Vary a pause by half in either direction, so that peers do not retry in lockstep."""
    return seconds * random.uniform(0.5, 1.5)  # noqa: S311 - not for security


async def run_staggered(
    next_attempt: Callable[[], Coroutine[Any, Any, None] | None],
    delay: Callable[[], float],
    *until: asyncio.Future[Any],
    extension: Callable[[], float] = lambda: 0.0,
) -> None:
    """Run overlapping attempts, starting the next when one has ended or after ``delay()`` seconds.

    ``next_attempt`` returns each attempt's coroutine, or None if there is none. The delay is prolonged by
    ``extension()`` seconds, for as long as that is positive. Return when no attempt is left or one of the
    futures ``until`` is done, and cancel the attempts that are still running.
    """
    tasks: list[asyncio.Future[Any]] = []
    try:
        while not any(each.done() for each in until):
            if (attempt := next_attempt()) is not None:
                tasks.append(asyncio.create_task(attempt))
            if not tasks:
                return
            timeout = None if attempt is None else delay()
            wait = partial(asyncio.wait, [*tasks, *until], return_when="FIRST_COMPLETED")
            ended, _ = await wait(timeout=timeout)
            while not ended and (timeout := extension()) > 0:
                ended, _ = await wait(timeout=timeout)
            for task in [task for task in tasks if task.done()]:
                tasks.remove(task)
                task.result()
    finally:
        for task in tasks:
            task.cancel()


async def run_scans(
    scan: Callable[[], float | None], wakeup: asyncio.Event, tasks: Collection[asyncio.Task[None]]
) -> None:
    """Call ``scan`` repeatedly until cancelled: whenever ``wakeup`` is set, or its timeout has passed.

    ``scan`` returns that timeout in seconds, or None for no timeout. The calls get at most a tenth of the
    loop's time. ``tasks`` is a live view of the tasks that they have started, which are cancelled at the end.
    """
    loop = asyncio.get_running_loop()
    try:
        while True:
            wakeup.clear()
            started_at = loop.time()
            wait = scan()
            # Leave the loop to other work, however often peers cause a wakeup.
            await asyncio.sleep(IDLE_FACTOR * (loop.time() - started_at))
            with suppress(TimeoutError):
                async with asyncio.timeout(wait):
                    await wakeup.wait()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class TurnQueue:
    """A first-come queue that lets at most ``limit`` callers be active, or have a turn, at one time."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._waiting: dict[Callable[[], None], float] = {}
        self._running: dict[Callable[[], None], asyncio.TimerHandle] = {}

    def add(self, wake: Callable[[], None], timeout: float) -> None:
        """Call ``wake`` in its turn. The turn lasts until `remove`, or at most ``timeout`` seconds."""
        self._waiting[wake] = timeout
        self._admit()

    def remove(self, wake: Callable[[], None]) -> None:
        """End a caller's turn, or its wait."""
        self._waiting.pop(wake, None)
        if (timer := self._running.pop(wake, None)) is not None:
            timer.cancel()
            self._admit()

    def has_turn(self, wake: Callable[[], None]) -> bool:
        return wake in self._running

    def _admit(self) -> None:
        while self._waiting and len(self._running) < self._limit:
            wake = next(iter(self._waiting))
            timeout = self._waiting.pop(wake)
            self._running[wake] = asyncio.get_running_loop().call_later(timeout, self.remove, wake)
            wake()


class PacedSelector(selectors.DefaultSelector):
    """A selector that limits the thread that created it to a tenth of a core."""

    def __init__(self) -> None:
        super().__init__()
        self._resumed_at = time.thread_time()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        busy = time.thread_time() - self._resumed_at
        time.sleep(min(busy * IDLE_FACTOR, _MAX_PAUSE))  # the pause is the purpose
        ready = super().select(timeout)
        self._resumed_at = time.thread_time()
        return ready
