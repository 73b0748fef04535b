"""The calls that wait to be sent, and the time of the next frame.

Commands and reads have separate queues, because commands also wait for a leader.

*Urgent* commands renew leases. They are outside the session, the order and the limits, and have a third
queue and their own frames. Repeating one is harmless, so they are retried and fail as reads do.
"""

import asyncio
from bisect import insort
from collections import deque
from collections.abc import Callable, Mapping
from threading import get_ident
from typing import Final, assert_never

from mosaik.client.dispatch.calls import (
    COMMAND,
    EVENTS,
    STRONG_QUERY,
    URGENT,
    WEAK_QUERY,
    CallBatch,
)
from mosaik.client.dispatch.member import CurrentMember
from mosaik.protocol.clients.wire import MAX_BATCH

#: Seconds for which nothing is sent after a member did not serve a call.
_RETRY_DELAY: Final = 0.02


class Queues:
    """The ids of the queued batches, in ascending order. Some of these batches may have finished.

    Attributes:
        turns: The queues of commands and reads. They take turns to be the first in a frame, so that neither
            starves the other.
        send: Sends what may be sent now.
        thread: The event loop's thread until the end of a turn that has something to send, and otherwise 0.
    """

    def __init__(self, member: CurrentMember) -> None:
        self.commands: Final = deque[int]()
        self.reads: Final = deque[int]()
        self.urgent: Final = deque[int]()
        self.turns: Final = [self.commands, self.reads]
        self.send: Callable[[], None] = lambda: None
        self.thread = 0
        self._member = member
        self._loop = asyncio.get_running_loop()
        self._flusher: asyncio.Handle | None = None

    def add(self, batch: CallBatch, *, at_once: bool = False) -> None:
        """Put a batch in its place in its queue, and send it in this turn of the loop or ``at_once``."""
        kind = batch.kind
        if kind is COMMAND:
            queue = self.commands
        elif kind is STRONG_QUERY or kind is WEAK_QUERY or kind is EVENTS:
            queue = self.reads
        elif kind is URGENT:
            queue = self.urgent
        else:
            assert_never(kind)
        if queue and queue[-1] > batch.id:
            insort(queue, batch.id)
        else:
            queue.append(batch.id)
        if at_once and self._flusher is None:
            self._flush()
        else:
            self.flush_soon()

    def prune(self, unfinished: Mapping[int, CallBatch]) -> None:
        """Drop the ids of finished batches, if they are most of a queue."""
        for queue in self.turns:
            if len(queue) > 2 * len(unfinished) + MAX_BATCH:
                kept = [id_ for id_ in queue if id_ in unfinished]
                queue.clear()
                queue.extend(kept)

    def flush_soon(self) -> None:
        if self._flusher is None and self._member.connection is not None:
            self._flusher, self.thread = self._loop.call_soon(self._flush), get_ident()

    def pause(self) -> None:
        """Send nothing for a moment, because the member has not served a call."""
        if self._flusher is not None:
            self._flusher.cancel()
        self._flusher, self.thread = self._loop.call_later(_RETRY_DELAY, self._flush), 0

    def _flush(self) -> None:
        self._flusher, self.thread = None, 0
        self.send()
