"""What the handles need from a `Client` or a `Group`."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final, Protocol, TypeVar, cast

from mosaik.machines.calls import Command, Query
from mosaik.machines.events import EventPage, EventRequest
from mosaik.primitives.position import Applied

__all__ = ["RETRY_DELAY", "Target", "execute", "query"]

R = TypeVar("R")

#: Seconds between two attempts of a request, while the group is unavailable.
RETRY_DELAY: Final = 0.05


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


async def execute(target: Target, command: Command[R]) -> R:
    """Replicate a command exactly once and return its result."""
    execute_once = getattr(target, "execute_once", target.execute)
    return cast("R", (await execute_once(command)).result)


async def query(target: Target, request: Query[R]) -> R:
    """Run a linearizable query and return its result."""
    return cast("R", await target.query(request))
