"""The gossip protocol, which spreads each node's `PeerEntry` and its notice of departure.

Theory of operation
-------------------
Each node keeps links with a few neighbours. On a new link both sides send their whole `Catalog`.
After that, a node forwards only updates that are new to it: an entry that its table accepts, or a
departure newer than the one it knows. An update is new only once, so every flood terminates. It is
forwarded to all neighbours except its source. Signatures are verified before forwarding, so a
neighbour that sends a bad signature is itself at fault.

Verifying a signature takes 0.1 ms. Incoming updates are queued and processed in slices of one
millisecond, one of each neighbour in turn, so that a catalog of thousands of entries does not delay
heartbeats. A neighbour that exceeds its rate limit, in entries or bytes, is disconnected, and its
queued updates are discarded. Senders therefore pace the updates that they forward; see
`rate_limit`. Every new link has a new rate limit, so the queues also have a limit in total. A queue is kept
after its link has closed, because the last message on a link is a departure, or a list of other peers to
dial. Nothing in this module blocks on a peer.

Anyone can gossip, so all of it shares a twentieth of the event loop's time. Entries with a badge for one of
this node's group keys (see `mosaik.transport.badges`) do not wait for that budget. They go to the front of
every queue, and displace other peers from a full catalog.
"""

import asyncio
import random
import time
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from mosaik._util.logging import RateLimitedLog, get_logger
from mosaik._util.pacing import Budget
from mosaik.discovery.catalog import PeerTable, Tombstone, UpsertResult
from mosaik.discovery.config import DiscoveryConfig
from mosaik.discovery.gossip_peer import WORK_OVERHEAD, GossipPeer, Work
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
from mosaik.transport.badges import Badges
from mosaik.transport.contract import CloseReason, Link

#: Seconds spent on queued updates before yielding to the event loop.
_TIME_SLICE: Final = 0.001
#: Seconds of gossip that a quiet node handles at once. They suffice for a full catalog.
BURST: Final = 1.5
#: Seconds by which the budget may be overdrawn before neighbours without a badge are disconnected.
_MAX_DELAY: Final = 5.0
#: Two links with one peer that are created within this many seconds count as a simultaneous dial.
_SIMULTANEOUS_DIAL_WINDOW: Final = 5.0
#: Number of entries sent to a peer that is refused for lack of room, so that it can dial others.
_REFERRAL_ENTRIES: Final = 64

log = get_logger("mosaik.discovery")


class GossipHandler(Protocol):
    """The receiver of the changes that gossip causes."""

    def entry_accepted(self, entry: PeerEntry, result: UpsertResult) -> None: ...

    def peer_departed(self, peer: PeerId, *, said_goodbye: bool = False) -> None: ...

    def own_entry_superseded(self, version: PeerVersion) -> None:
        """Handle gossip about this node itself whose `version` would override the node's current entry."""
        ...

    def neighbours_changed(self) -> None: ...


