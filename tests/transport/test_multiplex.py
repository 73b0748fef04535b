"""Streams over one link: order, fairness, isolation and limits."""

import asyncio
from collections.abc import AsyncIterator
from unittest.mock import Mock

import pytest
import pytest_asyncio

from mosaik.errors import LinkClosed, ProtocolViolation
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import SecretKey
from mosaik.transport import CloseReason, Link, MemoryHub, multiplex
from mosaik.transport.contract import MAX_FIRST_FRAME
from mosaik.transport.link import BaseLink
from mosaik.transport.multiplex import FRAGMENT, HEADER, WINDOW, Multiplexer, Substream
from tests.waiting import until


class End:
    """One end of a shared link. It records what arrives on all its streams, in order."""

    def __init__(self, link: Link) -> None:
        self.streams = Multiplexer(link, self)
        self.accepted: list[Substream] = []
        self.events: list[tuple[int, bytes | int]] = []
        self.listens = True
        self.listen(self.streams.first)

    def listen(self, stream: Substream) -> None:
        def on_frame(frame: bytes) -> None:
            if frame == b"invalid":
                raise ProtocolViolation("planted by the test")
            self.events.append((stream.id, frame))

        def on_close(code: int, reason: str, died: bool) -> None:
            self.events.append((stream.id, code))

        link: Link = stream
        link.on_frame, link.on_close = on_frame, on_close

    def on_stream(self, stream: Substream) -> None:
        self.accepted.append(stream)
        if self.listens:
            self.listen(stream)

    def on_control(self, frame: bytes) -> None:
        self.events.append((0, frame))

    def on_closed(self) -> None:
        """Do nothing: the streams record the close."""


class Pair:
    def __init__(self, hub: MemoryHub, ours: Link, theirs: Link) -> None:
        self.hub, self.near, self.far = hub, End(ours), End(theirs)

    def separate(self) -> None:
        self.hub.separate(self.near.streams.link.remote, self.far.streams.link.remote)


@pytest_asyncio.fixture
async def pair() -> AsyncIterator[Pair]:
    hub, accepted = MemoryHub(), list[Link]()
    one, other = (hub.bind(SecretKey.generate(), Digest("test")) for _ in range(2))
    await other.start(accepted.append)
    yield Pair(hub, await one.dial(other.address, "test"), accepted[0])
    await one.close()
    await other.close()


async def test_stream_delivers_frames_of_all_sizes_in_order_before_its_close(pair: Pair) -> None:
    sizes = (0, 1, FRAGMENT, FRAGMENT + 1, 3 * WINDOW, 2, 2 * FRAGMENT)
    frames = [bytes([number]) * size for number, size in enumerate(sizes)]
    stream = pair.near.streams.open()
    for frame in frames:
        stream.send(frame)
    stream.close(CloseReason.GRACEFUL_SHUTDOWN)
    await until(lambda: len(pair.far.events) > len(frames))
    assert [event for _, event in pair.far.events] == [*frames, CloseReason.GRACEFUL_SHUTDOWN]


async def test_bindings_are_equal_at_both_ends_and_differ_between_streams(pair: Pair) -> None:
    near = [pair.near.streams.open() for _ in range(2)]
    back = pair.far.streams.open()
    await until(lambda: len(pair.far.accepted) == 2 and bool(pair.near.accepted))
    assert [each.binding for each in near] == [each.binding for each in pair.far.accepted]
    assert (back.initiator, pair.near.accepted[0].initiator) == (True, False)
    links = [*near, back, pair.near.streams.first, pair.near.streams.link]
    assert len({each.binding for each in links}) == len(links)


async def test_small_frame_overtakes_large_frame_of_another_stream(pair: Pair) -> None:
    large, small = pair.near.streams.first, pair.near.streams.open()
    large.send(bytes(10 * WINDOW))
    small.send(b"heartbeat")
    assert pair.near.streams.link.backlog < WINDOW + 2 * FRAGMENT
    await until(lambda: len(pair.far.events) == 2)
    assert [id_ for id_, _ in pair.far.events] == [small.id, large.id]


