"""Fuzz targets for the client protocol: its decoders, and a running member."""

import asyncio
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, Final

from mosaik.client.connection import connect
from mosaik.encoding.codec import Codec
from mosaik.machines import Counter
from mosaik.primitives.session_header import SessionHeader, SessionOp, wrap
from mosaik.protocol.clients import lanes, wire
from mosaik.protocol.clients.outcome_codec import OutcomeCodec, results_codec
from mosaik.protocol.operators import operator_protocol
from mosaik.state_machine.protocol.events import EventRequest
from mosaik.transport import Link
from tests.fuzz.examples import encodings
from tests.fuzz.network import CODEC
from tests.fuzz.target import Target, round_trip
from tests.support.members import SERVING, Members
from tests.waiting import turns

__all__ = ["TARGETS"]

CODECS: Final[tuple[Codec[Any], ...]] = (
    wire.hello_codec,
    wire.answer_codec,
    wire.requests_codec,
    wire.replies_codec,
    wire.event_page_codec,
    operator_protocol.greeting_codec,
    operator_protocol.request_codec,
    operator_protocol.reply_codec,
)
OUTCOMES: Final = OutcomeCodec(Counter())


def messages() -> Iterator[bytes]:
    for codec in CODECS:
        yield from encodings(codec)
    yield from encodings(results_codec)
    yield OUTCOMES.encode_error(KeyError("key"))
    yield OUTCOMES.encode_result({"a": (1, {2.5})})


def decode_result(data: bytes) -> None:
    OUTCOMES.decode_results([data], ())


def requests() -> Iterator[bytes]:
    command = Codec[Any](Counter().command_type).encode(Counter.Increment(1))
    query = Codec[Any](Counter().query_type).encode(Counter.Value())
    items = [
        wire.Request(1, wire.Kind.COMMAND, [command]),
        wire.Request(2, wire.Kind.COMMAND, [wrap(SessionHeader(SessionOp.CLOSE, 7))]),
        wire.Request(3, wire.Kind.COMMAND, [wrap(SessionHeader(SessionOp.COMMAND, 7, 1), command)]),
        wire.Request(4, wire.Kind.STRONG_QUERY, [query]),
        wire.Request(5, wire.Kind.WEAK_QUERY, [query]),
        wire.Request(6, wire.Kind.EVENTS, [wire.event_request_codec.encode(EventRequest())]),
        wire.Request(6, wire.Kind.CANCEL, [b""]),
        wire.Request(7, wire.Kind.URGENT, [command]),
        wire.Request(8, wire.Kind.COMMAND, [command] * 2),
        wire.Request(10, wire.Kind.STRONG_QUERY, [query] * 2),
    ]
    for part in (items, *([each] for each in items)):
        yield lanes._HEADER.pack(0, 0) + wire.requests_codec.encode(wire.Requests(b"", 0, part))


def discard(_: bytes) -> None:
    """Ignore the member's replies."""


class Victim:
    """A running member, and a link on which it has accepted a client."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.errors: list[dict[str, Any]] = []
        self.loop.set_exception_handler(lambda _, context: self.errors.append(context))
        self._members = Members(Path(), SERVING)
        self._member = self.loop.run_until_complete(self._members.start())
        self._credentials = self._member.client(Counter())._credentials
        self._link: Link | None = None

    async def send(self, frame: bytes) -> None:
        node, credentials = self._member, self._credentials
        if self._link is None or self._link.closed:
            transport = self._members.world.hub.bind(credentials.secret, credentials.network)
            self._link = (await connect(transport, node.network.addresses[0], credentials)).link
            self._link.on_frame = discard
        self._link.send(frame)
        await turns(4)
        await node.group.execute(Counter.Reset())  # It raises if the frame has stopped the group.


@cache
def victim() -> Victim:
    return Victim()


def served(data: bytes) -> None:
    """Check that no frame stops the group or raises an unexpected error on the member."""
    try:
        victim().loop.run_until_complete(victim().send(data))
    except Exception as error:
        raise AssertionError("the member stopped serving") from error
    assert not victim().errors, victim().errors


def requests_of_running_member() -> Iterator[bytes]:
    victim()  # Start it here, because each check has a budget of time and memory.
    return requests()


TARGETS: Final = {
    "client-wire": Target(
        messages,
        (*map(round_trip, CODECS), OUTCOMES.decode_error, decode_result, results_codec.decode),
        (*CODEC, "mosaik.protocol.clients.outcome_codec"),
    ),
    "client-requests": Target(
        requests_of_running_member,
        (served,),
        (
            "mosaik.services.server.connection",
            *(
                f"mosaik.services.server.calls.{part}"
                for part in (
                    "checker",
                    "commands",
                    "events",
                    "outbox",
                    "queries",
                    "steps",
                    "urgent",
                )
            ),
        ),
    ),
}
