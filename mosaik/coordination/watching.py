"""`Watch`, an iterator over the events of a state machine."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Generic, Self, TypeVar, overload

from msgspec.structs import replace

from mosaik.coordination.target import (
    RETRY_DELAY,
    Target,
    check_target,
    read_events,
    require_cluster,
)
from mosaik.errors import CodecError, ConfigError, QueryOffline
from mosaik.machines.events import MAX_WAIT, Event, EventPage, EventRequest, StoredEvent
from mosaik.machines.values.unknown import decode_event
from mosaik.primitives.encoding.codec import Codec

V = TypeVar("V")

#: Seconds without contact with a quorum after which a watch raises. It outlasts an election.
DEFAULT_TIMEOUT: Final = 10.0


class Watch(Generic[V]):
    """An endless asynchronous iterator over events. `KV.watch` and `watch` create it.

    It yields every matching event in order and exactly once, through leader changes and reconnects.
    It holds at most one page of events, and nothing on the members, so it needs no closing. Use it
    from one task at a time.

    A step of the iteration may raise:

    * `QueryOffline`: no quorum could be reached within the timeout. Iterate again to continue.
    * `Compacted`: the next events are no longer kept, or another cluster has replaced the one in which
      the watch began. Read the state again and start a new watch.

    Cancelling a step loses no event.
    """

    def __init__(
        self,
        target: Target,
        key: str,
        *,
        exact: bool,
        since: int | None,
        timeout: float,
        decode: Callable[[bytes | None], V],
        cluster: bytes = b"",
        details: bool = False,
    ) -> None:
        if not timeout > 0:
            raise ConfigError(f"timeout must be a positive number of seconds, not {timeout}")
        self._target: Final = check_target(target)
        self._timeout: Final = timeout
        self._decode: Final = decode
        self._request = EventRequest(
            key, not exact, since, wait=min(timeout / 3, MAX_WAIT), details=details
        )
        #: The cluster that the revisions belong to. By default, the first reply decides.
        self._cluster = cluster
        self._buffer: Final[deque[StoredEvent]] = deque()

    @property
    def revision(self) -> int | None:
        """The ``since`` with which a new watch would continue this one. None before it has started.

        Save this, not the revision of the last event. Until all events of a revision have been yielded,
        it is the revision before, so a new watch repeats some of them and loses none. It also advances
        while only other keys change.
        """
        return self._buffer[0].revision - 1 if self._buffer else self._request.since

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event[V]:
        while not self._buffer:
            require_cluster(self._target, self._cluster)
            page = await self._read()
            self._cluster = require_cluster(self._target, self._cluster)
            self._buffer.extend(page.events)
            self._request = page.next_request(self._request)
        event = self._buffer.popleft()
        return Event(
            event.revision, event.key, self._decode(event.value), event.previous, event.lease
        )

    async def _read(self) -> EventPage:
        # Yield even if a page is ready, so that catching up on a member does not stall its loop.
        await asyncio.sleep(0)
        # The first request does not wait, or it could move to another cluster unnoticed.
        request, cause = self._request if self._cluster else replace(self._request, wait=0.0), None
        clock = asyncio.get_running_loop().time
        deadline = clock() + self._timeout
        while (left := deadline - clock()) > 0:
            try:
                return await read_events(self._target, request, min(left, 2 * MAX_WAIT))
            except (QueryOffline, TimeoutError) as error:
                request, cause = replace(request, wait=0.0), error
            await asyncio.sleep(RETRY_DELAY)
        raise QueryOffline(
            f"the watch of {request.key!r} reached no quorum for {self._timeout:g} s, so its events "
            "may be delayed. Iterate again to continue",
            request,
        ) from cause


@overload
def watch(
    target: Target,
    key: str = "",
    *,
    type: type[V],
    exact: bool = False,
    since: int | None = None,
    timeout: float = DEFAULT_TIMEOUT,
) -> Watch[V]: ...
@overload
def watch(
    target: Target,
    key: str = "",
    *,
    type: Any = Any,
    exact: bool = False,
    since: int | None = None,
    timeout: float = DEFAULT_TIMEOUT,
) -> Watch[Any]: ...
def watch(
    target: Target,
    key: str = "",
    *,
    type: Any = Any,
    exact: bool = False,
    since: int | None = None,
    timeout: float = DEFAULT_TIMEOUT,
) -> Watch[Any]:
    """Watch the events that a `Machine` emits. For a `KeyValue` machine, use `KV.watch`.

    See `Watch` for the guarantees and errors of the resulting iterator.

    Args:
        target: A `Client` or a `Group`.
        key: The prefix of the events' keys. By default, all events match.
        type: The type as which each event's value is decoded. A mismatch raises `CodecError`. A
            member that the type lacks arrives as `mosaik.Unknown`, and a field that it lacks is dropped.
        exact: Match only ``key`` itself.
        since: Start after this revision. By default, start when the iteration does.
        timeout: Seconds without contact with a quorum after which the iteration raises.
    """
    codec: Codec[Any] = Codec(type)

    def decode(value: bytes | None) -> Any:
        try:
            return None if value is None else codec.decode(value)
        except CodecError:
            return decode_event(value, type)

    return Watch(target, key, exact=exact, since=since, timeout=timeout, decode=decode)
