"""State machines that report the stalls of their node's event loop, some with a planted bug.

A group reads its machine's command type when it is joined. The watch starts at that moment, so it
also covers opening the store.
"""

from __future__ import annotations

import time
from typing import Any, Final

import msgspec

from mosaik.groups.runtime.machine import apply as applier
from mosaik.machines import ApplyContext, Map
from tests.processes.support.loopwatch import LoopWatch, Stall

__all__ = [
    "BLOCKED",
    "BLOCKING_KEY",
    "Stalls",
    "WatchedMap",
    "blocking_map",
    "unsliced_map",
    "watched_map",
]

#: Seconds for which the planted bug blocks the loop, and the key that triggers it.
BLOCKED: Final = 0.03
BLOCKING_KEY: Final = "block"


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
            # For its own classes, the test's process would create this machine, and plant its bug.
            return msgspec.to_builtins(self.stalls(query))
        return super().query(query)

    def stalls(self, query: Stalls) -> list[Stall]:
        """Return the longest stalls of this node's loop, longest first."""
        assert self._watch is not None
        stalls = self._watch.stalls()
        if query.clear:
            self._watch.clear()
        return stalls


class BlockingMap(WatchedMap):
    """A planted bug: one command blocks the event loop."""

    def apply(self, command: Any, context: ApplyContext) -> Any:
        if command.key == BLOCKING_KEY:
            time.sleep(BLOCKED)  # the planted bug
        return super().apply(command, context)


def watched_map() -> WatchedMap:
    return WatchedMap()


def blocking_map() -> BlockingMap:
    return BlockingMap()


def unsliced_map() -> WatchedMap:
    """Plant a bug: read and apply all committed entries without yielding to the loop."""
    applier.__dict__.update(SLICE=float("inf"), READ_BYTES=1 << 40)
    return WatchedMap()
