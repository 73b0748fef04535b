"""The table of known peers, and the rules for accepting a `PeerEntry`.

The table is copied on write, and only if a snapshot was taken.

An entry is accepted if it belongs to this network, is neither expired nor dated in the future, and
is newer than both the stored entry and the peer's departure. The check for future dates matters: an
entry dated next year would not be purged until then, and even its owner could not replace it.

An attacker can fill the table with made-up peers. A peer that is known to exist, because it is
directly connected, therefore evicts a random peer that is known only through gossip.
"""

import random
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from enum import Enum
from types import MappingProxyType
from typing import Final, NamedTuple

from mosaik.discovery.config import DiscoveryConfig
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SignedPeerEntry


class UpsertResult(Enum):
    """The outcome of offering an entry to the table."""

    NEW = "the peer was unknown"
    UPDATED = "newer than the stored entry"
    STALE = "not newer than the stored entry"
    EXPIRED = "not renewed for too long"
    FUTURE = "dated in the future"
    OTHER_NETWORK = "belongs to another network"
    DEPARTED = "not newer than the peer's departure"
    OWN = "describes this node"
    FULL = "the table is full"

    @property
    def is_accepted(self) -> bool:
        return self in (UpsertResult.NEW, UpsertResult.UPDATED)


class Tombstone(NamedTuple):
    """The stored, signed announcement that a peer has left the network.

    Until the tombstone expires, the peer's entries up to `version` are refused.
    """

    version: PeerVersion
    raw: bytes
    expires_ms: int


class Catalog:
    """An immutable snapshot of the peers that a node knows, including the node itself."""

    __slots__ = ("_entries", "_local")

    def __init__(self, local: SignedPeerEntry, entries: Mapping[PeerId, SignedPeerEntry]) -> None:
        self._local = local
        self._entries = MappingProxyType(entries)

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self._local, dict(self._entries))

    def local(self) -> SignedPeerEntry:
        """Return this node's signed entry."""
        return self._local

    def signed_peers(self) -> Iterator[SignedPeerEntry]:
        """Iterate over the signed entries of the other peers."""
        return iter(self._entries.values())

    def peers(self) -> Iterator[PeerEntry]:
        """Iterate over the entries of the other peers."""
        return (signed.entry for signed in self._entries.values())

    def iter(self) -> Iterator[SignedPeerEntry]:
        """Iterate over all signed entries, starting with this node's."""
        yield self._local
        yield from self._entries.values()

    def get_signed(self, peer: PeerId) -> SignedPeerEntry | None:
        """Return the signed entry of a peer or of this node, or None if the peer is unknown."""
        return self._local if peer == self._local.entry.peer else self._entries.get(peer)

    def get(self, peer: PeerId) -> PeerEntry | None:
        """Return the entry of a peer or of this node, or None if the peer is unknown."""
        signed = self.get_signed(peer)
        return None if signed is None else signed.entry

    def members(self, group: Digest) -> list[SignedPeerEntry]:
        """Return the other peers that claim to be in a group. The claim is not verified."""
        return [signed for signed in self._entries.values() if group in signed.entry.groups]

    def tagged(self, tag: Digest) -> list[SignedPeerEntry]:
        """Return the other peers that have published this tag with `Discovery.add_tags`."""
        return [signed for signed in self._entries.values() if tag in signed.entry.tags]

    def __contains__(self, peer: object) -> bool:
        return peer == self._local.entry.peer or peer in self._entries

    def __len__(self) -> int:
        """Return the number of known peers, excluding this node."""
        return len(self._entries)

    def __repr__(self) -> str:
        return f"<Catalog of {self._local.entry.peer.short}: {len(self)} peers>"


