"""One discovery link, and what the peer on its other side may cost us."""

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

#: Unsent bytes above which a neighbour counts as too slow. Above two whole catalogs.
_MAX_BACKLOG: Final = 40 * 1024 * 1024
#: News that had to wait leave in bundles, so many seconds apart at least.
_FLUSH_INTERVAL: Final = 0.05


class GossipPeer:
    """A peer with which news is exchanged.

    Attributes:
        link: the link to it.
        since: when the link was made, in the loop's time.
        heard: when it last sent something.
        has_synced: its catalog has arrived in full at least once.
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
        """Who it is."""
        return self.link.remote

    def age(self) -> float:
        """Seconds since the link was made."""
        return self._loop.time() - self.created_at

    def charge(self, entries: int, size: int) -> None:
        """Counts what it sends against what it may.

        Raises:
            ProtocolViolation: it is too much.
        """
        self.last_heard = self._loop.time()
        if not self._receive_limit.spend(entries, size, self.last_heard):
            raise ProtocolViolation(
                "sends more entries, or larger ones, than any honest node has news"
            )

    def enqueue(self, peer: PeerId, update: Update) -> None:
        """Has news of a peer sent with the next bundle."""
        self._pending.put(peer, update)

    def flush(self) -> None:
        """Sends what it was not told, as fast as it takes it from an honest node."""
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
        """Sends, unless it has left too much unread; then the link ends."""
        for frame in frames:
            if self.link.backlog > _MAX_BACKLOG:
                self.link.close(CloseReason.TOO_MANY, "too slow")
                return
            self.link.send(frame)

    def send_catalog(self, raws: Sequence[bytes]) -> None:
        """Sends a whole catalog at once, and that it is whole. News wait for the budget to recover."""
        self._send_limit.spend(len(raws) + 1, sum(map(len, raws)), self._loop.time())
        self.send(encode_batches(raws))
        self.send([codec.encode(CatalogEnd())])

    def send_pull(self, raws: Sequence[bytes]) -> None:
        """Asks for its catalog, which it counts as if it had been sent it; ours is as large as that."""
        self._send_limit.spend(len(raws), sum(map(len, raws)), self._loop.time())
        self.send([codec.encode(Pull())])

    async def wait_synced(self) -> None:
        """Waits for the end of the next catalog that it sends.

        Raises:
            LinkClosed: it went away instead.
        """
        if self._close_info is not None:
            raise LinkClosed(*self._close_info)
        if self._synced is None:
            self._synced = self._loop.create_future()
        await asyncio.shield(self._synced)

    def catalog_ended(self) -> None:
        """Its catalog is whole here."""
        self.has_synced = True
        future, self._synced = self._synced, None
        if future is not None and not future.done():
            future.set_result(None)

    def link_lost(self, code: int, reason: str) -> None:
        """The link ended."""
        self._close_info = self._close_info or (code, reason)
        if self._timer is not None:
            self._timer.cancel()
        future, self._synced = self._synced, None
        if future is not None and not future.done():
            future.set_exception(LinkClosed(code, reason))
            future.exception()  # whoever waits hears of it; that nobody does is no fault