@pytest.mark.parametrize(
    ("is_flushed", "is_fast", "windows"), [(False, True, 1), (True, True, 4), (True, False, 0)]
)
async def test_flush_sends_more_windows_in_a_turn_only_if_the_link_takes_them(
    is_flushed: bool, is_fast: bool, windows: int
) -> None:
    def send(frame: bytes) -> None:
        link.backlog += len(frame)

    def write() -> None:
        if is_fast:
            link.backlog = 0

    link = Mock(BaseLink, backlog=0, send=send, flush=write, initiator=True, binding=b"")
    link.remote, link.protocol = bytes(32), "test"
    stream = End(link).streams.first
    stream.send(bytes(10 * WINDOW))
    queued = stream.queued
    write()
    if is_flushed:
        stream.flush()
    await asyncio.sleep(0)
    assert (queued - stream.queued) // WINDOW == windows
    stream.multiplexer.close(CloseReason.SUCCESS, "")


async def test_close_of_link_sends_queued_frames_first(pair: Pair) -> None:
    frame = bytes(4 * WINDOW)
    pair.near.streams.first.send(frame)
    pair.near.streams.close(CloseReason.SUCCESS, "")
    await until(lambda: len(pair.far.events) == 2)
    assert pair.far.events == [(1, frame), (1, CloseReason.SUCCESS)]


async def test_violation_closes_only_its_stream(pair: Pair) -> None:
    bad = pair.near.streams.open()
    bad.send(b"invalid")
    bad.send(b"dropped")
    pair.near.streams.first.send(b"delivered")
    await until(lambda: bad.closed)
    assert {*pair.far.events} == {(1, b"delivered"), (bad.id, CloseReason.PROTOCOL_VIOLATION)}


@pytest.mark.parametrize("limit", ["MAX_BACKLOG", "_MAX_BUFFERED"])
async def test_long_queue_closes_only_its_stream(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(multiplex, limit, 2 * WINDOW)
    pair.separate()
    slow = pair.near.streams.open()
    slow.send(bytes(4 * WINDOW))
    pair.near.streams.first.send(b"delivered")
    assert slow.closed
    pair.hub.heal()
    await until(lambda: len(pair.far.events) == 2)
    assert {*pair.far.events} == {(1, b"delivered"), (slow.id, CloseReason.TOO_MANY)}
    assert not pair.far.streams.receiving


@pytest.mark.parametrize(
    "frames", [[bytes(MAX_FIRST_FRAME + 1)], [b""] * 10_000], ids=["one", "many"]
)
async def test_unauthorized_stream_cannot_buffer_much(pair: Pair, frames: list[bytes]) -> None:
    pair.far.listens = False
    stream = pair.near.streams.open()
    for frame in frames:
        stream.send(frame)
    with pytest.raises(LinkClosed) as closed:
        await stream.receive(5)
    assert closed.value.code == CloseReason.PROTOCOL_VIOLATION
    assert not pair.near.streams.first.closed


async def test_streams_above_limit_are_refused(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(multiplex, "MAX_STREAMS", 2)
    allowed, refused = pair.near.streams.open(), pair.near.streams.open()
    await until(lambda: refused.closed)
    assert not allowed.closed


async def test_peer_that_opens_streams_but_reads_no_refusals_is_disconnected(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(multiplex, "MAX_STREAMS", 1)
    monkeypatch.setattr(multiplex, "WINDOW", 0)
    for _ in range(4):
        pair.near.streams.open()
    await until(lambda: pair.far.streams.link.closed)


@pytest.mark.parametrize("frame", [b"", HEADER.pack(99, 1), HEADER.pack(3, 1), HEADER.pack(3, 2)])
async def test_malformed_header_closes_link_and_all_streams(pair: Pair, frame: bytes) -> None:
    pair.near.streams.link.send(frame)
    await until(lambda: bool(pair.near.events))
    assert pair.near.events == [(1, CloseReason.PROTOCOL_VIOLATION)]
