"""The state of one connection on which two nodes gossip: its rate limits and its queues."""

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

from mosaik._util.pacing import Budget
from mosaik.discovery.config import DiscoveryConfig
from mosaik.discovery.rate_limit import SENDER_SHARE, TokenBucket, Update, UpdateQueue, update_size
from mosaik.discovery.wire import CatalogEnd, Pull, codec, encode_batches
from mosaik.errors import LinkClosed, ProtocolViolation
from mosaik.primitives.ids import PeerId
from mosaik.transport.contract import Link

#: A received entry, departure or end of a catalog that waits to be processed.
type Work = Update | CatalogEnd

#: The memory overhead of one item of work, in bytes.
WORK_OVERHEAD: Final = 64
#: Unsent bytes above which nothing more is encoded for a link. A link keeps them even for a while
#: after it has closed, and a peer can open any number of links without reading.
_WINDOW: Final = 512 * 1024
#: Minimum seconds between batches of rate-limited updates.
_FLUSH_INTERVAL: Final = 0.05


class GossipPeer:
    """A neighbour: a peer with which this node has a gossip link.

    Times are those of the event loop's clock. ``has_synced`` is set once the peer's full catalog has arrived.
    ``work_size`` is the bytes of memory that the received items take until they are processed. ``has_badge``
    is set once the peer has shown a badge for one of this node's group keys. The first ``urgent_work`` of the
    received items are entries with a badge, and are processed first.
    """

    def __init__(self, link: Link, config: DiscoveryConfig, budget: Budget) -> None:
        self._budget = budget
        self.has_badge = False
        self._loop = asyncio.get_running_loop()
        self.link: Final = link
        self.created_at: Final = self._loop.time()
        self.last_heard = self.created_at
        self._catalogs_received = 0
        self._sync_changed = asyncio.Event()
        self._close_info: tuple[int, str] | None = None
        self._receive_limit = TokenBucket(config, self.created_at)
        self._send_limit = TokenBucket(config, self.created_at, SENDER_SHARE)
        self._urgent = UpdateQueue(config)
        self._pending = UpdateQueue(config)
        self._catalog: Iterator[bytes] | None = None  # the part that is still to be sent
        self._work: deque[Work] = deque()
        self.work_size = self.urgent_work = 0
        self._timer: asyncio.TimerHandle | None = None

    @property
    def peer(self) -> PeerId:
        return self.link.remote

    @property
    def has_synced(self) -> bool:
        return self._catalogs_received > 0

    def age(self) -> float:
        """Return the seconds since the link was established."""
        return self._loop.time() - self.created_at

    def charge(self, entries: int, size: int) -> None:
        """Charge received entries and their bytes to the rate limit. Above it, raise `ProtocolViolation`."""
        self.last_heard = self._loop.time()
        if not self._receive_limit.spend(entries, size, self.last_heard):
            raise ProtocolViolation("the peer exceeded the gossip rate limit for entries or bytes")

    def add_work(self, *items: Work, urgent: bool = False) -> None:
        for item in items:
            # Urgent entries keep their order too, or a withdrawal would hide what it withdraws.
            self._work.insert(self.urgent_work if urgent else len(self._work), item)
            self.urgent_work += urgent
        self.work_size += sum(map(_work_size, items))

    def take_work(self) -> Work:
        self.work_size -= _work_size(self._work[0])
        self.urgent_work = max(0, self.urgent_work - 1)
        return self._work.popleft()

    def clear_work(self) -> None:
        self._work.clear()
        self.work_size = self.urgent_work = 0

    def enqueue(self, peer: PeerId, update: Update, *, urgent: bool = False) -> None:
        """Queue an update about a peer for the next `flush`."""
        (self._urgent if urgent else self._pending).put(peer, update)

    def flush(self) -> None:
        """Send as much of the queued gossip as the limits allow, and set a timer to send the rest.

        The limits are the link's unsent bytes, its rate limit, and the processor time allowed for gossip.
        """
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        now = self._loop.time()
        urgent_only = not self.has_badge and self._budget.delay() > 0
        with self._budget.spending():
            self._send(now, urgent_only=urgent_only)
        if (self._catalog or self._urgent or self._pending) and not self.link.closed:
            # Poll, because a link does not announce that it has drained.
            wait = 0.0 if self._catalog else self._send_limit.delay(now)
            self._timer = self._loop.call_later(max(wait, _FLUSH_INTERVAL), self.flush)

    def _send(self, now: float, *, urgent_only: bool) -> None:
        room = _WINDOW - self.link.backlog
        entries: list[bytes] = []
        others: list[bytes] = []
        while room > 0:
            catalog = None if urgent_only else self._catalog
            updates = self._urgent if urgent_only else self._urgent or self._pending
            if not catalog and (not updates or self._send_limit.delay(now)):
                break
            item = next(catalog, CatalogEnd()) if catalog else updates.pop()
            self._send_limit.spend(1, _work_size(item) - WORK_OVERHEAD, now)
            room -= _work_size(item)
            if isinstance(item, bytes):
                entries.append(item)
            else:
                others.append(codec.encode(item))
            if isinstance(item, CatalogEnd):
                self._catalog = None
        for frame in (*encode_batches(entries), *others):
            self.link.send(frame)

    def send_catalog(self, raws: Iterator[bytes]) -> None:
        """Start to send the encoded entries of all known peers, replacing such a transfer that is unfinished.

        Unlike single updates, these entries do not wait for the rate limit.
        """
        self._catalog = raws
        self.flush()

    def send_pull(self, raws: Sequence[bytes]) -> None:
        """Ask the peer to send the entries of all the nodes that it knows.

        The peer counts its reply against the rate limit that it applies to this node, so this node must count
        it too. `raws`, the encoded entries that this node knows, serve as an estimate of the reply's size.
        """
        self._send_limit.spend(len(raws), sum(map(len, raws)), self._loop.time())
        self.link.send(codec.encode(Pull()))

    async def wait_synced(self) -> None:
        """Wait until the peer's next full catalog has arrived. Raise `LinkClosed` if the link closes."""
        before = self._catalogs_received
        while self._catalogs_received == before:
            if self._close_info is not None:
                raise LinkClosed(*self._close_info)
            self._sync_changed.clear()
            await self._sync_changed.wait()

    def catalog_ended(self) -> None:
        self._catalogs_received += 1
        self._sync_changed.set()

    def link_lost(self, code: int, reason: str) -> None:
        """Stop sending, because the link has closed, and fail any `wait_synced` call."""
        self._close_info = self._close_info or (code, reason)
        self._sync_changed.set()
        if self._timer is not None:
            self._timer.cancel()


def _work_size(item: Work) -> int:
    return WORK_OVERHEAD + (0 if isinstance(item, CatalogEnd) else update_size(item))
