"""Which calls are presumed to be awaited, so that a limit on unfinished calls need not refuse them.

A caller that awaits its call holds the command in any case, and makes no further call meanwhile, so a refusal
would save no memory. At the time of a call it is not known whether the caller will await it. So each task is
trusted with *one* unfinished call, which is not refused and does not count. Its further calls do count. A
blocked thread is trusted like a task.

A task may end or be cancelled before its call has finished. That call is *abandoned*, and counts from then
on. Tasks that each make one call and end would still never be refused. So when abandoned calls have overdrawn
the limit by `OVERDRAFT`, its owner trusts no task until there is room again. Small calls and large ones
overdraw separately, so that abandoned uploads do not shut out the small calls.
"""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

#: The fraction of a limit by which abandoned calls may exceed it.
OVERDRAFT: Final = 1 / 8
#: The most encoded bytes of a small call.
SMALL_CALL: Final = 16 * 1024
#: True while a call is being started for a thread that waits for its result; see `mosaik.blocking`.
is_blocking_call: Final = ContextVar("is_blocking_call", default=False)


class Account:
    """The number and the encoded bytes of some callers' unfinished commands."""

    count = size = 0

    def add(self, count: int, size: int) -> None:
        self.count += count
        self.size += size


class TrustedCalls:
    """The calls that are presumed to be ``awaited``, and their ``callers``."""

    def __init__(self) -> None:
        self.awaited: Final = Account()
        self._abandoned: Final = Account(), Account()
        self.callers: Final[set[object]] = set()
        #: The caller that was trusted last, and the function that ends its trust.
        self._latest: tuple[asyncio.Future[Any], Callable[[object], None]] | None = None

    def forgive(self) -> None:
        """Note that the limit has room, although the abandoned calls count against it."""
        for each in self._abandoned:
            each.count = each.size = 0

    def abandoned(self, size: int) -> Account:
        """Return the calls that were abandoned since `forgive`, and are like one of ``size`` bytes."""
        # Tasks that start together all run before the callback for the end of the first one does.
        if self._latest is not None and self._latest[0].done():
            self._latest[1](None)
        return self._abandoned[size > SMALL_CALL]

    def may_trust(self) -> bool:
        """Return True if the current caller is a blocked thread, or a task without a trusted call."""
        task = asyncio.current_task()
        return is_blocking_call.get() if task is None else task not in self.callers

    def trust(self, call: asyncio.Future[Any], count: int, size: int) -> None:
        """Leave a call of ``count`` commands out of the limit, until it has finished or is abandoned."""
        task = asyncio.current_task()
        ends: list[asyncio.Future[Any]] = [call] if task is None else [call, task]
        caller = ends[-1]

        def on_end(_: object) -> None:
            if not ends:
                return
            while ends:
                ends.pop().remove_done_callback(on_end)
            if self._latest is not None and self._latest[0] is caller:
                self._latest = None
            self.callers.remove(caller)
            self.awaited.add(-count, -size)
            if call.cancelled() or not call.done():
                self._abandoned[size > SMALL_CALL].add(count, size)

        self._latest = caller, on_end
        self.callers.add(caller)
        self.awaited.add(count, size)
        for each in ends:
            each.add_done_callback(on_end)
