"""Rate limiting of gossip links.

A node forwards updates that other nodes create, and together they can create more than any link
allows. Both ends of a link therefore keep the same token bucket. The receiver disconnects a sender
that exceeds it. The sender stays well below it, and queues only the newest update about each peer,
which is all that the receiver needs.
"""

from typing import Final

from mosaik.discovery.config import DiscoveryConfig
from mosaik.discovery.wire import DepartureMessage
from mosaik.primitives.ids import PeerId

#: An update about one peer: its encoded signed entry, or its departure.
type Update = bytes | DepartureMessage

#: Minimum sustained rates. They are higher if the configured catalog size requires it.
_ENTRIES_PER_SECOND: Final = 200.0
_BYTES_PER_SECOND: Final = 1024.0 * 1024
#: The fraction of the receiver's limit that a sender uses. The rest, about ten seconds' worth,
#: absorbs messages that the network delays and then delivers in a burst.
SENDER_SHARE: Final = 0.75


class TokenBucket:
    """A limit on the number and the bytes of the peer entries that are sent in one direction of a link.

    It allows a burst of twice the most that a node's table of peers can hold, and at least that much again in
    each `announce_interval`. ``share`` is the fraction of these amounts to allow.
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
        """Deduct entries and bytes, even into debt. Return True if there were enough tokens."""
        self._refill(now)
        self._tokens = (self._tokens[0] - entries, self._tokens[1] - size)
        return min(self._tokens) >= 0

    def delay(self, now: float) -> float:
        """Return the seconds until sending is allowed, or 0 if it is allowed now."""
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
    """A FIFO queue of gossip to send, which holds only the newest update about each peer.

    Above `max_peers` updates or `max_bytes` bytes, the oldest updates are dropped.
    """

    def __init__(self, config: DiscoveryConfig) -> None:
        self._config = config
        self._updates: dict[PeerId, Update] = {}
        self._size = 0

    def __len__(self) -> int:
        return len(self._updates)

    def put(self, peer: PeerId, update: Update) -> None:
        """Queue an update. It replaces an older update about the same peer and takes its position."""
        before = self._updates.get(peer, b"")
        self._updates[peer] = update
        self._size += update_size(update) - update_size(before)
        max_count, max_size = self._config.max_peers, self._config.max_bytes
        while len(self._updates) > 1 and (len(self._updates) > max_count or self._size > max_size):
            self.pop()  # drop the oldest, whose peer will be the first to announce again

    def pop(self) -> Update:
        update = self._updates.pop(next(iter(self._updates)))
        self._size -= update_size(update)
        return update


def update_size(update: Update) -> int:
    """Return the size of an update in bytes, as the rate limit and the queues count it."""
    return len(update.raw if isinstance(update, DepartureMessage) else update)
