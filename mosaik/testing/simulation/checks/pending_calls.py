"""Who waits for an answer: once the group is whole again, everybody has to get one."""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from contextlib import contextmanager
from itertools import count
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from mosaik.testing.simulation.world.node import SimNode

__all__ = ["Waiting"]


class Waiting:
    """What is under way, by the process that asked for it. With a process its questions are gone."""

    def __init__(self) -> None:
        self._asked: dict[int, tuple[SimNode, object, str]] = {}
        self._numbers: Final = count()

    @contextmanager
    def asking(self, node: SimNode, what: str) -> Generator[None]:
        """Something is asked of a node while this is entered."""
        number = next(self._numbers)
        self._asked[number] = (node, asyncio.get_running_loop(), what)
        try:
            yield
        finally:
            del self._asked[number]

    def unanswered(self) -> list[str]:
        """What living processes wait for."""
        return [
            f"{what} at {node.name}"
            for node, loop, what in self._asked.values()
            if node.loop is loop
        ]
