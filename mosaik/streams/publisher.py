"""The producer's side of a stream: it batches and buffers the items, and sends them to each consumer.

Theory of operation
-------------------
`send` encodes an item and adds it to the open batch. The batch is closed at the end of the turn of the event
loop, or when it is full. It becomes one `_Frame`. Each consumer has a `Channel`.

The frames are kept in one ring buffer, which is bounded in items and bytes. A channel is only a position in
that ring, and the `Credit` that its consumer has granted. So a slow consumer costs no memory and delays no
other. When the ring drops a frame that a channel has not sent, the position jumps, and the consumer computes
the gap from the items' numbers. Frames stay in the ring after they were sent, so a consumer that reconnects
continues where it was.

A channel may have an older version of the item type; see `mosaik.streams.versions`. When such a channel
reaches a frame, the frame is split in the ring into runs of items that need the same version. The channel
skips the runs that are too new for it. Without such a channel, no item's version is ever computed.

With backpressure, the ring keeps the frames that a connected channel has not sent, and `send` waits while
those fill it.

Each channel encrypts its own copy on the event loop, so one turn sends only `_BYTES_PER_TURN`. The other
channels continue in the next turns, and `send` waits for them.
"""

import asyncio
import hmac
import math
import os
import time
from collections.abc import Iterable
from contextlib import suppress
from itertools import groupby
from typing import Any, Final, NamedTuple

from mosaik._util.loops import require_loop
from mosaik.encoding.canonical import container_header, split_encoded
from mosaik.encoding.codec import Codec
from mosaik.errors import CodecError, ConfigError, LinkClosed, MosaikError, ProtocolViolation
from mosaik.primitives.peer import MAX_STREAMS, PeerEntry, SignedPeerEntry
from mosaik.streams import wire
from mosaik.streams.endpoint import SLICE, Channel, Endpoint, StreamNode, close_reason
from mosaik.streams.settings import Settings
from mosaik.streams.versions import ItemVersions, mismatch
from mosaik.transport import CloseReason, Link

#: Seconds for which closing waits until the consumers have everything.
CLOSE_TIMEOUT: Final = 2.0
#: The most frames that a channel sends in one turn of the event loop while it catches up.
_FRAMES_PER_TURN: Final = 128
#: The most items whose versions a channel computes in one turn, which takes a few milliseconds.
_SPLIT_PER_TURN: Final = 128
#: The bytes after which all channels together send no more in one turn.
_BYTES_PER_TURN: Final = 4 * 1024 * 1024
#: The most closed producers that a node remembers. Forgetting one causes a needless gap.
_MAX_CLOSED: Final = 1024
#: Seconds in which a consumer may connect with an older shape before the refusal counts as an error.
_NEXT_OFFER: Final = 1.0


class _Frame(NamedTuple):
    """A batch of items as one encoded message, which all channels share."""

    encoded: bytes
    items: int
    size: int
    #: The version of the item type that each of the items needs, or 0 if that was not computed.
    version: int


