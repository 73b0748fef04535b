"""How much news may pass on a discovery link, and what waits until it may.

A node that passes news on is not their author: others may make more of them than any link takes. So both
ends keep the same account. The receiver cuts off whoever exceeds it; the sender keeps well within it, and of
what has to wait keeps the newest news of each peer, which is all that the other side needs.
"""

from __future__ import annotations

from typing import Final

from mosaik.discovery.config import DiscoveryConfig
from mosaik.discovery.wire import DepartureMessage
from mosaik.primitives.ids import PeerId

__all__ = ["SENDER_SHARE", "TokenBucket", "Update", "UpdateQueue", "update_size"]

#: News of one peer: its signed entry, or its goodbye.
Update = bytes | DepartureMessage

#: Entries and bytes a second that may pass in the long run, or more where catalogs are larger.
_ENTRIES_PER_SECOND: Final = 200.0
_BYTES_PER_SECOND: Final = 1024.0 * 1024
#: Of what the receiver allows a sender uses so much. The rest is for a network that holds messages up and
#: then brings them together: some ten seconds' worth.
SENDER_SHARE: Final = 0.75


class TokenBucket:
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
            share * max(_ENTRIES_PER_SECOND, entries / config.announce_interval),
            share * max(_BYTES_PER_SECOND, size / config.announce_interval),
        )
        self._tokens = self._capacity
        self._refilled_at = now

    def spend(self, entries: int, size: int, now: float) -> bool:
        """Counts entries and their bytes; whether there was enough left for them."""
        self._refill(now)
        self._tokens = (self._tokens[0] - entries, self._tokens[1] - size)
        return min(self._tokens) >= 0

    def delay(self, now: float) -> float:
        """Seconds until something may be sent: 0 when it may."""
        self._refill(now)
        return max(
            0.0 if tokens > 0 else (1 - tokens) / rate
            for tokens, rate in zip(self._tokens, self._rate, strict=True)
        )

    def _refill(self, now: float) -> None:
        elapsed, self._refilled_at = now - self._refilled_at, now
        entries, size = (
            min(capacity, tokens + elapsed * rate)
            for capacity, tokens, rate in zip(self._capacity, self._tokens, self._rate, strict=True)
        )
        self._tokens = (entries, size)


class UpdateQueue:
    """News that wait for their turn: of each peer the newest, and of all no more than a catalog."""

    def __init__(self, config: DiscoveryConfig) -> None:
        self._config = config
        self._updates: dict[PeerId, Update] = {}
        self._size = 0

    def __len__(self) -> int:
        return len(self._updates)

    def put(self, peer: PeerId, update: Update) -> None:
        """Adds news of a peer, in the place of older ones of it."""
        before = self._updates.get(peer, b"")
        self._updates[peer] = update
        self._size += update_size(update) - update_size(before)
        max_count, max_size = self._config.max_peers, self._config.max_bytes
        while len(self._updates) > 1 and (len(self._updates) > max_count or self._size > max_size):
            self.pop()  # the oldest: its peer announces itself again before the others do

    def pop(self) -> Update:
        """The news that waited for longest."""
        update = self._updates.pop(next(iter(self._updates)))
        self._size -= update_size(update)
        return update


def update_size(update: Update) -> int:
    """The bytes that news take of a budget."""
    return len(update.raw if isinstance(update, DepartureMessage) else update)
