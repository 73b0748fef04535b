"""What a node knows of the others, and what it tells them of itself."""

from __future__ import annotations

import asyncio
import logging
import random
import time
import weakref
from collections.abc import Callable, Container, Iterable, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from mosaik.discovery.address_book import AddressBook
from mosaik.discovery.catalog import Catalog, PeerTable, UpsertResult
from mosaik.discovery.config import DiscoveryConfig
from mosaik.discovery.dial_log import DialLog
from mosaik.discovery.dialer import BootstrapStatus, NeighbourDialer
from mosaik.discovery.events import (
    Event,
    Events,
    PeerDeparted,
    PeerDiscovered,
    PeerUpdated,
    Subscribers,
)
from mosaik.discovery.gossip import Gossip
from mosaik.discovery.gossip_peer import GossipPeer
from mosaik.discovery.wire import PROTOCOL, SignedDeparture
from mosaik.errors import CodecError, DialCause, DialError, LinkClosed
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey, SignedPeerEntry
from mosaik.primitives.ticket import Ticket
from mosaik.tickets.refresh import OwnTickets
from mosaik.tickets.validator import TicketValidator
from mosaik.transport.contract import CloseReason, Link, Transport

__all__ = ["Discovery"]

#: How often a link of ours may give way to one that crosses it before we give up.
_MAX_SYNC_ATTEMPTS: Final = 3
#: Seconds between two looks at the calendar: it may be set at any time, and a machine may sleep.
_CLOCK_CHECK_INTERVAL: Final = 5.0
#: It was set if it has moved by more than so many milliseconds against the loop's clock. Others bear more.
_CLOCK_STEP_MS: Final = 10_000

log = logging.getLogger("mosaik.discovery")


def _wall_clock_ms() -> int:
    return time.time_ns() // 1_000_000


