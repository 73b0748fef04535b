"""Buffers the events that have arrived for a `Watch`, and requests more from a member.

Theory of operation
-------------------
A request stays open between the steps of the iteration, and the member pushes events to it. Each pushed
batch, and the page of events that ends the request, advance the watch's position in the sequence of events.
The next request continues from that position, on any member. A cancelled step leaves the request open too, or
a reader with a short timeout would never move its position.

A watch without ``since`` asks for the current revision as soon as it is created; see `follow_events`. Any
other request is made by a reader that finds the buffer empty. At most one is open, and it brings at most two
pages, so that is all that a watch holds if it is not read.
"""

import asyncio
import hmac
from collections import deque
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from mosaik.coordination.target import (
    RETRY_DELAY,
    Target,
    cluster_of,
    follow_events,
    require_cluster,
    shared_secret_of,
)
from mosaik.errors import MosaikError, QueryOffline
from mosaik.state_machine.protocol.events import MAX_WAIT, EventPage, EventRequest, StoredEvent
from mosaik.state_machine.protocol.keys import key_to_bytes

_SIGNING: Final = "mosaik watch position 1"


class EventBuffer:
    """Holds the events that a watch has received but not yet yielded.

    ``since`` is the revision up to which all events have been received. Revisions are only meaningful within
    one cluster, and a restore starts a new one. So ``cluster`` is the id of the cluster that sent the events.
    If it is empty, the first reply sets it. ``request`` is the watch as its creator has described it.
    """

    def __init__(
        self, target: Target, request: EventRequest, timeout: float, cluster: bytes
    ) -> None:
        self.events: Final[deque[StoredEvent]] = deque()
        self.since = request.since
        self._skip = 0
        self._target: Final = target
        self.request: Final = request
        self._timeout: Final = timeout
        self.cluster = cluster
        self._open: asyncio.Future[EventPage] | None = None
        #: What the reader waits for, and the loop time at which it gives up.
        self._arrival: asyncio.Future[None] | None = None
        self._deadline = 0.0
        self._may_start = request.since is None
        #: Why the start has failed, until a reader is told. A later start would hide a gap.
        self._start_error: BaseException | None = None

    def start(self) -> None:
        """Ask for the revision at which a watch without ``since`` starts, unless that has been done."""
        if self._may_start:
            self._ask(0.0, self._timeout)

    def signing_key(self) -> bytes:
        """Return the secret that signs a position of this watch before the position is handed out.

        The secret is derived from the group key and the watched keys. It is therefore the same on every host
        for watches of these keys, and differs for other watches.
        """
        scope = msgspec.msgpack.encode(
            (_SIGNING, key_to_bytes(self.request.key), self.request.prefix)
        )
        return hmac.digest(shared_secret_of(self._target), scope, "sha256")

    def restarted(self, since: int | None) -> EventBuffer:
        """Cancel this buffer's request, and return an empty buffer that watches the same keys.

        The new buffer starts after the revision ``since``. It accepts events from whichever cluster replies
        first, even if the group has been restored meanwhile.
        """
        self._cancel()
        return EventBuffer(self._target, replace(self.request, since=since), self._timeout, b"")

    def receive(self) -> asyncio.Future[None]:
        """Return a future that completes when the member next sends a batch of events, which may be empty.

        Send a request first if none is open. See `Watch` for the errors.
        """
        loop = asyncio.get_running_loop() if self._open is None else self._open.get_loop()
        arrival = self._arrival = loop.create_future()
        self._deadline = loop.time() + self._timeout
        if self.since is None:  # That request has no timeout of its own.
            timer = loop.call_at(self._deadline, self._give_up, arrival, None)
            arrival.add_done_callback(lambda _: timer.cancel())
        if (error := self._start_error) is not None:
            self._start_error = None
            self._on_error(error)
        elif self._open is None:
            # The first request does not wait, or it could move to another cluster unnoticed.
            self._ask(self.request.wait if self.cluster else 0.0, self._timeout)
        return arrival

    def _ask(self, wait: float, timeout: float) -> None:
        self._may_start = False
        request = replace(self.request, since=self.since, skip=self._skip, wait=wait)
        try:
            require_cluster(self._target, self.cluster)
            self._open = follow_events(self._target, request, min(timeout, 2 * MAX_WAIT), self)
        except MosaikError as error:
            self._on_error(error)
        else:
            self._open.add_done_callback(self._on_done)

    def is_awaited(self) -> bool:
        """Return True if a reader is waiting for events; see `Follower`."""
        return self._arrival is not None and not self._arrival.done()

    def add(self, page: EventPage, cluster: bytes) -> None:
        """Append the events that a member has sent, and wake the waiting reader; see `Follower`."""
        self.cluster = self.cluster or cluster
        if cluster != self.cluster:
            self._cancel()  # The next request finds that the cluster has been replaced.
            return
        self.events.extend(page.events)
        self.since, self._skip = page.revision, page.skip
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)

    def _on_done(self, request: asyncio.Future[EventPage]) -> None:
        self._open = None
        if not request.cancelled():
            if (error := request.exception()) is not None:
                self._on_error(error)
                return
            self.add(request.result(), cluster_of(self._target).value)
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)

    def _on_error(self, error: BaseException) -> None:
        arrival = self._arrival
        if arrival is None or arrival.done():
            if self.since is None:
                self._start_error = error
            return  # If the error persists, the reader's next request gets it too.
        if isinstance(error, QueryOffline | TimeoutError):
            arrival.get_loop().call_later(RETRY_DELAY, self._retry, arrival, error)
        else:
            arrival.set_exception(error)

    def _retry(self, arrival: asyncio.Future[None], cause: BaseException) -> None:
        if arrival.done():
            return
        if (left := self._deadline - arrival.get_loop().time()) > 0:
            self._ask(0.0, left)
        else:
            self._give_up(arrival, cause)

    def _give_up(self, arrival: asyncio.Future[None], cause: BaseException | None) -> None:
        if arrival.done():
            return
        error = QueryOffline(
            f"the watch of {self.request.key!r} reached no quorum for {self._timeout:g} s, so its "
            "events may be delayed. Iterate again to continue",
            replace(self.request, since=self.since, skip=self._skip),
        )
        error.__cause__ = cause
        arrival.set_exception(error)

    def _cancel(self) -> None:
        self._may_start = False
        if self._open is not None:
            self._open.cancel()

    def abandon(self) -> None:
        """End the open request, from any thread."""
        self._may_start = False
        if (request := self._open) is not None:
            with suppress(RuntimeError):  # The event loop is closed.
                request.get_loop().call_soon_threadsafe(request.cancel)