class PeerTable:
    """The mutable table of the known peers' entries, and of the announcements of peers that have left."""

    def __init__(self, local: SignedPeerEntry, config: DiscoveryConfig) -> None:
        self._config: Final = config
        self.local = local
        self._entries: dict[PeerId, SignedPeerEntry] = {}
        self._tombstones: dict[PeerId, Tombstone] = {}
        self._bytes = 0
        self._snapshot: Catalog | None = None
        self._shared = False  # a snapshot refers to `_entries`

    def snapshot(self) -> Catalog:
        if self._snapshot is None:
            self._snapshot = Catalog(self.local, self._entries)
            self._shared = True
        return self._snapshot

    def get(self, peer: PeerId) -> SignedPeerEntry | None:
        return self._entries.get(peer)

    def tombstone(self, peer: PeerId) -> Tombstone | None:
        return self._tombstones.get(peer)

    def set_local(self, local: SignedPeerEntry) -> None:
        self.local = local
        self._snapshot = None

    def classify(self, entry: PeerEntry, now_ms: int) -> UpsertResult:
        """Return the result that `upsert` would give, apart from the limit on bytes.

        The entry is not stored, so its signature need not have been verified.
        """
        if entry.network != self.local.entry.network:
            return UpsertResult.OTHER_NETWORK
        if self._is_future_dated(entry.version, now_ms):
            return UpsertResult.FUTURE
        if entry.peer == self.local.entry.peer:
            return UpsertResult.OWN
        if self._deadline(entry) <= now_ms:
            return UpsertResult.EXPIRED
        # Data accepted while this node's clock was ahead must not block its owner after the
        # correction.
        tombstone = self._tombstones.get(entry.peer)
        if tombstone is not None and self._is_future_dated(tombstone.version, now_ms):
            del self._tombstones[entry.peer]
        elif tombstone is not None and entry.version <= tombstone.version:
            return UpsertResult.DEPARTED
        current = self._entries.get(entry.peer)
        if current is None:
            full = len(self._entries) >= self._config.max_peers
            return UpsertResult.FULL if full else UpsertResult.NEW
        is_future_dated = self._is_future_dated(current.entry.version, now_ms)
        return (
            UpsertResult.UPDATED
            if is_future_dated or entry.is_newer_than(current.entry)
            else UpsertResult.STALE
        )

    def upsert(self, signed: SignedPeerEntry, now_ms: int) -> UpsertResult:
        """Store an entry whose signature is verified, unless `classify` refuses it or the table is full."""
        result = self.classify(signed.entry, now_ms)
        if not result.is_accepted:
            return result
        if not self._has_room(signed):
            return UpsertResult.FULL
        self._unshare()
        self._bytes += self._growth(signed)
        self._entries[signed.entry.peer] = signed
        return result

    def evict_for(
        self, signed: SignedPeerEntry, keep: Container[PeerId], has_badge: Callable[[PeerId], bool]
    ) -> list[PeerId]:
        """Evict random peers from the catalog until ``signed`` fits, and return the evicted peers.

        Peers in `keep`, and peers that share a group key with this node according to `has_badge`, are never
        evicted.
        """
        others = [p for p in self._entries if p not in keep and p != signed.entry.peer]
        removed: list[PeerId] = []
        while others and not self._has_room(signed):
            peer = others.pop(random.randrange(len(others)))  # noqa: S311 - not for security
            if not has_badge(peer):
                removed.append(peer)
                self._remove(peer)
        return removed

    def depart(self, peer: PeerId, tombstone: Tombstone) -> bool:
        """Record that a peer has announced that it is leaving. Return True if this removed its entry."""
        if len(self._tombstones) >= self._config.max_peers:
            del self._tombstones[next(iter(self._tombstones))]
        self._tombstones[peer] = tombstone
        current = self._entries.get(peer)
        if current is None or current.entry.version > tombstone.version:
            return False
        self._remove(peer)
        return True

    def purge(self, now_ms: int) -> list[PeerId]:
        """Remove expired entries and records of departures. Return the peers whose entries were removed.

        Data accepted while this node's clock was far ahead is removed too, because it would block
        newer entries.
        """
        horizon = now_ms + int(1000 * self._config.purge_after)
        removed = [
            signed.entry.peer
            for signed in self._entries.values()
            if self._deadline(signed.entry) <= now_ms or max(signed.entry.version) > horizon
        ]
        for peer in removed:
            self._remove(peer)
        for peer, tombstone in list(self._tombstones.items()):
            if tombstone.expires_ms <= now_ms or max(tombstone.version) > horizon:
                del self._tombstones[peer]
        return removed

    def next_deadline_ms(self) -> int | None:
        """Return the time at which the next entry expires unless it is renewed, or None."""
        return min((self._deadline(s.entry) for s in self._entries.values()), default=None)

    def raws(self, peers: Iterable[PeerId] | None = None) -> list[bytes]:
        """Return the encoded entries of this node and of `peers`, or of all peers by default."""
        if peers is None:
            return [self.local.raw, *(s.raw for s in self._entries.values())]
        return [self.local.raw, *(self._entries[p].raw for p in peers if p in self._entries)]

    def iter_raws(self) -> Iterator[bytes]:
        """Yield the encoded entries, like `raws`, but look each entry up only when it is needed.

        A slow reader therefore keeps no outdated entries in memory.
        """
        yield self.local.raw
        yield from (signed.raw for signed in map(self.get, list(self._entries)) if signed)

    def _has_room(self, signed: SignedPeerEntry) -> bool:
        is_new = signed.entry.peer not in self._entries
        return (
            len(self._entries) + is_new <= self._config.max_peers
            and self._bytes + self._growth(signed) <= self._config.max_bytes
        )

    def _growth(self, signed: SignedPeerEntry) -> int:
        current = self._entries.get(signed.entry.peer)
        return len(signed.raw) - (len(current.raw) if current else 0)

    def _is_future_dated(self, version: PeerVersion, now_ms: int) -> bool:
        return max(version) > now_ms + 1000 * self._config.max_time_drift

    def _deadline(self, entry: PeerEntry) -> int:
        return entry.version.update_ms + int(1000 * self._config.purge_after)

    def _remove(self, peer: PeerId) -> None:
        self._unshare()
        self._bytes -= len(self._entries.pop(peer).raw)

    def _unshare(self) -> None:
        self._snapshot = None
        if self._shared:
            self._entries = dict(self._entries)
            self._shared = False