class Publisher(Endpoint):
    """The implementation behind a `Producer`: its buffer of items, and its connections to consumers."""

    role = "producer"

    def __init__(self, node: StreamNode, settings: Settings) -> None:
        self.codec: Final = Codec[Any](settings.of, limit=wire.MAX_ITEM)
        self.versions: Final = ItemVersions(self.codec)
        self.announcement: Final = settings.key.announcement(settings.name, node.peer)
        announced = node.discovery.me().streams
        if self.announcement in announced:
            raise ConfigError(
                f"this node already produces the stream {settings.name!r}; share that producer, "
                "or close it first"
            )
        if len(announced) >= MAX_STREAMS:
            raise ConfigError(f"a node can produce at most {MAX_STREAMS} streams; close one first")
        super().__init__(node, settings)
        #: The frames from `oldest` to `head`, by the number of their first item.
        self.ring: Final[dict[int, _Frame]] = {}
        self.oldest = self.head = self._ring_size = 0
        self.changed: Final = asyncio.Event()  # pulsed when `is_ready` may have changed
        self.is_ready = self.is_online  # `append` may be called
        self.yield_at = math.inf  # the monotonic time after which a sender must let the loop run
        self._first_sent_at = math.inf
        self._incarnation = os.urandom(wire.INCARNATION_SIZE) + self.versions.whole_shape
        self._previous = node.closed_producers.get(self.announcement, (b"", 0.0))
        self._outlets: list[_Outlet] = []
        self._batch: list[bytes] = []
        self._batch_size = self._sent_in_turn = 0
        self.postponed: dict[_Outlet, None] = {}  # they continue in the next turn, in this order
        self._max_batch = min(wire.BATCH_ITEMS, settings.buffer_items)
        self._max_batch_size = min(wire.BATCH_BYTES, settings.buffer_bytes)
        try:
            node.discovery.set_streams(announced | {self.announcement})
        except CodecError:  # The node's entry is full.
            self.release()
            raise
        node.on_peer_changed(node.peer)

    def channels(self) -> Iterable[Channel]:
        return self._outlets

    def totals(self) -> tuple[int, int]:
        return self.head + len(self._batch), self._ring_size

    def append(self, encoded: bytes) -> None:
        if self.yield_at == math.inf:
            require_loop(self.node.loop, str(self))
            self.yield_at = time.monotonic() + SLICE
            self.node.loop.call_soon(self._end_turn)
        self._batch.append(encoded)
        self._batch_size += len(encoded)
        if self._batch_size >= self._max_batch_size or len(self._batch) >= self._max_batch:
            self._seal()
            self.yield_at = 0.0

    def _end_turn(self) -> None:
        self.yield_at = math.inf
        self._seal()

    def _seal(self) -> None:
        if not (count := len(self._batch)):
            return
        if not self.head:
            self._first_sent_at = time.monotonic()
        self.size += self._store(self.head, self._batch).size
        self._batch, self._batch_size = [], 0
        self.head += count
        for outlet in self._outlets:
            outlet.send_frames()
        self.trim()

    def _store(self, first: int, batch: list[bytes], version: int = 0) -> _Frame:
        items = b"".join([container_header(0x90, 0xDC, len(batch)), *batch])
        encoded = wire.FROM_PRODUCER.encode(wire.ItemBatch(first, len(batch), items))
        frame = self.ring[first] = _Frame(encoded, len(batch), len(items), version)
        self._ring_size += frame.size
        return frame

    def split_by_version(self, first: int) -> None:
        """Split a buffered batch, so that a consumer with an older item type can skip the newer items.

        ``first`` is the number of the batch's first item. Consecutive items that need the same version of the
        type become one batch. One call examines at most `_SPLIT_PER_TURN` items, and leaves the rest in one
        batch.
        """
        frame = self.ring[first]
        self._ring_size -= frame.size
        _, parts = split_encoded(frame.encoded[-frame.size :])  # The items end the message.
        items = [*map(bytes, parts or ())]
        for version, run in groupby(items[:_SPLIT_PER_TURN], self.versions.needed_by):
            first += self._store(first, [*run], version).items
        if rest := items[_SPLIT_PER_TURN:]:
            self._store(first, rest)

    def reserve(self, size: int) -> bool:
        """Count ``size`` bytes against the amount that may be sent in one iteration of the event loop.

        Return False if that amount is used up, so that the bytes must wait for the next iteration.
        """
        if self._sent_in_turn >= _BYTES_PER_TURN:
            return False
        if not self._sent_in_turn:
            self.node.loop.call_soon(self._resume)
        self._sent_in_turn += size
        return True

    def _resume(self) -> None:
        outlets, self.postponed, self._sent_in_turn = self.postponed, {}, 0
        for outlet in outlets:
            outlet.send_frames()
        if outlets:
            self.trim()

    def trim(self) -> None:
        """Drop the oldest batches beyond the buffer's limits, and wake waiting `send` and `flush` calls."""
        settings, keep_from = self.settings, self.head
        if settings.has_backpressure:
            keep_from = min((each.position for each in self._outlets), default=keep_from)
        while is_full := (
            self.head - self.oldest > settings.buffer_items
            or self._ring_size > settings.buffer_bytes
        ):
            if self.oldest >= keep_from:
                break
            frame = self.ring.pop(self.oldest)
            self.oldest += frame.items
            self._ring_size -= frame.size
        self.is_ready = self.is_online and not is_full and not self.postponed
        self.changed.set()
        self.changed.clear()

    def on_channels_changed(self) -> None:
        super().on_channels_changed()
        self.trim()

    async def flush(self) -> None:
        self._seal()
        head, outlets = self.head, list(self._outlets)
        for outlet in outlets:
            outlet.confirm_at = head
            outlet.send_frames()
        while any(each.link is not None and each.confirmed < head for each in outlets):
            await self.changed.wait()

    async def close(self, timeout: float = CLOSE_TIMEOUT) -> None:
        if not self.is_closed:
            self.is_closed = True
            self.on_channels_changed()
            self.node.discovery.set_streams(self.node.discovery.me().streams - {self.announcement})
            self.node.on_peer_changed(self.node.peer)
            self._remember()
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    await self.flush()
        finally:
            for outlet in self._outlets:
                outlet.finish()
            self.release()

    def _remember(self) -> None:
        closed = self.node.closed_producers
        closed.pop(self.announcement, None)
        closed[self.announcement] = self._incarnation, self.node.loop.time()
        if len(closed) > _MAX_CLOSED:
            del closed[next(iter(closed))]

    def _previous_for(self, request: wire.Subscribe) -> bytes:
        incarnation, closed_at = self._previous
        has_existed = request.incarnation or request.age > self.node.loop.time() - closed_at
        return incarnation if has_existed else b""

    async def serve(self, link: Link, request: wire.Subscribe) -> None:
        """Check a consumer's request to subscribe, and send it items until the connection ends.

        Raise an error if the consumer lacks the stream's key, or sends an invalid description of its node.
        """
        name, key = self.settings.name, self.settings.key
        if not hmac.compare_digest(request.proof, key.proof(name, link.binding, by_producer=False)):
            self.errors += 1
            raise LinkClosed(CloseReason.INVALID_PROOF, "the consumer lacks the stream's key")
        if key.is_public and self.node.budget.delay():
            raise LinkClosed(CloseReason.TOO_MANY, "the producer is busy with other subscriptions")
        with self.node.budget.spending():
            entry = SignedPeerEntry.decode(request.entry).entry
        if (entry.peer, entry.network) != (link.remote, self.node.discovery.me().network):
            raise ProtocolViolation("the consumer sent the entry of another node")
        outlet = _Outlet(self, entry, request.credit)
        try:
            await outlet.authorize()
            self._check(request)
            outlet.version = self.versions.by_shape[request.shape]
            outlet.position = self._start_of(request)
            proof = key.proof(name, link.binding, by_producer=True)
            accept = wire.Accept(
                proof, self._incarnation, outlet.position, self._previous_for(request)
            )
            link.send(wire.ACCEPT.encode(accept))
            link.limit_frames(wire.FROM_CONSUMER.limit)
            self._outlets.append(outlet)
            await outlet.serve(link)
        except MosaikError as error:
            link.close(*close_reason(error))
            if not await self._connects_with_another_shape(outlet, error):
                outlet.record_error(error)
        finally:
            if outlet in self._outlets:
                self._outlets.remove(outlet)
                self.trim()

    async def _connects_with_another_shape(self, outlet: Channel, error: MosaikError) -> bool:
        """Return True if a consumer was refused for its item type, but connects within the next second.

        A consumer offers one version of its type per connection, so such a refusal is not an error.
        """
        if outlet in self._outlets or close_reason(error)[0] != CloseReason.SCHEMA_MISMATCH:
            return False
        await asyncio.sleep(_NEXT_OFFER)
        return any(each.entry.peer == outlet.entry.peer for each in self._outlets)

    def _check(self, request: wire.Subscribe) -> None:
        if self.is_closed:
            raise LinkClosed(CloseReason.STREAM_NOT_FOUND, "the producer has closed")
        if request.shape not in self.versions.by_shape:
            raise mismatch(self.settings.of)
        if len(self._outlets) >= (limit := self.settings.max_channels):
            reason = f"the producer has its maximum of {limit} consumers; see with_max_consumers()"
            raise LinkClosed(CloseReason.TOO_MANY, reason)

    def _start_of(self, request: wire.Subscribe) -> int:
        self._seal()
        if request.incarnation != self._incarnation:
            # A consumer that was waiting before the first item misses nothing unnoticed.
            was_waiting = (
                request.incarnation or request.age > time.monotonic() - self._first_sent_at
            )
            return 0 if was_waiting else self.head
        position = request.credit.position
        if position >= self.oldest and position != self.head and position not in self.ring:
            raise ProtocolViolation(f"no batch starts at the consumer's position {position}")
        return position


