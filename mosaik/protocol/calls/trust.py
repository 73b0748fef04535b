"""Which calls are presumed to be awaited, so that a limit on unfinished calls need not refuse them.

A caller that awaits its call holds the command in any case, and makes no further call meanwhile, so a refusal
would save no memory. At the time of a call it is not known whether the caller will await it. So each task is
trusted with one unfinished call, which is not refused and does not count. Its further calls do count. A
blocked thread is trusted like a task.

A task may end or be cancelled before its call has finished. That call is *abandoned*, and counts from then
on. Tasks that each make one call and end would still never be refused. So when abandoned calls have overdrawn
the limit by `OVERDRAFT`, its owner trusts no task until there is room again. Small calls and large ones
overdraw separately, so that abandoned uploads do not shut out the small calls.
"""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final, Self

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


@dataclass(eq=False, slots=True)
class _Trust:
    """A trusted call, and the callback of the futures that end the trust: the call and its task, if any.

    ``ends`` is emptied at that time, because a failed call holds its command through its error.
    """

    ends: list[asyncio.Future[Any]]
    count: int
    size: int
    end: Callable[[Self], None]

    @property
    def caller(self) -> asyncio.Future[Any]:
        return self.ends[-1]

    def __call__(self, _: object) -> None:
        self.end(self)


class TrustedCalls:
    """The calls that are presumed to be ``awaited``, and their ``callers``."""

    def __init__(self) -> None:
        self.awaited: Final = Account()
        self._abandoned: Final = Account(), Account()
        self.callers: Final[set[object]] = set()
        self._latest: _Trust | None = None

    def forgive(self) -> None:
        """Note that the limit has room, although the abandoned calls count against it."""
        for each in self._abandoned:
            each.count = each.size = 0

    def abandoned(self, size: int) -> Account:
        """Return the calls that were abandoned since `forgive`, and are like one of ``size`` bytes."""
        # Tasks that start together all run before the callback for the end of the first one does.
        if self._latest is not None and self._latest.caller.done():
            self._end(self._latest)
        return self._abandoned[size > SMALL_CALL]

    def may_trust(self) -> bool:
        """Return True if the current caller is a blocked thread, or a task without a trusted call."""
        task = asyncio.current_task()
        return is_blocking_call.get() if task is None else task not in self.callers

    def trust(self, call: asyncio.Future[Any], count: int, size: int) -> None:
        """Leave a call of ``count`` commands out of the limit, until it has finished or is abandoned."""
        task = asyncio.current_task()
        ends: list[asyncio.Future[Any]] = [call] if task is None else [call, task]
        self._latest = trust = _Trust(ends, count, size, self._end)
        self.callers.add(trust.caller)
        self.awaited.add(count, size)
        for each in ends:
            each.add_done_callback(trust)

    def _end(self, trust: _Trust) -> None:
        if not trust.ends:
            return
        if self._latest is trust:
            self._latest = None
        self.callers.remove(trust.caller)
        self.awaited.add(-trust.count, -trust.size)
        call = trust.ends[0]
        if call.cancelled() or not call.done():
            self._abandoned[trust.size > SMALL_CALL].add(trust.count, trust.size)
        while trust.ends:
            trust.ends.pop().remove_done_callback(trust)
