"""Finds the revision at which a new watch starts, ahead of the application's later commands.

A watch must deliver every change that its handle makes after ``watch()`` has returned. This node's own state
may be old, so the start is a linearizable read. A command could overtake that read, and the watch would then
start behind the command's events. So the commands that the application submits meanwhile stay paused in the
queue. They do not wait for a later watch, and no other source waits at all.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from mosaik.errors import QueryOffline
from mosaik.replica.apply.watchers import Watchers
from mosaik.replica.requests.lanes import Lanes
from mosaik.replica.requests.submission import APPLICATION, Submission
from mosaik.state_machine.protocol.events import EventPage, EventRequest

#: Seconds between two reads, while no quorum answers.
_RETRY_DELAY: Final = 0.05


class WatchStarts:
    """The watches of this node that do not know their first revision yet.

    ``resume`` is called with each submission that no longer waits for one of them.

    Attributes:
        pending: The numbers of those watches.
    """

    def __init__(
        self, watchers: Watchers, callers: Lanes, resume: Callable[[Submission], None]
    ) -> None:
        self._watchers, self._callers, self._resume = watchers, callers, resume
        self._loop: Final = asyncio.get_running_loop()
        self.pending: Final[set[int]] = set()
        self._last = 0

    def start(self, request: EventRequest) -> asyncio.Future[EventPage]:
        """Read the current revision for a request without ``since``, until that succeeds or is cancelled."""
        if lane := self._callers.by_source.get(APPLICATION):
            # A later command must not join a submission that is not paused.
            lane[-1].is_open = False
        self._last += 1
        self.pending.add(self._last)
        task = self._loop.create_task(self._read(request), name="mosaik watch")
        task.add_done_callback(partial(self._on_done, self._last))
        return task

    async def _read(self, request: EventRequest) -> EventPage:
        while True:
            try:
                return await self._watchers.read(request)
            except QueryOffline:
                await asyncio.sleep(_RETRY_DELAY)

    def pause(self, submission: Submission) -> None:
        """Keep a submission from being sent until the pending watches have started."""
        submission.is_paused, submission.after_watch = True, self._last

    def _on_done(self, number: int, _: object) -> None:
        self.pending.remove(number)
        if lane := self._callers.by_source.get(APPLICATION):
            oldest = min(self.pending, default=inf)
            for submission in [each for each in lane if 0 < each.after_watch < oldest]:
                submission.after_watch = 0
                self._resume(submission)
