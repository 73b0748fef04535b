"""The state of one gossip link: its rate limits, send queue and catalog synchronization."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

from mosaik.discovery.config import DiscoveryConfig
from mosaik.discovery.rate_limit import SENDER_SHARE, TokenBucket, Update, UpdateQueue, update_size
from mosaik.discovery.wire import CatalogEnd, DepartureMessage, Pull, codec, encode_batches
from mosaik.errors import LinkClosed, ProtocolViolation
from mosaik.primitives.ids import PeerId
from mosaik.transport.contract import CloseReason, Link

__all__ = ["GossipPeer"]

#: Unsent bytes above which a neighbour is disconnected as too slow. It exceeds two full catalogs.
_MAX_BACKLOG: Final = 40 * 1024 * 1024
#: Minimum seconds between batches of rate-limited updates.
_FLUSH_INTERVAL: Final = 0.05


class GossipPeer:
    """A neighbour: a peer with which this node has a gossip link.

    Attributes:
        link: The link to the peer.
        created_at: The event loop's time when the link was established.
        last_heard: The event loop's time of the last received message.
        has_synced: Whether the peer's full catalog has arrived at least once.
    """

    def __init__(self, link: Link, config: DiscoveryConfig) -> None:
        self._loop = asyncio.get_running_loop()
        self.link: Final = link
        self.created_at: Final = self._loop.time()
        self.last_heard = self.created_at
        self.has_synced = False
        self._synced: asyncio.Future[None] | None = None
        self._close_info: tuple[int, str] | None = None
        self._receive_limit = TokenBucket(config, self.created_at)
        self._send_limit = TokenBucket(config, self.created_at, SENDER_SHARE)
        self._pending = UpdateQueue(config)
        self._timer: asyncio.TimerHandle | None = None

    @property
    def peer(self) -> PeerId:
        """The peer's id."""
        return self.link.remote

    def age(self) -> float:
        """Return the seconds since the link was established."""
        return self._loop.time() - self.created_at

    def charge(self, entries: int, size: int) -> None:
        """Charge received entries and their size in bytes to the peer's rate limit.

        Raises:
            ProtocolViolation: The peer exceeded the limit.
        """
        self.last_heard = self._loop.time()
        if not self._receive_limit.spend(entries, size, self.last_heard):
            raise ProtocolViolation("the peer exceeded the gossip rate limit for entries or bytes")

    def enqueue(self, peer: PeerId, update: Update) -> None:
        """Queue an update about a peer for the next `flush`."""
        self._pending.put(peer, update)

    def flush(self) -> None:
        """Send as many queued updates as the rate limit allows, and schedule the rest."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        now = self._loop.time()
        entries: list[bytes] = []
        departures: list[bytes] = []
        while self._pending and not self._send_limit.delay(now):
            update = self._pending.pop()
            self._send_limit.spend(1, update_size(update), now)
            if isinstance(update, DepartureMessage):
                departures.append(codec.encode(update))
            else:
                entries.append(update)
        self.send([*encode_batches(entries), *departures])
        if self._pending and not self.link.closed:
            wait = max(self._send_limit.delay(now), _FLUSH_INTERVAL)
            self._timer = self._loop.call_later(wait, self.flush)

    def send(self, frames: Iterable[bytes]) -> None:
        """Send frames, or close the link if the peer has left too much unread."""
        for frame in frames:
            if self.link.backlog > _MAX_BACKLOG:
                self.link.close(CloseReason.TOO_MANY, "too slow")
                return
            self.link.send(frame)

    def send_catalog(self, raws: Sequence[bytes]) -> None:
        """Send a whole catalog immediately. Later updates wait until the rate limit has recovered."""
        self._send_limit.spend(len(raws) + 1, sum(map(len, raws)), self._loop.time())
        self.send(encode_batches(raws))
        self.send([codec.encode(CatalogEnd())])

    def send_pull(self, raws: Sequence[bytes]) -> None:
        """Request the peer's catalog.

        The peer charges its reply to this node's rate limit. `raws`, this node's catalog, estimates
        its size.
        """
        self._send_limit.spend(len(raws), sum(map(len, raws)), self._loop.time())
        self.send([codec.encode(Pull())])

    async def wait_synced(self) -> None:
        """Wait until the peer's next full catalog has arrived.

        Raises:
            LinkClosed: The link closed first.
        """
        if self._close_info is not None:
            raise LinkClosed(*self._close_info)
        if self._synced is None:
            self._synced = self._loop.create_future()
        await asyncio.shield(self._synced)

    def catalog_ended(self) -> None:
        """Record that the peer's full catalog has arrived."""
        self.has_synced = True
        future, self._synced = self._synced, None
        if future is not None and not future.done():
            future.set_result(None)

    def link_lost(self, code: int, reason: str) -> None:
        """Record that the link has closed, and fail any `wait_synced` call."""
        self._close_info = self._close_info or (code, reason)
        if self._timer is not None:
            self._timer.cancel()
        future, self._synced = self._synced, None
        if future is not None and not future.done():
            future.set_exception(LinkClosed(code, reason))
            future.exception()  # mark it as retrieved, because there may be no waiter
