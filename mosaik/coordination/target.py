"""What the handles need from a `Client` or a `Group`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any, Final, Protocol, TypeGuard, TypeVar, cast

from mosaik.errors import QueryOffline
from mosaik.machines.calls import Command, Query
from mosaik.machines.events import EventPage, EventRequest
from mosaik.primitives.position import Applied

__all__ = ["RETRY_DELAY", "Target", "execute", "query"]

R = TypeVar("R")

#: Seconds between two attempts of a request, while the group is unavailable.
RETRY_DELAY: Final = 0.05
#: Seconds for which a request through a `Group` is retried. A client has its own timeout.
_MEMBER_TIMEOUT: Final = 30.0


class Target(Protocol):
    """A connection to a group: a `Client` or a `Group`."""

    def execute(self, command: Any, /) -> Awaitable[Applied[Any]]:
        """Replicate a command exactly once. If there is an ``execute_once``, handles use that."""
        ...

    def query(self, query: Any, /) -> Awaitable[Any]:
        """Run a linearizable query."""
        ...

    def read_events(self, request: EventRequest, /) -> Awaitable[EventPage]:
        """Return the next events, waiting for one if necessary."""
        ...


class _Member(Target, Protocol):
    """A `Group`. Unlike a client's, its ``execute`` and ``query`` do not outlast an election."""

    def execute_once(self, command: Any, /, *, timeout: float) -> Awaitable[Applied[Any]]: ...


def _is_member(target: object) -> TypeGuard[_Member]:
    return hasattr(target, "execute_once")


async def execute(target: Target, command: Command[R]) -> R:
    """Replicate a command exactly once and return its result."""
    if _is_member(target):
        return cast("R", (await target.execute_once(command, timeout=_MEMBER_TIMEOUT)).result)
    return cast("R", (await target.execute(command)).result)


async def query(target: Target, request: Query[R]) -> R:
    """Run a linearizable query and return its result."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + _MEMBER_TIMEOUT
    while True:
        try:
            return cast("R", await target.query(request))
        except QueryOffline:
            if loop.time() >= deadline or not _is_member(target):
                raise
        await asyncio.sleep(RETRY_DELAY)
