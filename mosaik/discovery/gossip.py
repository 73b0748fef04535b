"""How news of peers gets around.

Theory of operation
-------------------
Each node keeps links with a few neighbours. A new link begins with both sides sending all they know;
from then on each passes on what is *news* to it: an entry that its registry takes, a goodbye that
beats the one it knows. News is news once, so every flood ends; it goes to everybody except where it came
from; and it is checked before it is passed on, so whoever passes on a bad signature made it.

Checking a signature takes 0.1 ms. What arrives is queued and worked off in slices of a millisecond
between other events, so that a catalog of thousands never holds up a heartbeat. A neighbour that sends
more than it may, in entries or in bytes, is cut off before the queue can grow, and what it sent and was
not looked at is dropped. So whoever passes a flood on does it no faster than its own neighbours allow;
see `pacing`. Nothing here waits for anybody.
"""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from mosaik._util.logging import RateLimitedLog
from mosaik.discovery.catalog import PeerTable, Tombstone, UpsertResult
from mosaik.discovery.config import DiscoveryConfig
from mosaik.discovery.gossip_peer import GossipPeer
from mosaik.discovery.rate_limit import Update
from mosaik.discovery.wire import (
    CatalogEnd,
    DepartureMessage,
    Entries,
    Message,
    Pull,
    SignedDeparture,
    codec,
    encode_batches,
)
from mosaik.errors import CodecError, ProtocolViolation
from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SignedPeerEntry
from mosaik.transport.contract import CloseReason, Link

__all__ = ["Gossip", "GossipHandler"]

#: Seconds of work on what arrived before other events get their turn.
_TIME_SLICE: Final = 0.001
#: Two links that are made within so many seconds count as crossing each other.
_SIMULTANEOUS_DIAL_WINDOW: Final = 5.0
#: How many entries a node that has no room sends to whoever it turns away.
_REFERRAL_ENTRIES: Final = 64

log = logging.getLogger("mosaik.discovery")


class GossipHandler(Protocol):
    """Whoever is told what gossip brings."""

    def entry_accepted(self, entry: PeerEntry, result: UpsertResult) -> None: ...

    def peer_departed(self, peer: PeerId) -> None: ...

    def own_entry_superseded(self, version: PeerVersion) -> None:
        """Others hold an entry of this very node that is newer than its own."""
        ...

    def neighbours_changed(self) -> None: ...


