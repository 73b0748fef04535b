"""Sends the events of a `Watch` to a browser as server-sent events, so that the browser can resume.

An id is the watch's position after the event: the cluster and `Watch.revision`. The position is also sent
without an event, at the start and whenever the member confirms it. So a browser that has seen no event yet
resumes without a gap too, and a proxy sees that the connection is alive.

A browser can send any id, and must not get events from before the start of its stream. If the watch has a
``since``, that is the bound. Otherwise no host remembers the start, so each id has a signature. It shows that
a stream of the same keys, also without ``since``, has lately been at this position. The signature covers the
current period of the wall clock, so an id of an earlier visit soon stops working.
"""

import asyncio
import hmac
import re
import time
from collections import deque
from collections.abc import AsyncGenerator, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec

from mosaik._util.validation import Seconds, seconds
from mosaik.coordination.watching import Watch, buffer_of, event_type_of, restart_watch
from mosaik.encoding.masking import MASK, Declared, Masked, declared, masked
from mosaik.encoding.registered import CONVERTERS
from mosaik.encoding.text_classes import is_text_class, to_text
from mosaik.errors import CodecError, Compacted, QueryOffline
from mosaik.state_machine.protocol.events import Event

_ID: Final = re.compile(r"([0-9a-f]{1,64})-([0-9]{1,18})(?:-[0-9a-f]{32})?")
#: Seconds. A signature is valid in its own period, and in the two beside it, because clocks differ.
_SIGNING_PERIOD: Final = 300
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

    A browser cannot get an event from before the watch's `since`. Without `since`, the stream starts at the
    first request, and resumes only from a signed id that such a stream of the same keys has sent. That id
    names no visitor, so any browser can use it for 5 to 10 minutes. After that, or after a rotation of the
    group key, it causes a reset. So pass `since` wherever earlier events are not for every visitor.

    Args:
        watch: A new watch. Its `since` must stay the same while a browser reconnects. A Pydantic model has
            its usual JSON. Secrets are masked, and excluded fields are left out.
        last_event_id: The request's header `Last-Event-ID`. A forged or invalid one causes a reset.
        duration: The seconds after which the response ends, and the browser reconnects. A web server
            waits for open responses when it stops or reloads. The response also ends without a quorum.

    Raises:
        CodecError: A value is not of the watch's type, or has no form in JSON. The browser gets
            a `reset` first.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + seconds("duration", duration)
    ids = _Ids(watch)
    of = declared(event_type_of(watch))
    with suppress(QueryOffline):
        yield ids.message(await _resume(watch, ids, last_event_id))
        while now() < deadline or buffer_of(watch).events:
            if buffer_of(watch).events:
                try:
                    yield ids.message(_data(await anext(watch), of))
                except CodecError:
                    # Without a reset, the browser would ask for it forever.
                    yield ids.message(await _reset(watch))
                    raise
            elif not await _receive(watch, deadline):
                yield ids.message(await _reset(watch))
            elif not buffer_of(watch).events:
                yield ids.message(b"")


class _Ids:
    """Writes the ``id`` lines of one response, and checks the ``Last-Event-ID`` that the browser has sent."""

    def __init__(self, watch: Watch[Any]) -> None:
        self._watch: Final = watch
        self._since: Final = buffer_of(watch).request.since
        self._key: Final = buffer_of(watch).signing_key() if self._since is None else b""

    def message(self, fields: bytes) -> bytes:
        """Return ``fields`` followed by an ``id`` line, from which a reconnecting browser can resume."""
        position = f"{buffer_of(self._watch).cluster.hex()}-{self._watch.revision}"
        return fields + f"id: {self._signed(position)}\n\n".encode()

    def parse(self, text: str) -> tuple[str, int] | None:
        """Return the cluster id and the revision in a browser's ``Last-Event-ID``.

        Return None if the id is malformed, lacks a valid signature where one is needed, or lies before the
        watch's ``since``.
        """
        if (match := _ID.fullmatch(text)) is None:
            return None
        cluster, revision = match[1], int(match[2])
        if self._since is None:
            valid = (self._signed(f"{cluster}-{revision}", shift) for shift in (0, -1, 1))
            is_permitted = any(hmac.compare_digest(text, each) for each in valid)
        else:
            is_permitted = revision >= self._since
        return (cluster, revision) if is_permitted else None

    def _signed(self, position: str, shift: int = 0) -> str:
        if self._since is not None:
            return position  # The browser may have chosen `since`, so it earns no signature.
        signed = f"{position} {int(time.time()) // _SIGNING_PERIOD + shift}".encode()
        return f"{position}-{hmac.digest(self._key, signed, 'sha256')[:16].hex()}"


async def _resume(watch: Watch[Any], ids: _Ids, last_event_id: str | None) -> bytes:
    """Start the watch after the browser's last event, and return the fields of the first message."""
    position = ids.parse(last_event_id or "")
    if position is None:
        fields = _RETRY + _RESET if last_event_id else _RETRY
        has_started = bool(buffer_of(watch).cluster)  # Another request would wait for an event.
        return fields if has_started or await _receive(watch) else await _reset(watch)
    cluster, revision = position
    restart_watch(watch, since=revision)
    is_complete = await _receive(watch) and buffer_of(watch).cluster.hex() == cluster
    return _RETRY if is_complete else await _reset(watch)


async def _receive(watch: Watch[Any], deadline: float | None = None) -> bool:
    """Wait until the member sends events or confirms that there are none, or until the deadline.

    Return False if the group no longer keeps the watch's next events.
    """
    buffer = buffer_of(watch)
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                await buffer.receive()
    except Compacted:
        return False
    return True


async def _reset(watch: Watch[Any]) -> bytes:
    """Restart the watch at the current revision, and return the message that tells the browser to reload.

    The watch restarts first, so that no change is lost between the state that the browser reads and the
    events that follow.
    """
    restart_watch(watch, since=None)
    await buffer_of(watch).receive()
    return _RETRY + _RESET


def _data(event: Event[Any], of: Declared) -> bytes:
    value = masked(event.value, of, for_model_dump=True)
    fields = {"revision": event.revision, "key": event.key, "value": value}
    try:
        return b"data: %b\n" % msgspec.json.encode(fields, enc_hook=_to_json)
    except (TypeError, ValueError) as error:
        raise CodecError(
            f"the event {event.key!r} has no form in JSON: {error}; emit plain values or records"
        ) from error


def _to_json(value: Any) -> object:
    """Convert a value that msgspec cannot encode as JSON, such as a Pydantic model, into one that it can."""
    cls: Any = value.__class__
    if cls is Masked:
        return MASK
    if hasattr(value, "model_dump"):
        # A warning about a value of the wrong type would quote it.
        return value.model_dump(mode="json", by_alias=True, warnings=False)
    if cls in CONVERTERS:
        return CONVERTERS[cls].encode(value)
    if issubclass(cls, Mapping):
        return dict(value.items())
    if cls is deque:
        return list(value)
    if is_text_class(cls):
        return to_text(value)
    raise TypeError(f"it holds a {cls.__name__}")
