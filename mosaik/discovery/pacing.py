"""How much news may pass on a discovery link, and what waits until it may.

A node that passes news on is not their author: others may make more of them than any link takes. So both
ends keep the same account. The receiver cuts off whoever exceeds it; the sender keeps well within it, and of
what has to wait keeps the newest news of each peer, which is all that the other side needs.
"""

from __future__ import annotations

from typing import Final

from mosaik.discovery.config import DiscoveryConfig
from mosaik.discovery.wire import Departure
from mosaik.primitives.ids import PeerId

__all__ = ["SENDERS_SHARE", "Budget", "News", "Outbox", "size_of"]

#: News of one peer: its signed entry, or its goodbye.
News = bytes | Departure

#: Entries and bytes a second that may pass in the long run, or more where catalogs are larger.
_ENTRIES: Final = 200.0
_BYTES: Final = 1024.0 * 1024
#: Of what the receiver allows a sender uses so much. The rest is for a network that holds messages up and
#: then brings them together: some ten seconds' worth.
SENDERS_SHARE: Final = 0.75


class Budget:
    """What one side of a link may send: two catalogs at once, and two in each announce interval.

    Args:
        config: how large a catalog is, and how often its entries are renewed.
        now: the loop's time.
        share: the part of it that is used.
    """

    def __init__(self, config: DiscoveryConfig, now: float, share: float = 1.0) -> None:
        entries, size = 2.0 * config.max_peers, 2.0 * config.max_bytes
        self._capacity: Final = (share * entries, share * size)
        self._rate: Final = (
            share * max(_ENTRIES, entries / config.announce_interval),
            share * max(_BYTES, size / config.announce_interval),
        )
        self._credit = self._capacity
        self._at = now

    def spend(self, entries: int, size: int, now: float) -> bool:
        """Counts entries and their bytes; whether there was enough left for them."""
        self._earn(now)
        self._credit = (self._credit[0] - entries, self._credit[1] - size)
        return min(self._credit) >= 0

    def wait(self, now: float) -> float:
        """Seconds until something may be sent: 0 when it may."""
        self._earn(now)
        return max(
            0.0 if credit > 0 else (1 - credit) / rate
            for credit, rate in zip(self._credit, self._rate, strict=True)
        )

    def _earn(self, now: float) -> None:
        passed, self._at = now - self._at, now
        entries, size = (
            min(capacity, credit + passed * rate)
            for capacity, credit, rate in zip(self._capacity, self._credit, self._rate, strict=True)
        )
        self._credit = (entries, size)


class Outbox:
    """News that wait for their turn: of each peer the newest, and of all no more than a catalog."""

    def __init__(self, config: DiscoveryConfig) -> None:
        self._config = config
        self._news: dict[PeerId, News] = {}
        self._size = 0

    def __len__(self) -> int:
        return len(self._news)

    def put(self, peer: PeerId, news: News) -> None:
        """Adds news of a peer, in the place of older ones of it."""
        before = self._news.get(peer, b"")
        self._news[peer] = news
        self._size += size_of(news) - size_of(before)
        most, largest = self._config.max_peers, self._config.max_bytes
        while len(self._news) > 1 and (len(self._news) > most or self._size > largest):
            self.take()  # the oldest: its peer announces itself again before the others do

    def take(self) -> News:
        """The news that waited for longest."""
        news = self._news.pop(next(iter(self._news)))
        self._size -= size_of(news)
        return news


def size_of(news: News) -> int:
    """The bytes that news take of a budget."""
    return len(news.raw if isinstance(news, Departure) else news)
