"""Who is there: the signed entries that a node holds, and the rules by which they are taken.

A `Catalog` is a snapshot that never changes. `PeerTable` is what it is a snapshot of; it copies its
table only when somebody holds a snapshot of it.

An entry is taken when it is of this network, neither outdated nor dated ahead, newer than what is held,
and not older than its owner's goodbye. The check for dates ahead matters: an entry of next year
would be purged next year, and until then not even its owner could replace it.

Anybody can make up entries until there is no room. So whoever is there for certain gets the place of somebody
of whom it is only said, and chance says of whom.
"""

from __future__ import annotations

import random
from collections.abc import Container, Iterable, Iterator, Mapping
from enum import Enum
from types import MappingProxyType
from typing import Final, NamedTuple

from mosaik.discovery.config import DiscoveryConfig
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SignedPeerEntry

__all__ = ["Catalog", "PeerTable", "Tombstone", "UpsertResult"]


class UpsertResult(Enum):
    """What became of an entry, and why."""

    NEW = "of a peer that was not known"
    UPDATED = "newer than the one that was held"
    STALE = "not newer than the one that is held"
    EXPIRED = "not renewed for too long"
    FUTURE = "dated in the future"
    OTHER_NETWORK = "of another network"
    DEPARTED = "older than its owner's departure"
    OWN = "of this node itself"
    FULL = "one more than this node keeps"

    @property
    def is_accepted(self) -> bool:
        """Whether the entry is in the catalog now."""
        return self in (UpsertResult.NEW, UpsertResult.UPDATED)


class Tombstone(NamedTuple):
    """A peer said goodbye: its entries up to a version are void until it is forgotten anyway."""

    version: PeerVersion
    raw: bytes
    expires_ms: int


class Catalog:
    """The peers that a node knew at one moment, itself included."""

    __slots__ = ("_entries", "_local")

    def __init__(self, local: SignedPeerEntry, entries: Mapping[PeerId, SignedPeerEntry]) -> None:
        self._local = local
        self._entries = MappingProxyType(entries)

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self._local, dict(self._entries))

    def local(self) -> SignedPeerEntry:
        """The node's own entry."""
        return self._local

    def signed_peers(self) -> Iterator[SignedPeerEntry]:
        """The other peers' entries as they were signed."""
        return iter(self._entries.values())

    def peers(self) -> Iterator[PeerEntry]:
        """The other peers' entries."""
        return (signed.entry for signed in self._entries.values())

    def iter(self) -> Iterator[SignedPeerEntry]:
        """All entries, this node's first."""
        yield self._local
        yield from self._entries.values()

    def get_signed(self, peer: PeerId) -> SignedPeerEntry | None:
        """A peer's entry as it was signed; also this node's own."""
        return self._local if peer == self._local.entry.peer else self._entries.get(peer)

    def get(self, peer: PeerId) -> PeerEntry | None:
        """A peer's entry."""
        signed = self.get_signed(peer)
        return None if signed is None else signed.entry

    def members(self, group: Digest) -> list[SignedPeerEntry]:
        """The other peers that say they are in a group."""
        return [signed for signed in self._entries.values() if group in signed.entry.groups]

    def tagged(self, tag: Digest) -> list[SignedPeerEntry]:
        """The other peers that carry a tag."""
        return [signed for signed in self._entries.values() if tag in signed.entry.tags]

    def __contains__(self, peer: object) -> bool:
        return peer == self._local.entry.peer or peer in self._entries

    def __len__(self) -> int:
        """How many peers are known, without this node."""
        return len(self._entries)

    def __repr__(self) -> str:
        return f"<Catalog of {self._local.entry.peer.short}: {len(self)} peers>"


class PeerTable:
    """The entries that a node holds.

    Args:
        local: its own entry.
        config: the limits.
    """

    def __init__(self, local: SignedPeerEntry, config: DiscoveryConfig) -> None:
        self._config: Final = config
        self._local = local
        self._entries: dict[PeerId, SignedPeerEntry] = {}
        self._tombstones: dict[PeerId, Tombstone] = {}
        self._bytes = 0
        self._snapshot: Catalog | None = None
        self._shared = False  # some snapshot still looks at the table

    @property
    def local(self) -> SignedPeerEntry:
        """The node's own entry."""
        return self._local

    def snapshot(self) -> Catalog:
        """What is held now."""
        if self._snapshot is None:
            self._snapshot = Catalog(self._local, self._entries)
            self._shared = True
        return self._snapshot

    def get(self, peer: PeerId) -> SignedPeerEntry | None:
        """What is held of a peer."""
        return self._entries.get(peer)

    def tombstone(self, peer: PeerId) -> Tombstone | None:
        """A peer's goodbye, while it is remembered."""
        return self._tombstones.get(peer)

    def set_local(self, local: SignedPeerEntry) -> None:
        """Replaces the node's own entry."""
        self._local = local
        self._snapshot = None

    def classify(self, entry: PeerEntry, now_ms: int) -> UpsertResult:
        """What `upsert` would say. Takes nothing, so the entry's signature need not be checked yet."""
        if entry.network != self._local.entry.network:
            return UpsertResult.OTHER_NETWORK
        if self._is_future_dated(entry.version, now_ms):
            return UpsertResult.FUTURE
        if entry.peer == self._local.entry.peer:
            return UpsertResult.OWN
        if self._deadline(entry) <= now_ms:
            return UpsertResult.EXPIRED
        # What was taken while this node's clock was ahead would bar its owner until that time has come.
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
        """Takes an entry, if the rules allow it."""
        result = self.classify(signed.entry, now_ms)
        if not result.is_accepted:
            return result
        if not self._has_room(signed):
            return UpsertResult.FULL
        self._unshare()
        self._bytes += self._growth(signed)
        self._entries[signed.entry.peer] = signed
        return result

    def evict_for(self, signed: SignedPeerEntry, keep: Container[PeerId]) -> list[PeerId]:
        """Forgets others, except some, until an entry has room; returns whom."""
        others = [p for p in self._entries if p not in keep and p != signed.entry.peer]
        removed: list[PeerId] = []
        while others and not self._has_room(signed):
            removed.append(others.pop(random.randrange(len(others))))  # noqa: S311 - no secret
            self._remove(removed[-1])
        return removed

    def depart(self, peer: PeerId, tombstone: Tombstone) -> bool:
        """Buries a peer; whether an entry of it was held and is gone now."""
        if len(self._tombstones) >= self._config.max_peers:
            del self._tombstones[next(iter(self._tombstones))]
        self._tombstones[peer] = tombstone
        current = self._entries.get(peer)
        if current is None or current.entry.version > tombstone.version:
            return False
        self._remove(peer)
        return True

    def purge(self, now_ms: int) -> list[PeerId]:
        """Forgets entries that were not renewed, and goodbyes that nobody needs any more.

        And what was taken while this node's clock was far ahead: nothing newer would be taken until then.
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
        """When the next entry has to be purged, if none is renewed."""
        return min((self._deadline(s.entry) for s in self._entries.values()), default=None)

    def raws(self, peers: Iterable[PeerId] | None = None) -> list[bytes]:
        """The signed bytes of some entries, or of all, this node's first."""
        if peers is None:
            return [self._local.raw, *(s.raw for s in self._entries.values())]
        return [self._local.raw, *(self._entries[p].raw for p in peers if p in self._entries)]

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
