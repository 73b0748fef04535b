"""The count of a running group's handles. `closing` stops the group when none is left."""

import asyncio
from collections import deque
from typing import Any


class HandleCount:
    """The handles of one group. Only `drop` may be called outside the event loop.

    Attributes:
        open: The handles that are not closed. It includes dropped ones until `subtract_dropped`.
        calls: The unfinished calls that were pending when the last handle was dropped.
        closer: The task that closes the group after its last handle was dropped. The event loop holds
            tasks only weakly.
    """

    def __init__(self) -> None:
        self.open = 0
        self.calls: set[asyncio.Future[Any]] = set()
        self.closer: asyncio.Task[None] | None = None
        #: One item per dropped handle. Unlike an addition, an append is atomic.
        self._dropped: deque[None] = deque()

    def drop(self) -> None:
        """Note a handle that was garbage collected, which can happen in any thread."""
        self._dropped.append(None)

    def subtract_dropped(self) -> bool:
        """Return True if that has subtracted the last handle."""
        before = self.open
        while self._dropped:
            self._dropped.pop()
            self.open -= 1
        return before > self.open == 0
