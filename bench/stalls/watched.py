"""A state machine that reports the stalls of its node's event loop.

A group reads its machine's command type when it is joined. The watch starts at that moment, so it
also covers opening the store.
"""

from typing import Any, Final

import msgspec

from bench.stalls.loopwatch import LoopWatch, Stall
from mosaik.machines import ApplyContext, Map
from mosaik.testing import ClusterNode

__all__ = ["MACHINE", "Stalls", "WatchedMap", "stalls_of"]

MACHINE: Final = f"{__name__}:WatchedMap"


class Stalls(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """A query for the longest stalls, which optionally clears them."""

    clear: bool = False


class WatchedMap(Map[str, str]):
    """A map of strings that counts its commands and watches its event loop."""

    def __init__(self) -> None:
        super().__init__(str, str)
        self.applied = 0
        self._watch: LoopWatch | None = None

    @property
    def command_type(self) -> Any:
        if self._watch is None:
            self._watch = LoopWatch(lambda: self.applied)
        return super().command_type

    @property
    def query_type(self) -> Any:
        return super().query_type | Stalls

    def apply(self, command: Any, context: ApplyContext) -> Any:
        self.applied += 1
        return super().apply(command, context)

    def query(self, query: Any) -> Any:
        if isinstance(query, Stalls):
            # For its own classes, the caller's process would have to create this machine.
            return msgspec.to_builtins(self.stalls(query))
        return super().query(query)

    def stalls(self, query: Stalls) -> list[Stall]:
        """Return the longest stalls of this node's loop, longest first."""
        assert self._watch is not None
        stalls = self._watch.stalls()
        if query.clear:
            self._watch.clear()
        return stalls


async def stalls_of(node: ClusterNode, *, clear: bool = False) -> list[Stall]:
    """Return the longest stalls of a node's event loop so far."""
    answer: Any = await node.query(Stalls(clear), strong=False)
    return msgspec.convert(answer, list[Stall])
