"""Fuzz targets for bytes from the network, sent by members or by unauthenticated peers."""

import asyncio
from collections.abc import Iterator
from functools import cache
from typing import Any, Final, cast

from mosaik.consensus import envelope_codec
from mosaik.discovery import wire as discovery
from mosaik.errors import LinkClosed, ProtocolViolation
from mosaik.primitives import peer as peers
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerVersion, SecretKey, SignedPeerEntry
from mosaik.replica.bonds.wire import bond_codec, control_codec, end_codec, start_codec
from mosaik.tickets import Expiration, Jwt, Ticket
from mosaik.transport.address import HostPort
from mosaik.transport.connection import Connection
from mosaik.transport.frames import DATA, HEADER, Hello, close_frame, parse_close
from tests.fuzz.examples import encodings
from tests.fuzz.target import Target, round_trip
from tests.tickets import forge
from tests.tickets.attacks import ATTACKS, text
from tests.waiting import turns

__all__ = ["TARGETS"]

SECRET: Final = SecretKey.from_bytes(bytes(range(32)))
NET: Final = Digest("net")

# -- frames ----------------------------------------------------------------------------------------


def hello(data: bytes) -> None:
    message = Hello.parse(data)
    assert Hello.parse(message.frame()[HEADER.size :]) == message


def close(data: bytes) -> None:
    message = parse_close(data)
    # Invalid UTF-8 decodes to longer replacement characters, which may not fit in a frame.
    if len(message[1].encode()) <= 256:
        assert parse_close(close_frame(*message)[HEADER.size :]) == message


class FakeTransport:
    """A fake asyncio transport that discards all writes."""

    def get_extra_info(self, _: str) -> None:
        return None

    def get_write_buffer_size(self) -> int:
        return 0

    def write(self, _: bytes) -> None: ...

    def close(self) -> None: ...

    def abort(self) -> None: ...


class RecordingReceiver:
    """A receiver that records its callbacks."""

    def __init__(self) -> None:
        self.events: list[object] = []

    def greeted(self, link: Connection, body: bytes) -> RecordingReceiver:
        try:
            Hello.parse(body)
        except ProtocolViolation as error:
            raise LinkClosed(1, str(error)) from error
        link.limit_frames(1000)
        return self

    def frame_received(self, frame: bytes) -> None:
        assert len(frame) <= 1000
        self.events.append(frame)

    def frame_failed(self, error: Exception) -> None:
        assert isinstance(error, ProtocolViolation), error
        self.events.append(str(error))

    def mark_closed(self, code: int, reason: str, died: bool) -> None:
        self.events.append((code, reason, died))


async def receive_all(data: bytes, sizes: bytes) -> list[object]:
    """Feed a stream to a connection in chunks of these sizes, cyclically, and return the events."""
    receiver = RecordingReceiver()
    link = Connection(receiver.greeted, "a test")
    link.connection_made(cast("Any", FakeTransport()))
    at = turn = 0
    while at < len(data) and not any(isinstance(event, str) for event in receiver.events):
        size = sizes[turn % len(sizes)] + 1 if sizes else len(data)
        link.data_received(data[at : at + size])
        at, turn = at + size, turn + 1
    assert sum(map(len, link._parts)) <= 1000 + 256
    link.connection_lost(None)
    await turns()
    failure = link.established.exception() if link.established.done() else None
    return [*receiver.events, str(failure)]


@cache
def loop() -> asyncio.AbstractEventLoop:
    return asyncio.new_event_loop()


def stream(data: bytes) -> None:
    """Check that a stream yields the same frames however it is split. The first bytes set the chunk sizes."""
    count, sizes, data = data[:1], data[1:4], data[4:]
    if not count or not sizes:
        return
    whole = loop().run_until_complete(receive_all(data, b""))
    assert loop().run_until_complete(receive_all(data, sizes)) == whole


def streams() -> Iterator[bytes]:
    greeting = Hello(NET, bytes(32), "test/1").frame()
    data = HEADER.pack(5, DATA) + b"frame"
    for sizes in (b"\0\0\0\0", b"\1\3\7\1", b"\1\xff\2\x40"):
        yield sizes + greeting + data * 3 + close_frame(7, "enough")
        yield sizes + greeting + HEADER.pack(1000, DATA) + bytes(1000) + data
        yield sizes + close_frame(101, "no")


# -- peer entries and discovery messages -----------------------------------------------------------


