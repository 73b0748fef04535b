"""Tracking of calls that have no timeout. Each must complete once the group has recovered."""

import asyncio
from collections.abc import Generator
from contextlib import contextmanager
from itertools import count
from typing import Final

from tests.simulation.world.node import SimNode

__all__ = ["PendingCalls"]


class PendingCalls:
    """The calls in progress, each with the process that made it."""

    def __init__(self) -> None:
        self._calls: dict[int, tuple[SimNode, object, str]] = {}
        self._ids: Final = count()

    @contextmanager
    def track(self, node: SimNode, description: str) -> Generator[None]:
        """Register a call on `node` for the duration of the block."""
        call_id = next(self._ids)
        self._calls[call_id] = (node, asyncio.get_running_loop(), description)
        try:
            yield
        finally:
            del self._calls[call_id]

    def unanswered(self) -> list[str]:
        """Describe the calls that are still in progress in a running process."""
        return [
            f"{description} at {node.name}"
            for node, loop, description in self._calls.values()
            if node.loop is loop
        ]
