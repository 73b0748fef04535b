"""A watch as server-sent events.

An id is the watch's position after the event: the cluster and `Watch.revision`. The position is also sent
without an event, at the start and whenever the member confirms it. So a browser that has seen no event
yet resumes without a gap too, and a proxy sees that the connection is alive.
"""

import asyncio
import re
from collections import deque
from collections.abc import AsyncGenerator, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec

from mosaik._util.validation import Seconds, seconds
from mosaik.coordination.watching import Watch, buffer_of, restart_watch
from mosaik.encoding.registered import CONVERTERS
from mosaik.encoding.text_classes import is_secret, is_text_class, to_text
from mosaik.errors import CodecError, Compacted, QueryOffline
from mosaik.state_machine.protocol.events import Event

_ID: Final = re.compile(r"([0-9a-f]{1,64})-([0-9]{1,18})")
#: The milliseconds after which a browser reconnects. Its default is several seconds.
_RETRY: Final = b"retry: 250\n"
_RESET: Final = b"event: reset\ndata: {}\n"


async def server_sent_events(
    watch: Watch[Any], last_event_id: str | None = None, *, duration: Seconds = 15.0
) -> AsyncGenerator[bytes]:
    """Yield the body of a `text/event-stream` response, for the framework's streaming response class.

    Each message has the JSON `{"revision": ..., "key": ..., "value": ...}`, with bytes in Base64. A browser
    that reconnects, to any worker on any host, loses no event. If it was cut off among the events of one
    revision, it gets those again. If the events are no longer kept, it gets an event named `reset`, and
    must read the state again. The stream continues from before that read.

    Args:
        watch: A new watch. Its `since` applies to the browser's first request. A Pydantic model has its
            usual JSON, in which secrets are masked.
        last_event_id: The request's header `Last-Event-ID`. An invalid one causes a reset.
        duration: The seconds after which the response ends, and the browser reconnects. A web server
            waits for open responses when it stops or reloads. The response also ends without a quorum.

    Raises:
        CodecError: A value is not of the watch's type, or has no form in JSON. The browser gets
            a `reset` first.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + seconds("duration", duration)
    with suppress(QueryOffline):
        is_complete = await _resume(watch, last_event_id)
        yield _message(watch, _RETRY) if is_complete else await _reset(watch)
        while now() < deadline or buffer_of(watch).events:
            if buffer_of(watch).events:
                try:
                    yield _message(watch, _data(await anext(watch)))
                except CodecError:
                    yield await _reset(watch)  # Otherwise the browser would ask for it forever.
                    raise
            elif not await _receive(watch, deadline):
                yield await _reset(watch)
            elif not buffer_of(watch).events:
                yield _message(watch, b"")


async def _resume(watch: Watch[Any], last_event_id: str | None) -> bool:
    """Start the watch after the browser's last event. Return False if events would be missing."""
    if not last_event_id:
        return await _receive(watch)
    if (match := _ID.fullmatch(last_event_id)) is None:
        return False
    restart_watch(watch, since=int(match[2]))
    return await _receive(watch) and buffer_of(watch).cluster.hex() == match[1]


async def _receive(watch: Watch[Any], deadline: float | None = None) -> bool:
    """Wait for events, a confirmed position or the deadline. Return False if the events are gone."""
    buffer = buffer_of(watch)
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                await buffer.receive()
    except Compacted:
        return False
    return True


async def _reset(watch: Watch[Any]) -> bytes:
    """Move to the present before the browser is told, so that its read is not older than the stream."""
    restart_watch(watch, since=None)
    await buffer_of(watch).receive()
    return _message(watch, _RETRY + _RESET)


def _data(event: Event[Any]) -> bytes:
    fields = {"revision": event.revision, "key": event.key, "value": event.value}
    try:
        return b"data: %b\n" % msgspec.json.encode(fields, enc_hook=_to_json)
    except TypeError as error:
        raise CodecError(
            f"the event {event.key!r} has no form in JSON: {error}; emit plain values or records"
        ) from error


def _to_json(value: Any) -> object:
    """Convert what an event may hold, and msgspec lacks."""
    cls: Any = value.__class__
    if hasattr(value, "model_dump"):
        return value.model_dump(mode="json", by_alias=True)
    if cls in CONVERTERS:
        return CONVERTERS[cls].encode(value)
    if issubclass(cls, Mapping):
        return dict(value.items())
    if cls is deque:
        return list(value)
    if is_text_class(cls):
        return str(value) if is_secret(cls) else to_text(value)
    raise TypeError(f"it holds a {cls.__name__}")


def _message(watch: Watch[Any], fields: bytes) -> bytes:
    return fields + f"id: {buffer_of(watch).cluster.hex()}-{watch.revision}\n\n".encode()
