"""State machines with a planted bug that stalls their node's event loop."""

import time
from typing import Any, Final

from bench.stalls.watched import WatchedMap
from mosaik.machines import ApplyContext
from mosaik.replica.apply import applier

#: Seconds for which the planted bug blocks the loop, and the key that triggers it.
BLOCKED: Final = 0.2
BLOCKING_KEY: Final = "block"


class BlockingMap(WatchedMap):
    """A planted bug: one command blocks the event loop."""

    def apply(self, command: Any, context: ApplyContext) -> Any:
        if command.key == BLOCKING_KEY:
            time.sleep(BLOCKED)  # the planted bug
        return super().apply(command, context)


def unsliced_map() -> WatchedMap:
    """Plant a bug: read and apply all committed entries without yielding to the loop."""
    applier.__dict__.update(SLICE=float("inf"), READ_BYTES=1 << 40)
    return WatchedMap()