class Gossip:
    """The gossip links of one node, and the updates exchanged over them."""

    def __init__(
        self,
        table: PeerTable,
        config: DiscoveryConfig,
        handler: GossipHandler,
        now_ms: Callable[[], int],
        badges: Badges,
    ) -> None:
        self.budget: Final = Budget(BURST)
        self._badges = badges
        self._table = table
        self._config = config
        self._handler = handler
        self._now_ms = now_ms
        self._loop = asyncio.get_running_loop()
        self._quiet = RateLimitedLog(log)
        self.neighbours: Final[dict[PeerId, GossipPeer]] = {}
        #: The current and former neighbours that have queued work, in the order of their turns.
        self._work: dict[GossipPeer, None] = {}
        self._max_work = 2 * (config.max_bytes + WORK_OVERHEAD * config.max_peers)
        self._next_slice: asyncio.Handle | None = None
        #: How often this node has regained a neighbour after it was cut off from all gossip.
        self.rejoins = 0
        self._is_cut_off = False
        self._outgoing: dict[PeerId, tuple[Update, GossipPeer | None]] = {}

    def adopt(self, link: Link) -> GossipPeer | None:
        """Make the link's peer a neighbour. Return None if the link was closed instead."""
        existing = self.neighbours.get(link.remote)
        if existing is not None:
            if not self._should_replace(link, existing):
                link.close(CloseReason.ALREADY_BONDED, "duplicate link")
                return None
            self._drop(existing, CloseReason.ALREADY_BONDED, "replaced by another link")
        elif not link.initiator and len(self.neighbours) >= self._config.max_neighbours:
            stranger = next((each for each in self.neighbours.values() if not each.has_badge), None)
            if stranger is None or not self._has_badge(link.remote):
                with self.budget.spending():
                    self._reject_with_referral(link)
                return None
            self._drop(stranger, CloseReason.TOO_MANY, "too many neighbours")
        link.limit_frames(codec.limit)
        neighbour = GossipPeer(link, self._config, self.budget)
        neighbour.has_badge = self._has_badge(link.remote)
        self.neighbours[link.remote] = neighbour
        self.rejoins += self._is_cut_off
        self._is_cut_off = False
        link.on_frame = partial(self._on_frame, neighbour)
        link.on_close = partial(self._on_close, neighbour)
        if self.budget.delay():
            # The catalog may have to wait, but the peer must see this node's badge.
            neighbour.enqueue(self._table.local.entry.peer, self._table.local.raw, urgent=True)
        neighbour.send_catalog(self._table.iter_raws())
        self._handler.neighbours_changed()
        return neighbour

    def _has_badge(self, peer: PeerId) -> bool:
        signed = self._table.get(peer)
        return signed is not None and self._badges.knows(signed.entry)

    def _should_replace(self, link: Link, existing: GossipPeer) -> bool:
        """Return True if a new link should replace the existing link with the same peer.

        After a simultaneous dial both sides must keep the same link, whatever the order of arrival.
        They keep the link dialled by the lower id or, if one side dialled both, the link with the lower
        `Link.binding`, a value that is the same on both sides.
        """
        if existing.age() > _SIMULTANEOUS_DIAL_WINDOW:
            return True  # the peer redialled, so it has lost its end of the old link
        lower_is_own = self._table.local.entry.peer < link.remote

        def rank(one: Link) -> tuple[bool, bytes]:
            return one.initiator != lower_is_own, one.binding

        return existing.link.closed or rank(link) < rank(existing.link)

    def _reject_with_referral(self, link: Link) -> None:
        known = [signed.entry.peer for signed in self._table.snapshot().signed_peers()]
        sample = random.sample(known, min(_REFERRAL_ENTRIES, len(known)))
        link.send(next(encode_batches(self._table.raws(sample))))  # the peer may never read it
        link.close(CloseReason.TOO_MANY, "too many neighbours; dial one of the peers just sent")

    def _remove(self, neighbour: GossipPeer, code: int) -> None:
        del self.neighbours[neighbour.peer]
        is_duplicate = (
            code == CloseReason.ALREADY_BONDED and neighbour.age() <= _SIMULTANEOUS_DIAL_WINDOW
        )
        # A node that others dial is merely alone once they have shut down.
        has_left = code == CloseReason.GRACEFUL_SHUTDOWN and not neighbour.link.initiator
        self._is_cut_off = not (self.neighbours or is_duplicate or has_left)

    def _drop(self, neighbour: GossipPeer, code: int, reason: str) -> None:
        if self.neighbours.get(neighbour.peer) is neighbour:
            self._remove(neighbour, code)
        neighbour.link.close(code, reason)
        neighbour.link_lost(code, reason)

    def _on_close(self, neighbour: GossipPeer, code: int, reason: str, died: bool) -> None:
        log.debug("the discovery link with %s ended: %s (%d)", neighbour.peer.short, reason, code)
        neighbour.link_lost(code, reason)
        if self.neighbours.get(neighbour.peer) is neighbour:
            self._remove(neighbour, code)
            self._handler.neighbours_changed()

    def _on_violation(self, neighbour: GossipPeer, error: Exception) -> None:
        self._quiet.warning("%s violated the discovery protocol: %s", neighbour.peer.short, error)
        self._discard_work(neighbour)
        self._drop(neighbour, CloseReason.PROTOCOL_VIOLATION, str(error)[:200])
        self._handler.neighbours_changed()

    def _discard_work(self, neighbour: GossipPeer) -> None:
        self._work.pop(neighbour, None)
        neighbour.clear_work()

    def _limit_work(self) -> None:
        """Discard queues of received gossip until the remaining queues are within the limits.

        The queues of closed links go first, and then the longest queues.
        """
        while (
            sum(each.work_size for each in self._work) > self._max_work
            or sum(each.link.closed for each in self._work) > self._config.max_neighbours
        ):
            longest = max(self._work, key=lambda each: (each.link.closed, each.work_size))
            self._quiet.warning("too much gossip; discarding that of %s", longest.peer.short)
            self._discard_work(longest)
            # A neighbour that reconnects sends its whole catalog again.
            self._drop(longest, CloseReason.TOO_MANY, "too much gossip at once")
            self._handler.neighbours_changed()

    def drop_silent(self, max_idle: float) -> None:
        """Close the links on which nothing was received for `max_idle` seconds."""
        now = self._loop.time()
        for neighbour in list(self.neighbours.values()):
            if now - neighbour.last_heard > max_idle:
                self._drop(neighbour, CloseReason.TIMEOUT, "silent for too long")
                self._handler.neighbours_changed()

    def close(self, departure: SignedDeparture) -> None:
        """Send this node's departure to all neighbours and close their links."""
        frame = codec.encode(DepartureMessage(departure.raw))
        for neighbour in list(self.neighbours.values()):
            neighbour.link.send(frame)
            self._drop(neighbour, CloseReason.GRACEFUL_SHUTDOWN, "the node shut down")
        self._work.clear()

    def broadcast(self, signed: SignedPeerEntry, source: GossipPeer | None = None) -> None:
        """Send an entry to every neighbour except its source, in the next loop iteration."""
        self._forward(signed.entry.peer, signed.raw, source)

    def _forward(self, peer: PeerId, update: Update, source: GossipPeer | None) -> None:
        if not self._outgoing:
            self._loop.call_soon(self._flush)
        self._outgoing[peer] = (update, source)

    def _flush(self) -> None:
        updates, self._outgoing = self._outgoing, {}
        urgent = {self._table.local.entry.peer, *filter(self._has_badge, updates)}
        for neighbour in list(self.neighbours.values()):
            for peer, (update, source) in updates.items():
                if source is not neighbour:
                    neighbour.enqueue(peer, update, urgent=peer in urgent)
            neighbour.flush()

    def _on_frame(self, neighbour: GossipPeer, frame: bytes) -> None:
        try:
            with self.budget.spending():
                self._enqueue_message(neighbour, codec.decode(frame))
        except CodecError, ProtocolViolation:  # the link closes itself on these errors
            self._discard_work(neighbour)
            raise
        if not neighbour.has_badge and self.budget.delay() > _MAX_DELAY:
            self._discard_work(neighbour)
            neighbour.link.close(CloseReason.TOO_MANY, "too much gossip at once")
        elif neighbour.work_size:
            self._work[neighbour] = None
            self._limit_work()
            if self._next_slice is None or neighbour.urgent_work:
                self._schedule_work()

    def _schedule_work(self) -> None:
        if self._next_slice is not None:
            self._next_slice.cancel()
        self._next_slice = None
        if self._next_to_serve() is not None:
            self._next_slice = self._loop.call_soon(self._process_work)
        elif self._work:
            delay = self.budget.delay() + 20 * _TIME_SLICE  # enough for a whole slice
            self._next_slice = self._loop.call_later(delay, self._process_work)

    def _next_to_serve(self) -> GossipPeer | None:
        must_wait = self.budget.delay() > 0
        return next((each for each in self._work if each.urgent_work or not must_wait), None)

    def _is_urgent(self, neighbour: GossipPeer, raw: bytes) -> bool:
        entry = SignedPeerEntry.peek(raw)
        has_badge = self._badges.are_in(entry)
        neighbour.has_badge |= has_badge and entry.peer == neighbour.peer
        return has_badge and neighbour.has_badge

    def _enqueue_message(self, neighbour: GossipPeer, message: Message) -> None:
        match message:
            case Entries(raws):
                neighbour.charge(len(raws), sum(map(len, raws)))
                for position, raw in enumerate(raws):
                    # A peer sends its own entry first. A stranger's other entries are not worth a look.
                    is_examined = neighbour.has_badge or position == 0
                    neighbour.add_work(raw, urgent=is_examined and self._is_urgent(neighbour, raw))
            case Pull():
                catalog = self._table.raws()
                neighbour.charge(len(catalog), sum(map(len, catalog)))
                neighbour.send_catalog(self._table.iter_raws())
            case DepartureMessage(raw):
                neighbour.charge(1, len(raw))
                neighbour.add_work(message)
            case CatalogEnd():
                neighbour.charge(1, 0)
                neighbour.add_work(message)

    def _process_work(self) -> None:
        deadline = time.perf_counter() + _TIME_SLICE
        while (neighbour := self._next_to_serve()) and time.perf_counter() < deadline:
            del self._work[neighbour]
            with self.budget.spending():
                self._handle(neighbour, neighbour.take_work())
            if neighbour.work_size:
                self._work[neighbour] = None
        self._schedule_work()

    def _handle(self, neighbour: GossipPeer, item: Work) -> None:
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
        if result.is_accepted or (
            result is UpsertResult.FULL and self._may_evict(entry, neighbour)
        ):
            self.accept_entry(SignedPeerEntry.decode(raw), neighbour)
        elif result is UpsertResult.OWN:
            if entry.is_newer_than(self._table.local.entry):
                self._handler.own_entry_superseded(SignedPeerEntry.decode(raw).entry.version)
        elif result is UpsertResult.OTHER_NETWORK:
            raise CodecError(f"the entry of {entry.peer.short} belongs to another network")
        elif result is UpsertResult.FUTURE:
            self._quiet.warning(
                "the entry of %s is dated ahead of this node's clock and was rejected; "
                    "synchronize the clocks", entry.peer.short,
            )  # fmt: skip
        elif result is UpsertResult.FULL:
            self._quiet.warning("no room for the entry of %s; raise max_peers", entry.peer.short)
        elif entry.peer == neighbour.peer:
            self._send_newer_version(neighbour, entry)

    def _may_evict(self, entry: PeerEntry, source: GossipPeer | None) -> bool:
        return source is None or source.peer == entry.peer or self._badges.are_in(entry)

    def _send_newer_version(self, neighbour: GossipPeer, entry: PeerEntry) -> None:
        """Send a neighbour the newer entry or departure that this node holds about that same neighbour.

        The neighbour then raises the version of its own entry, so that the entry is accepted again.
        """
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
        """Store a verified entry, and forward it if it is new.

        If the table is full, other peers are evicted for a neighbour's own entry, for the entry of a peer
        that shares a group key with this node, and for one that did not arrive by gossip.
        """
        result = self._table.upsert(signed, self._now_ms())
        if result is UpsertResult.FULL and self._may_evict(signed.entry, source):
            for peer in self._table.evict_for(signed, self.neighbours, self._has_badge):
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
        retention = int(1000 * self._config.purge_after)
        if (
            max(*departure.version, departure.time_ms) > now + drift
            or departure.time_ms <= now - retention
        ):
            return  # outside the time window; clocks may differ, so this is not a violation
        if departure.peer == local.peer:
            if departure.version >= local.version:
                self._handler.own_entry_superseded(departure.version)
            return
        known = self._table.tombstone(departure.peer)
        if known is not None and known.version >= departure.version:
            return
        tombstone = Tombstone(departure.version, raw, now + retention)
        if self._table.depart(departure.peer, tombstone):
            self._handler.peer_departed(departure.peer, said_goodbye=True)
        self._forward(departure.peer, DepartureMessage(raw), neighbour)