class _Outlet(Channel):
    """The producer's end of the connection to one consumer."""

    def __init__(self, publisher: Publisher, entry: PeerEntry, credit: wire.Credit) -> None:
        super().__init__(publisher, entry)
        self.confirmed = 0  # the position that the consumer has reported
        self.confirm_at: int | None = None  # the position after which a flush needs a report
        self.version = publisher.versions.newest  # of the item type
        self._publisher = publisher
        self._item_credit, self._byte_credit = credit.items, credit.size

    @property
    def lag(self) -> int:
        return self._publisher.head - self.position

    async def authorize(self) -> None:
        await super().authorize()
        if self.link is not None:
            self._catch_up()

    def on_frame(self, frame: bytes) -> None:
        credit = wire.FROM_CONSUMER.decode(frame)
        self.confirmed = credit.position
        self._item_credit += credit.items
        self._byte_credit += credit.size
        self._catch_up()

    def send_heartbeat(self) -> None:
        self._catch_up()
        self._send_progress()

    def _catch_up(self) -> None:
        self.send_frames()
        self._publisher.trim()

    def send_frames(self) -> None:
        """Send the next buffered batches, as far as the consumer has reported room for them."""
        publisher, link = self._publisher, self.link
        # The backlog bounds the memory if a consumer grants credit and does not read.
        if link is None or link.closed or link.backlog > 2 * wire.MAX_CREDIT:
            return
        if publisher.settings.validators and time.time() >= self.valid_until:
            return  # The ticket may just have been revoked; `authorize` continues if not.
        self._skip_to(publisher.oldest)
        sent: int = 0
        has_split = ends_with_gap = False
        is_older = self.version < publisher.versions.newest
        while self.position < publisher.head and self._item_credit > 0 and self._byte_credit > 0:
            frame = publisher.ring[self.position]
            must_split = is_older and not frame.version
            if sent == _FRAMES_PER_TURN or (must_split and has_split):
                publisher.node.loop.call_soon(self._catch_up)
                break
            if must_split:
                publisher.split_by_version(self.position)
                has_split = True
                continue
            sent += 1
            if ends_with_gap := frame.version > self.version:
                self._withhold(frame)
                continue
            if not publisher.reserve(frame.size):
                publisher.postponed[self] = None
                break
            link.send(frame.encoded)
            self.position += frame.items
            self.items += frame.items
            self.size += frame.size
            self._item_credit -= frame.items
            self._byte_credit -= frame.size
        if self.confirm_at is not None and self.position >= self.confirm_at:
            self.confirm_at = None
            self._send_progress()
        elif ends_with_gap:
            self._send_progress()

    def _withhold(self, frame: _Frame) -> None:
        self._skip_to(self.position + frame.items)
        self._publisher.log.warning(
            "%s withholds items from %s, which sees gaps: they need version %d of their type, and "
            "that consumer has version %d; upgrade it",
            *(self._publisher, self.entry.label, frame.version, self.version),
        )

    def finish(self) -> None:
        """Tell the consumer where the stream ends, and close the link."""
        if self.link is not None and not self.link.closed:
            self._skip_to(self._publisher.head)
            self._send_progress(is_last=True)
            self.link.close(CloseReason.SUCCESS, "the producer has closed")

    def _skip_to(self, position: int) -> None:
        if position > self.position:
            self.skip(position - self.position)
            self.position = position

    def _send_progress(self, *, is_last: bool = False) -> None:
        if self.link is not None:
            progress = wire.Progress(self.position, self._publisher.head, is_last)
            self.link.send(wire.FROM_PRODUCER.encode(progress))