def unsigned_entry(data: bytes) -> None:
    SignedPeerEntry.peek(data)
    SignedPeerEntry.decode(data)


def signed_entry(data: bytes) -> None:
    """Decode arbitrary content with a valid signature, which any peer can produce."""
    signature = SECRET.sign(peers._ENTRY_CONTEXT + data)
    raw = peers._wire_signed.encode(peers._WireSigned(data, signature))
    entry = SignedPeerEntry.peek(raw).revised(0)
    assert SignedPeerEntry.decode(entry.sign(SECRET).raw).entry == entry
    for each in entry.addresses:
        HostPort.parse(each)


def entries() -> Iterator[bytes]:
    entry = peers.PeerEntry(
        network=NET,
        version=PeerVersion(1, 2),
        peer=SECRET.peer,
        addresses=("10.0.0.1:4433", "[::1]:1"),
        tags=frozenset({Digest("a"), Digest("b")}),
        groups=frozenset({Digest("c")}),
        tickets=(Ticket(Digest("jwt"), b"data"), Ticket(Digest("jwt"), b"more")),
    )
    yield entry.sign(SECRET).raw
    yield entry._encode()


def departure(data: bytes) -> None:
    """Decode a departure as it is, and again after signing its contents with our key."""
    message = discovery._signed.decode(data)
    signed = discovery.SignedDeparture.sign(
        SECRET,
        Digest.from_bytes(message.network),
        PeerVersion(message.start_ms, message.update_ms),
        1,
    )
    assert discovery.SignedDeparture.decode(signed.raw) == signed
    discovery.SignedDeparture.decode(data)


def gossip() -> Iterator[bytes]:
    yield from encodings(discovery.codec)
    yield from encodings(discovery._signed)
    yield discovery.SignedDeparture.sign(SECRET, NET, PeerVersion(1, 2), 3).raw


# -- tickets ---------------------------------------------------------------------------------------

VALIDATOR: Final = (
    Jwt.with_key(forge.HS).add_key(forge.ES.verifying_key()).add_key(forge.ED.verifying_key())
).max_age(10**6)


def validate_token(data: bytes) -> None:
    assert isinstance(VALIDATOR.validate(data, forge.entry(), forge.NOW), Expiration)


def signed_payload(data: bytes) -> None:
    """Validate an arbitrary payload with a valid issuer signature."""
    validate_token(forge.forged(forge.HS, data))


def signed_header(data: bytes) -> None:
    validate_token(forge.forged(forge.HS, header=data))


def tokens() -> Iterator[bytes]:
    yield from (attack.token for attack in ATTACKS.values() if len(attack.token) < 2048)
    yield from (forge.forged(key) for key in (forge.HS, forge.ES, forge.ED))
    yield text().encode()
    yield b'{"alg":"HS256","typ":"JWT","kid":"a"}'


CODEC: Final = ("mosaik.encoding.codec", "mosaik.primitives.ids")

TARGETS: Final = {
    "bond": Target(
        lambda: [*encodings(bond_codec), *encodings(control_codec)],
        (round_trip(bond_codec), round_trip(control_codec)),
        CODEC,
    ),
    "handshake": Target(
        lambda: [*encodings(start_codec), *encodings(end_codec)],
        (round_trip(start_codec), round_trip(end_codec)),
        CODEC,
    ),
    "envelope": Target(lambda: encodings(envelope_codec), (round_trip(envelope_codec),), CODEC),
    "hello": Target(
        lambda: [Hello(NET, bytes(32), "test/1").frame()[HEADER.size :], b"\0\0\0\7why"],
        (hello, close),
        ("mosaik.transport.frames",),
    ),
    "stream": Target(
        streams, (stream,), ("mosaik.transport.frames", "mosaik.transport.connection")
    ),
    "entry": Target(
        entries,
        (unsigned_entry, signed_entry),
        (*CODEC, "mosaik.primitives.peer", "mosaik.transport.address"),
    ),
    "gossip": Target(
        gossip, (round_trip(discovery.codec), departure), (*CODEC, "mosaik.discovery.wire")
    ),
    "ticket": Target(
        tokens,
        (validate_token, signed_payload, signed_header),
        tuple(
            f"mosaik.tickets.{name}"
            for name in (
                "jwt",
                "keys.keyset",
                "policy",
                "pyjwt",
                "strict_json",
                "token",
            )
        ),
    ),
}