class Gossip:
    """The discovery links of one node, and what goes over them."""

    def __init__(
        self,
        table: PeerTable,
        config: DiscoveryConfig,
        handler: GossipHandler,
        now_ms: Callable[[], int],
    ) -> None:
        self._table = table
        self._config = config
        self._handler = handler
        self._now_ms = now_ms
        self._loop = asyncio.get_running_loop()
        self._quiet = RateLimitedLog(log)
        self.neighbours: Final[dict[PeerId, GossipPeer]] = {}
        self._work: deque[tuple[GossipPeer, bytes | DepartureMessage | CatalogEnd]] = deque()
        self._working = False
        self._outgoing: dict[PeerId, tuple[Update, GossipPeer | None]] = {}

    # Links.

    def adopt(self, link: Link) -> GossipPeer | None:
        """Makes a link's peer a neighbour; None when the link was closed instead."""
        existing = self.neighbours.get(link.remote)
        if existing is not None:
            if not self._should_replace(link, existing):
                link.close(CloseReason.ALREADY_BONDED, "the other link stays")
                return None
            self._drop(existing, CloseReason.ALREADY_BONDED, "another link takes its place")
        elif not link.initiator and len(self.neighbours) >= self._config.max_neighbours:
            self._reject_with_referral(link)
            return None
        link.limit_frames(codec.limit)
        neighbour = GossipPeer(link, self._config)
        self.neighbours[link.remote] = neighbour
        link.on_frame = partial(self._on_frame, neighbour)
        link.on_close = partial(self._on_close, neighbour)
        neighbour.send_catalog(self._table.raws())
        self._handler.neighbours_changed()
        return neighbour

    def _should_replace(self, link: Link, existing: GossipPeer) -> bool:
        """Of links that cross each other both sides keep the same one, in whatever order they came.

        That is the one that the lower id dialled; of two in one direction that of lower binding.
        """
        if existing.age() > _SIMULTANEOUS_DIAL_WINDOW:
            return True  # the peer dials again because it lost its end of the old one
        lower_is_own = self._table.local.entry.peer < link.remote

        def rank(one: Link) -> tuple[bool, bytes]:
            return one.initiator != lower_is_own, one.binding

        return existing.link.closed or rank(link) < rank(existing.link)

    def _reject_with_referral(self, link: Link) -> None:
        known = [signed.entry.peer for signed in self._table.snapshot().signed_peers()]
        sample = random.sample(known, min(_REFERRAL_ENTRIES, len(known)))
        for frame in encode_batches(self._table.raws(sample)):
            link.send(frame)
        link.close(CloseReason.TOO_MANY, "no room for another neighbour; ask one of these")

    def _drop(self, neighbour: GossipPeer, code: int, reason: str) -> None:
        if self.neighbours.get(neighbour.peer) is neighbour:
            del self.neighbours[neighbour.peer]
        neighbour.link.close(code, reason)
        neighbour.link_lost(code, reason)

    def _on_close(self, neighbour: GossipPeer, code: int, reason: str, died: bool) -> None:
        log.debug("the discovery link with %s ended: %s (%d)", neighbour.peer.short, reason, code)
        neighbour.link_lost(code, reason)
        if self.neighbours.get(neighbour.peer) is neighbour:
            del self.neighbours[neighbour.peer]
            self._handler.neighbours_changed()

    def _on_violation(self, neighbour: GossipPeer, error: Exception) -> None:
        self._quiet.warning("%s broke the discovery protocol: %s", neighbour.peer.short, error)
        self._discard_work(neighbour)
        self._drop(neighbour, CloseReason.PROTOCOL_VIOLATION, str(error)[:200])
        self._handler.neighbours_changed()

    def _discard_work(self, neighbour: GossipPeer) -> None:
        """It broke the protocol: what it sent and was not looked at yet is void, and waits no longer."""
        self._work = deque(item for item in self._work if item[0] is not neighbour)

    def drop_silent(self, max_idle: float) -> None:
        """Ends links on which nothing was heard for so many seconds."""
        now = self._loop.time()
        for neighbour in list(self.neighbours.values()):
            if now - neighbour.last_heard > max_idle:
                self._drop(neighbour, CloseReason.TIMEOUT, "silent for too long")
                self._handler.neighbours_changed()

    def close(self, departure: SignedDeparture) -> None:
        """Says goodbye to all neighbours and ends their links."""
        frame = codec.encode(DepartureMessage(departure.raw))
        for neighbour in list(self.neighbours.values()):
            neighbour.link.send(frame)
            self._drop(neighbour, CloseReason.GRACEFUL_SHUTDOWN, "the node shut down")
        self._work.clear()

    # News, outwards.

    def broadcast(self, signed: SignedPeerEntry, source: GossipPeer | None = None) -> None:
        """Passes an entry on to every neighbour except its source, at the end of this turn."""
        self._forward(signed.entry.peer, signed.raw, source)

    def _forward(self, peer: PeerId, update: Update, source: GossipPeer | None) -> None:
        if not self._outgoing:
            self._loop.call_soon(self._flush)
        self._outgoing[peer] = (update, source)

    def _flush(self) -> None:
        updates, self._outgoing = self._outgoing, {}
        for neighbour in list(self.neighbours.values()):
            for peer, (update, source) in updates.items():
                if source is not neighbour:
                    neighbour.enqueue(peer, update)
            neighbour.flush()

    # News, inwards.

    def _on_frame(self, neighbour: GossipPeer, frame: bytes) -> None:
        try:
            self._enqueue_message(neighbour, codec.decode(frame))
        except (CodecError, ProtocolViolation):  # on which the link ends
            self._discard_work(neighbour)
            raise
        if self._work and not self._working:
            self._working = True
            self._loop.call_soon(self._process_work)

    def _enqueue_message(self, neighbour: GossipPeer, message: Message) -> None:
        match message:
            case Entries(raws):
                neighbour.charge(len(raws), sum(map(len, raws)))
                self._work.extend((neighbour, raw) for raw in raws)
            case Pull():
                catalog = self._table.raws()
                neighbour.charge(len(catalog), sum(map(len, catalog)))
                neighbour.send_catalog(catalog)
            case DepartureMessage(raw):
                neighbour.charge(1, len(raw))
                self._work.append((neighbour, message))
            case CatalogEnd():
                neighbour.charge(1, 0)
                self._work.append((neighbour, message))

    def _process_work(self) -> None:
        deadline = time.perf_counter() + _TIME_SLICE
        while self._work and time.perf_counter() < deadline:
            self._handle(*self._work.popleft())
        self._working = bool(self._work)
        if self._working:
            self._loop.call_soon(self._process_work)

    def _handle(self, neighbour: GossipPeer, item: bytes | DepartureMessage | CatalogEnd) -> None:
        try:
            match item:
                case CatalogEnd():
                    neighbour.catalog_ended()
                case DepartureMessage(raw):
                    self._handle_departure(neighbour, raw)
                case bytes():
                    self._handle_entry(neighbour, item)
        except CodecError as error:
            self._on_violation(neighbour, error)

    def _handle_entry(self, neighbour: GossipPeer, raw: bytes) -> None:
        entry = SignedPeerEntry.peek(raw)
        result = self._table.classify(entry, self._now_ms())
        if result.is_accepted or (result is UpsertResult.FULL and entry.peer == neighbour.peer):
            self.accept_entry(SignedPeerEntry.decode(raw), neighbour)
        elif result is UpsertResult.OWN:
            if entry.is_newer_than(self._table.local.entry):
                self._handler.own_entry_superseded(SignedPeerEntry.decode(raw).entry.version)
        elif result is UpsertResult.OTHER_NETWORK:
            raise CodecError(f"an entry of {entry.peer.short}, which is of another network")
        elif result is UpsertResult.FUTURE:
            self._quiet.warning(
                "the entry of %s is dated ahead of this node's clock and was refused; "
                "set the clocks of both", entry.peer.short,
            )  # fmt: skip
        elif result is UpsertResult.FULL:
            self._quiet.warning("no room for the entry of %s; raise max_peers", entry.peer.short)
        elif entry.peer == neighbour.peer:
            self._send_newer_version(neighbour, entry)

    def _send_newer_version(self, neighbour: GossipPeer, entry: PeerEntry) -> None:
        """A living peer shows an entry older than its last: it is told, and will go beyond that."""
        tombstone = self._table.tombstone(entry.peer)
        current = self._table.get(entry.peer)
        if tombstone is not None and entry.version <= tombstone.version:
            neighbour.enqueue(entry.peer, DepartureMessage(tombstone.raw))
        elif current is not None and current.entry.is_newer_than(entry):
            neighbour.enqueue(entry.peer, current.raw)
        neighbour.flush()

    def accept_entry(
        self, signed: SignedPeerEntry, source: GossipPeer | None = None
    ) -> UpsertResult:
        """Takes an entry whose signature was checked, and passes it on if it is news.

        Others make room for a neighbour's own entry, and for one that did not come by gossip.
        """
        result = self._table.upsert(signed, self._now_ms())
        if result is UpsertResult.FULL and (source is None or source.peer == signed.entry.peer):
            for peer in self._table.evict_for(signed, keep=self.neighbours):
                self._handler.peer_departed(peer)
            result = self._table.upsert(signed, self._now_ms())
        if result.is_accepted:
            self.broadcast(signed, source)
            self._handler.entry_accepted(signed.entry, result)
        return result

    def _handle_departure(self, neighbour: GossipPeer, raw: bytes) -> None:
        departure = SignedDeparture.decode(raw)
        local = self._table.local.entry
        if departure.network != local.network:
            raise CodecError(f"a departure of {departure.peer.short} from another network")
        now = self._now_ms()
        drift = int(1000 * self._config.max_time_drift)
        keep = int(1000 * self._config.purge_after)
        if (
            max(*departure.version, departure.time_ms) > now + drift
            or departure.time_ms <= now - keep
        ):
            return  # of no use, and nothing that its sender could know better
        if departure.peer == local.peer:
            if departure.version >= local.version:
                self._handler.own_entry_superseded(departure.version)
            return
        known = self._table.tombstone(departure.peer)
        if known is not None and known.version >= departure.version:
            return
        tombstone = Tombstone(departure.version, raw, now + keep)
        if self._table.depart(departure.peer, tombstone):
            self._handler.peer_departed(departure.peer)
        self._forward(departure.peer, DepartureMessage(raw), neighbour)