class Discovery:
    """One node's view of its network. Made and started by `mosaik.Network`.

    Args:
        secret: the node's key.
        network: the network's id.
        transport: makes the links; started already.
        bootstrap: addresses to begin with.
        address_book: the file that keeps where the members of this node's groups were last seen.
        config: limits and times.
        now_ms: the wall clock, in milliseconds since 1970.
    """

    def __init__(
        self,
        secret: SecretKey,
        network: Digest,
        transport: Transport,
        *,
        bootstrap: Iterable[str] = (),
        address_book: Path | None = None,
        config: DiscoveryConfig | None = None,
        now_ms: Callable[[], int] = _wall_clock_ms,
    ) -> None:
        #: Returns the validators of the node's running groups, which tell what tickets are still needed.
        self.validators: Callable[[], Sequence[TicketValidator]] = tuple
        self._secret = secret
        self._transport = transport
        self._config: Final = config or DiscoveryConfig()
        self._now_ms = now_ms
        self._loop = asyncio.get_running_loop()
        start = now_ms()
        entry = PeerEntry(
            network=network,
            version=PeerVersion(start, start),
            peer=secret.peer,
            addresses=transport.addresses,
        )
        self._table = PeerTable(entry.sign(secret), self._config)
        self._gossip = Gossip(self._table, self._config, self, now_ms)
        self._address_book = AddressBook(address_book)
        bootstrap = tuple(bootstrap)
        self._dial_log = DialLog(bootstrap, self._loop.time)
        self._dialer = NeighbourDialer(
            self._config,
            connect=self._connect,
            neighbours=self._gossip.neighbours.keys,
            catalog=self.catalog,
            absent_peers=lambda: self._address_book.absent_peers(self.catalog(), now_ms()),
            own_addresses=lambda: self.me().addresses,
            bootstrap=bootstrap,
        )
        self._subscribers: Subscribers[Event] = Subscribers()
        self._watchers: Subscribers[Catalog] = Subscribers()
        self._streams: weakref.WeakSet[Events] = weakref.WeakSet()
        self._tasks: list[asyncio.Task[None]] = []
        self._notify_scheduled = False
        self._last_neighbours: dict[PeerId, GossipPeer] = {}
        self._superseded_by: PeerVersion | None = None
        self._supersede_backoff = 0.0
        self._closed = False

    # What is known.

    def me(self) -> PeerEntry:
        """The node's own entry, as others get it."""
        return self._table.local.entry

    def catalog(self) -> Catalog:
        """All that is known now; it does not change any more."""
        return self._table.snapshot()

    def neighbours(self) -> tuple[PeerId, ...]:
        """With whom news is exchanged now."""
        return tuple(self._gossip.neighbours)

    def bootstrap_status(self) -> BootstrapStatus:
        """Whether this node has reached the nodes at its bootstrap addresses."""
        return self._dialer.status(self._gossip.neighbours)

    def events(self) -> Events:
        """News of peers from now on, as an asynchronous iterator."""
        stream = Events(self._subscribers, self._config.events_backlog)
        if self._closed:
            stream.close()
        self._streams.add(stream)
        return stream

    def subscribe(self, callback: Callable[[Event], None]) -> Callable[[], None]:
        """Calls back with each piece of news; returns what ends that."""
        return self._subscribers.add(callback)

    def watch(self, callback: Callable[[Catalog], None]) -> Callable[[], None]:
        """Calls back with the catalog after it changed, this node's own entry included.

        At most once in a turn of the loop, however much has changed.

        Returns:
            what ends that.
        """
        return self._watchers.add(callback)

    # What is told.

    def add_groups(self, *groups: Digest) -> None:
        """Says that this node is in groups."""
        self._revise_set("groups", self.me().groups.union(groups))
        for group in groups:
            for signed in self.catalog().members(group):
                self._address_book.record(signed.entry)

    def remove_groups(self, *groups: Digest) -> None:
        """Says that it is not any more."""
        self._revise_set("groups", self.me().groups.difference(groups))

    def add_tags(self, *tags: Digest) -> None:
        """Adds to what this node is found by."""
        self._revise_set("tags", self.me().tags.union(tags))

    def remove_tags(self, *tags: Digest) -> None:
        """Takes away from what it is found by."""
        self._revise_set("tags", self.me().tags.difference(tags))

    def add_ticket(self, ticket: Ticket) -> bool:
        """Adds a ticket to this node's entry, where peers judge it. Call it again to refresh a ticket.

        Expired JSON Web Tokens are dropped. If the entry is full, tickets that no group needs any more are
        dropped too; see `mosaik.tickets.refresh`.

        Returns:
            False if the entry held the ticket already.

        Raises:
            CodecError: the entry is full and no ticket can be dropped. The entry is unchanged.
        """
        me = self.me()
        if ticket in me.tickets:
            return False
        own_addresses = OwnTickets(me, ticket, self.validators(), self._now_ms() / 1000)
        kept, droppable = (
            {*me.tickets, ticket}.difference(own_addresses.expired()),
            own_addresses.droppable(),
        )
        while True:
            try:
                return self._set_tickets(kept)
            except CodecError as error:
                if not droppable:
                    raise type(error)(
                        f"no room for {ticket!r}: {error}. replace_ticket() replaces all tickets of a "
                        "class, remove_ticket() removes one"
                    ) from error
                kept.discard(droppable.pop(0))

    def remove_ticket(self, id_: bytes) -> bool:
        """Shows the ticket of this id no more; whether it was shown."""
        return self._set_tickets(ticket for ticket in self.me().tickets if ticket.id != id_)

    def remove_tickets_of(self, class_: bytes) -> bool:
        """Shows no ticket of this class any more; whether one was shown."""
        return self._set_tickets(ticket for ticket in self.me().tickets if ticket.class_ != class_)

    def replace_ticket(self, ticket: Ticket) -> bool:
        """Shows this ticket in the place of all others of its class, in one step: nobody sees none.

        Raises:
            CodecError: as in `add_ticket`.
        """
        others = {other for other in self.me().tickets if other.class_ != ticket.class_}
        return self._set_tickets({*others, ticket})

    def _set_tickets(self, tickets: Iterable[Ticket]) -> bool:
        ordered = tuple(sorted(tickets))
        if ordered == self.me().tickets:
            return False
        self._revise(tickets=ordered)
        return True

    def feed(self, signed: SignedPeerEntry) -> bool:
        """Takes an entry that came over a bond, from a proven member of a group; whether it was news."""
        is_new = self._gossip.accept_entry(signed).is_accepted
        current = self._table.get(signed.entry.peer)
        if current is not None and not current.entry.groups.isdisjoint(self.me().groups):
            self._address_book.record(current.entry, verified=True)
        return is_new

    def _revise_set(self, field: str, value: frozenset[Digest]) -> None:
        if value != getattr(self.me(), field):
            self._revise(**{field: value})

    def _revise(self, **changes: Any) -> None:
        now, me = self._now_ms(), self.me()
        if max(me.version) > now + 1000 * self._config.max_time_drift:
            # The clock was ahead, and is set right. Nobody would take what is dated so until then.
            me = msgspec.structs.replace(me, version=PeerVersion(now, now))
            self._purge(now)
        self._set_own(me.revised(now, **changes))

    def _set_own(self, entry: PeerEntry) -> None:
        if self._closed:
            return
        signed = entry.sign(self._secret)
        self._table.set_local(signed)
        self._gossip.broadcast(signed)
        self._schedule_notify()

    # Links.

    async def dial(self, *addresses: str) -> None:
        """Makes neighbours of whoever answers at these addresses.

        Raises:
            DialError: nobody answered at any of them.
        """
        errors: list[DialError] = []
        for address in addresses:
            try:
                await self._connect(address, None)
            except DialError as error:
                errors.append(error)
        if errors and len(errors) == len(addresses):
            raise errors[0]

    async def sync_with(self, address: str) -> None:
        """Exchanges catalogs with whoever answers at an address, and waits until its is here.

        Raises:
            DialError: nobody answered in time, or the link ended before the catalog did.
        """
        try:
            async with asyncio.timeout(self._config.dial_timeout):
                await self._pull_from(address)
        except (TimeoutError, LinkClosed) as error:
            raise DialError(f"{address} did not send its catalog: {error}") from error

    async def _pull_from(self, address: str) -> None:
        # The seeker, or the peer, may dial at the same moment; then another link than ours stays.
        for attempt in range(_MAX_SYNC_ATTEMPTS):
            peer = await self._connect(address, None)
            neighbour = self._gossip.neighbours.get(peer)
            try:
                if neighbour is None:
                    raise LinkClosed(CloseReason.ALREADY_BONDED, "the link gave way to another")
                neighbour.send_pull(self._table.raws())
                await neighbour.wait_synced()
            except LinkClosed as closed:
                if closed.code != CloseReason.ALREADY_BONDED or attempt == _MAX_SYNC_ATTEMPTS - 1:
                    raise
            else:
                return

    def accept(self, link: Link) -> None:
        """A peer dialled us for discovery."""
        self._announce_addresses()
        self._gossip.adopt(link)

    async def _connect(
        self, address: str, expect: PeerId | None, avoid: Container[PeerId] = ()
    ) -> PeerId:
        link = await self.dial_logged(
            address, PROTOCOL, expect, avoid=avoid, timeout=self._config.dial_timeout
        )
        self._announce_addresses()
        self._gossip.adopt(link)
        return link.remote

    async def dial_logged(
        self,
        address: str,
        protocol: str,
        expect: PeerId | None,
        *,
        avoid: Container[PeerId] = (),
        timeout: float,
    ) -> Link:
        """`Transport.dial` for the node's own protocols: a failure is also logged, at a bounded rate.

        Raises:
            DialError: no link was established.
        """
        try:
            link = await self._transport.dial(
                address, protocol, expect=expect, avoid=avoid, timeout=timeout
            )
        except DialError as error:
            if expect is not None:
                expected = self._table.tombstone(expect) is not None  # it said goodbye
            else:
                # A bootstrap list may name this node, and a name need not stand for an unknown one.
                expected = error.cause is DialCause.SELF or avoid != ()
            self._dial_log.record_failure(address, error, expected=expected)
            raise
        self._dial_log.record_success(address)
        return link

    def _announce_addresses(self) -> None:
        """Revises the node's entry if its addresses changed, as they can with each new link."""
        if (addresses := self._transport.addresses) != self.me().addresses:
            self._revise(addresses=addresses)

    # Life.

    async def start(self) -> None:
        """Begins to seek neighbours and to renew the node's entry."""
        await self._address_book.load()
        self._tasks = [
            asyncio.create_task(self._address_book.save_periodically(), name="mosaik address book"),
            asyncio.create_task(self._dialer.run(), name="mosaik seek"),
            asyncio.create_task(self._run_maintenance(), name="mosaik announce"),
        ]

    async def close(self) -> None:
        """Says goodbye to the neighbours and ends."""
        if self._closed:
            return
        self._closed = True
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)
        await self._address_book.save()
        local = self.me()
        departure = SignedDeparture.sign(self._secret, local.network, local.version, self._now_ms())
        self._gossip.close(departure)
        for stream in list(self._streams):
            stream.close()

    async def _run_maintenance(self) -> None:
        """Renews the own entry, forgets others that were not renewed, ends links that fell silent.

        The own entry at once when the calendar was set: nobody may have taken what was dated by the old one.
        """
        interval = self._config.announce_interval
        announce_at = clock_offset = 0.0
        while True:
            now = self._loop.time()
            before, clock_offset = clock_offset, self._now_ms() - 1000 * now
            if now >= announce_at or abs(clock_offset - before) > _CLOCK_STEP_MS:
                jitter = self._config.announce_jitter
                spread = random.uniform(1 - jitter, 1 + jitter)  # noqa: S311 - no secret
                announce_at = now + interval * spread
                self._revise(addresses=self._transport.addresses)
                self._gossip.drop_silent(3 * interval)
                self._supersede_backoff /= 2
            self._announce_addresses()
            self._purge(self._now_ms())
            deadline = self._table.next_deadline_ms()
            wait = min(announce_at - now, _CLOCK_CHECK_INTERVAL)
            if deadline is not None:
                wait = min(wait, (deadline - self._now_ms()) / 1000)
            await asyncio.sleep(max(wait, 0.01))  # a clock that moves must not make this spin

    def _purge(self, now_ms: int) -> None:
        for peer in self._table.purge(now_ms):
            self.peer_departed(peer)

    # What gossip reports.

    def entry_accepted(self, entry: PeerEntry, result: UpsertResult) -> None:
        """An entry is in the catalog that was not there."""
        new = result is UpsertResult.NEW
        if new or entry.version.update_ms - entry.version.start_ms < 1000:
            self._dialer.reset_backoff(entry.peer)
        if not entry.groups.isdisjoint(self.me().groups):
            self._address_book.record(entry)
        self._subscribers.publish(PeerDiscovered(entry) if new else PeerUpdated(entry))
        self._schedule_notify()

    def peer_departed(self, peer: PeerId) -> None:
        """A peer is not in the catalog any more."""
        self._dialer.forget(peer)
        self._subscribers.publish(PeerDeparted(peer))
        self._schedule_notify()

    def neighbours_changed(self) -> None:
        """There is a link more, or one less."""
        now = dict(self._gossip.neighbours)
        for peer, neighbour in self._last_neighbours.items():
            if peer not in now:
                self._dialer.link_lost(neighbour)
        self._last_neighbours = now
        self._dialer.wake()

    def own_entry_superseded(self, version: PeerVersion) -> None:
        """Others hold a newer entry of this node than its own: goes beyond that.

        It is from before a restart, when the clock has gone back since. Or another node
        uses the same key: then both would go on for ever, hence the pauses.
        """
        first = self._superseded_by is None
        self._superseded_by = max(version, self._superseded_by or version)
        if not first:
            return
        if self._supersede_backoff > 1:
            log.error(
                "another node uses the key of %s; give each node a data directory of its own",
                self.me().peer.short,
            )
        self._loop.call_later(self._supersede_backoff, self._bump_version)
        longest = self._config.announce_interval
        self._supersede_backoff = min(longest, max(0.1, 2 * self._supersede_backoff))

    def _bump_version(self) -> None:
        version, self._superseded_by = self._superseded_by, None
        if version is not None and version >= self.me().version:
            bumped = max(version, self.me().version).next(self._now_ms())
            self._set_own(msgspec.structs.replace(self.me(), version=bumped))

    def _schedule_notify(self) -> None:
        if not self._notify_scheduled:
            self._notify_scheduled = True
            self._loop.call_soon(self._notify_watchers)

    def _notify_watchers(self) -> None:
        self._notify_scheduled = False
        self._watchers.publish(self.catalog())
