"""The queue of the work that a member has yet to do for one client."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from itertools import repeat
from typing import Any, Final

from mosaik.transport.contract import Link

#: The most commands that one step checks, and the most queries that it runs.
STEP_CALLS: Final = 128


class Steps(deque[tuple[Callable[..., None], tuple[Any, ...]]]):
    """A connection's steps, in the order in which they run. Each is a function and its arguments.

    Attributes:
        schedule: Asks the service to run the steps soon.
        serve: Like ``schedule``, but the service may run them at once. Do not call it while the group's
            `Driver` is running.
        until: The ``perf_counter`` time at which the current slice ends.
    """

    __slots__ = ("_link", "schedule", "serve", "until")

    def __init__(self, link: Link, schedule: Callable[[], None], serve: Callable[[], None]) -> None:
        super().__init__()
        self._link = link
        self.schedule: Final = schedule
        self.serve: Final = serve
        self.until = 0.0

    def add_each(self, step: Callable[..., None], *arguments: Iterable[Any]) -> None:
        """Queue the calls that ``map(step, *arguments)`` would make."""
        self.extend(zip(repeat(step), zip(*arguments, strict=False)))

    def add_calls(
        self, step: Callable[..., None], ids: list[int], payloads: list[bytes], *arguments: Any
    ) -> None:
        """Queue ``step(ids, payloads, *arguments)``, in several steps if the calls are too many for one."""
        while len(ids) > STEP_CALLS:
            self.append((step, (ids[:STEP_CALLS], payloads[:STEP_CALLS], *arguments)))
            ids, payloads = ids[STEP_CALLS:], payloads[STEP_CALLS:]
        self.append((step, (ids, payloads, *arguments)))

    def add_when_done(self, future: asyncio.Future[Any], step: Callable[[Any], None]) -> None:
        """Queue ``step(future)`` when the future is done."""

        def queue(_: object) -> None:
            if not future.cancelled():
                future.exception()  # Retrieve it, because the step does not run after a close.
            if not self._link.closed:
                self.append((step, (future,)))
                self.serve()

        future.add_done_callback(queue)
