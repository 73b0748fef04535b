"""A node's discovery service, which gossips each node's `PeerEntry` to all others and keeps the `Catalog`."""

import asyncio
import random
import time
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from mosaik._util.logging import get_logger
from mosaik.discovery.address_book import AddressBook
from mosaik.discovery.catalog import Catalog, PeerTable, UpsertResult
from mosaik.discovery.config import DiscoveryConfig
from mosaik.discovery.dialer import BootstrapStatus, DialLog, NeighbourDialer
from mosaik.discovery.events import (
    EventReaders,
    Events,
    PeerDeparted,
    PeerDiscovered,
    PeerUpdated,
)
from mosaik.discovery.gossip import Gossip
from mosaik.discovery.gossip_peer import GossipPeer
from mosaik.discovery.interface import Discovery
from mosaik.discovery.mdns import Mdns
from mosaik.discovery.wire import PROTOCOL, SignedDeparture
from mosaik.errors import CodecError, ConfigError, DialCause, DialError, LinkClosed
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey, SignedPeerEntry
from mosaik.primitives.ticket import Ticket
from mosaik.tickets.refresh import OwnTickets
from mosaik.tickets.validator import TicketValidator
from mosaik.transport.address import HostPort
from mosaik.transport.badges import Badges
from mosaik.transport.contract import CloseReason, Link, Transport

#: Attempts of `sync_with` when its link keeps being replaced by a simultaneous dial.
_MAX_SYNC_ATTEMPTS: Final = 3
#: Seconds between checks of the wall clock, which can jump at any time, as after a suspend.
_CLOCK_CHECK_INTERVAL: Final = 5.0
#: The wall clock counts as stepped if it moves by more than this against the monotonic clock. Peers
#: tolerate a larger drift.
_CLOCK_STEP_MS: Final = 10_000
#: Seconds after its start in which a node expects that its peers are still starting too.
_START_GRACE: Final = 10.0
#: The most addresses for which the node remembers who answered. The oldest are evicted.
_MAX_ANSWERED: Final = 1024

log = get_logger("mosaik.discovery")


class _Subscribers[T]:
    """A list of callbacks, which are called in order of subscription."""

    def __init__(self) -> None:
        self._callbacks: dict[object, Callable[[T], None]] = {}

    def add(self, callback: Callable[[T], None]) -> Callable[[], None]:
        """Subscribe a callback. Return a function that unsubscribes."""
        token = object()
        self._callbacks[token] = callback

        def cancel() -> None:
            self._callbacks.pop(token, None)

        return cancel

    def publish(self, event: T) -> None:
        """Call every callback. An exception is reported to the event loop and does not affect the others."""
        for callback in list(self._callbacks.values()):
            try:
                callback(event)
            except Exception as error:  # noqa: BLE001 - reported to the event loop
                asyncio.get_running_loop().call_exception_handler(
                    {"message": "a subscriber of discovery raised", "exception": error}
                )


def _wall_clock_ms() -> int:
    return time.time_ns() // 1_000_000


class DiscoveryService(Discovery):
    """The implementation of `Discovery`, with further methods that groups and streams use.

    `mosaik.Network` creates and starts it.

    Args:
        secret: The node's secret key.
        network: The network id.
        transport: The transport, already started.
        bootstrap: The addresses to dial first.
        address_book: The file that stores the last known addresses of group members, or None.
        config: Timing and limits.
        name: The node's name; see `PeerEntry`.
        badges: Recognizes the peers that share a group key with this node. Their entries are handled first.
        mdns: The search on the local network, not yet started, or None.
        listen_problem: Returns why peers probably cannot reach the transport, or "".
        bootstrap_hosts: The transport's record of the hosts to which each bootstrap address resolves.
        has_fixed_port: Whether the node's port is configured, so that other nodes can list it.
        now_ms: Returns the wall clock, in milliseconds since 1970.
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
        name: str = "",
        badges: Badges | None = None,
        mdns: Mdns | None = None,
        listen_problem: Callable[[], str] = str,
        bootstrap_hosts: Mapping[str, Mapping[HostPort, PeerId | None]] | None = None,
        has_fixed_port: bool = False,
        now_ms: Callable[[], int] = _wall_clock_ms,
    ) -> None:
        #: Returns the validators of the node's running groups, whose tickets must be kept.
        self.validators: Callable[[], Sequence[TicketValidator]] = tuple
        self.badges: Final = badges or Badges(secret.peer)
        self._secret = secret
        self._transport = transport
        self._mdns = mdns
        self._config: Final = config or DiscoveryConfig()
        self._now_ms = now_ms
        self._loop = asyncio.get_running_loop()
        start = now_ms()
        entry = PeerEntry(
            network=network,
            version=PeerVersion(start, start),
            peer=secret.peer,
            addresses=transport.addresses,
            name=name,
        )
        self._table = PeerTable(entry.sign(secret), self._config)
        self._gossip = Gossip(self._table, self._config, self, now_ms, self.badges)
        self._address_book = AddressBook(address_book)
        bootstrap = tuple(bootstrap)
        self._dial_log = DialLog(bootstrap, self._loop.time)
        self._started_at = self._loop.time()
        self._listen_problem = listen_problem
        self._has_logged_listen_problem = False
        #: The peer that last answered at each address that the application has named.
        self._answered: dict[str, PeerId] = {}
        #: The peers that said goodbye and have not returned, as an ordered set. It outlasts tombstones.
        self._departed: dict[PeerId, None] = {}
        self._dialer = NeighbourDialer(
            self._config,
            connect=self._connect,
            neighbours=self._gossip.neighbours.keys,
            catalog=self.catalog,
            absent_peers=self._absent_peers,
            own_addresses=lambda: self.me().addresses,
            bootstrap=bootstrap,
            bootstrap_hosts={} if bootstrap_hosts is None else bootstrap_hosts,
        )
        self._has_fixed_port = has_fixed_port
        self._subscribers: _Subscribers[PeerId] = _Subscribers()
        self._watchers: _Subscribers[Catalog] = _Subscribers()
        self._event_readers = EventReaders()
        self._tasks: list[asyncio.Task[None]] = []
        self._notify_scheduled = False
        self._last_neighbours: dict[PeerId, GossipPeer] = {}
        self._superseded_by: PeerVersion | None = None
        self._supersede_backoff = 0.0
        self._closed = False

    def me(self) -> PeerEntry:
        return self._table.local.entry

    def catalog(self) -> Catalog:
        return self._table.snapshot()

    def neighbours(self) -> tuple[PeerId, ...]:
        return tuple(self._gossip.neighbours)

    @property
    def rejoins(self) -> int:
        """How often this node has reconnected after it had lost all its gossip connections.

        The callbacks of `watch` are called after each reconnection. The node never learns of the peers and
        entries that came and went while it was disconnected.
        """
        return self._gossip.rejoins

    def bootstrap_status(self) -> BootstrapStatus:
        status = self._dialer.status(self._gossip.neighbours)
        status = status._replace(
            listen_problem=self._listen_problem(), has_fixed_port=self._has_fixed_port
        )
        if self._mdns is None:
            return status
        is_dialling = not all(self._dialer.has_failed(peer) for peer, _ in self._new_hints())
        return status._replace(is_searching=self._mdns.is_waiting or is_dialling, uses_mdns=True)

    def addresses_of(self, entry: PeerEntry) -> tuple[str, ...]:
        """Return a peer's announced addresses, and then those at which this node has authenticated it.

        A peer behind a NAT announces only its private address. The announced addresses still come first,
        because a bootstrap address may be a load balancer, which should not carry a group's traffic.
        """
        answered = (address for address, peer in self._answered.items() if peer == entry.peer)
        return tuple(dict.fromkeys((*entry.addresses, *answered)))

    def events(self) -> Events:
        events = Events(self._config.events_backlog, self._event_readers)
        if self._closed:
            events.close()
        return events

    def subscribe(self, callback: Callable[[PeerId], None]) -> Callable[[], None]:
        return self._subscribers.add(callback)

    def watch(self, callback: Callable[[Catalog], None]) -> Callable[[], None]:
        return self._watchers.add(callback)

    def add_groups(self, *groups: Digest) -> None:
        """Announce that this node is a member of the groups."""
        self._revise_set("groups", self.me().groups.union(groups))
        for group in groups:
            for signed in self.catalog().members(group):
                self._address_book.record(signed.entry)

    def remove_groups(self, *groups: Digest) -> None:
        """Stop announcing membership of the groups."""
        self._revise_set("groups", self.me().groups.difference(groups))

    def set_streams(self, announcements: frozenset[bytes]) -> None:
        """Set the streams that this node announces. Producers call this."""
        self._revise(streams=announcements)

    def add_tags(self, *tags: Digest) -> None:
        self._revise_set("tags", self.me().tags.union(tags))

    def remove_tags(self, *tags: Digest) -> None:
        self._revise_set("tags", self.me().tags.difference(tags))

    def add_ticket(self, ticket: Ticket) -> bool:
        me = self.me()
        if ticket in me.tickets:
            return False
        own = OwnTickets(me, ticket, self.validators(), self._now_ms() / 1000)
        kept, droppable = {*me.tickets, ticket}.difference(own.expired()), own.droppable()
        while True:
            try:
                return self._set_tickets(kept)
            except CodecError as error:
                if not droppable:
                    raise type(error)(
                        f"no room for {ticket!r}: {error}. replace_ticket() replaces all tickets of a "
                        "class, and remove_ticket() removes one"
                    ) from error
                kept.discard(droppable.pop(0))

    def remove_ticket(self, id_: bytes) -> bool:
        untyped: Any = id_
        if not isinstance(untyped, bytes):  # Returning False would leave the ticket in force.
            raise ConfigError(f"remove_ticket() takes ticket.id, not {type(id_).__name__}")
        return self._set_tickets(ticket for ticket in self.me().tickets if ticket.id != id_)

    def remove_tickets_of(self, class_: bytes) -> bool:
        return self._set_tickets(ticket for ticket in self.me().tickets if ticket.class_ != class_)

    def replace_ticket(self, ticket: Ticket) -> bool:
        others = {other for other in self.me().tickets if other.class_ != ticket.class_}
        return self._set_tickets({*others, ticket})

    def _set_tickets(self, tickets: Iterable[Ticket]) -> bool:
        ordered = tuple(sorted(tickets))
        if ordered == self.me().tickets:
            return False
        self._revise(tickets=ordered)
        return True

    def feed(self, signed: SignedPeerEntry) -> bool:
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
            # The clock was ahead and has been corrected. Peers would reject a version from the
            # future.
            me = msgspec.structs.replace(me, version=PeerVersion(now, now))
            self._purge(now)
        self._set_own(me.revised(now, badges=self.badges.for_entry(), **changes))

    def _set_own(self, entry: PeerEntry) -> None:
        if self._closed:
            return
        signed = entry.sign(self._secret)
        self._table.set_local(signed)
        self._gossip.broadcast(signed)
        self._schedule_notify()

    def _absent_peers(self, verified_only: bool) -> Iterable[tuple[PeerId, tuple[str, ...]]]:
        catalog, now = self.catalog(), self._now_ms()
        absent = dict(self._address_book.absent_peers(catalog, now, verified_only=verified_only))
        for peer, addresses in self._mdns.hints.items() if self._mdns and not verified_only else ():
            known = self._table.get(peer)
            if known is None or self._dialer.has_failed(peer):  # Its entry may be out of date.
                others = known.entry.addresses if known else absent.get(peer, ())
                absent[peer] = tuple(dict.fromkeys((*addresses, *others)))
        return absent.items()

    def _new_hints(self) -> Iterator[tuple[PeerId, tuple[str, ...]]]:
        hints = self._mdns.hints.items() if self._mdns else ()
        return (hint for hint in hints if hint[0] not in self.catalog())

    async def dial(self, *addresses: str) -> None:
        errors: list[DialError] = []
        for address in addresses:
            try:
                await self._connect(address, None)
            except DialError as error:
                errors.append(error)
        if errors and len(errors) == len(addresses):
            raise errors[0]

    async def sync_with(self, address: str) -> None:
        try:
            async with asyncio.timeout(self._config.dial_timeout):
                await self._pull_from(address)
        except TimeoutError:
            raise DialError(
                f"{address} did not send its catalog within {self._config.dial_timeout:g} s"
            ) from None
        except LinkClosed as error:
            raise DialError(f"{address} did not send its catalog: {error}") from error

    async def _pull_from(self, address: str) -> None:
        # The dialler or the peer may dial at the same time, and that link may replace this one.
        for attempt in range(_MAX_SYNC_ATTEMPTS):
            peer = await self._connect(address, None)
            neighbour = self._gossip.neighbours.get(peer)
            try:
                if neighbour is None:
                    raise LinkClosed(CloseReason.ALREADY_BONDED, "the link was replaced by another")
                neighbour.send_pull(self._table.raws())
                await neighbour.wait_synced()
            except LinkClosed as closed:
                if closed.code != CloseReason.ALREADY_BONDED or attempt == _MAX_SYNC_ATTEMPTS - 1:
                    raise
            else:
                return

    def accept(self, link: Link) -> None:
        """Take over an incoming link for the discovery protocol."""
        self._listen_problem = str  # A peer has reached this node.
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
        """Call `Transport.dial`, and log its `DialError` at a bounded rate."""
        # A dial of a peer that is away may time out only after the peer has returned.
        was_away = self._is_away(address, expect)
        try:
            link = await self._transport.dial(
                address, protocol, expect=expect, avoid=avoid, timeout=timeout
            )
        except DialError as error:
            if expect is not None:
                self._dialer.on_unreachable(expect)
            # A host name may have no unknown nodes.
            expected = avoid != () or self._is_expected(address, expect, error.cause, was_away)
            self._dial_log.record_failure(address, error, expected=expected)
            if not (expected or self._has_logged_listen_problem) and self._listen_problem():
                self._has_logged_listen_problem = True
                log.warning("%s", self._listen_problem())
            raise
        self._dial_log.record_success(address)
        if expect is None:
            self._answered[address] = link.remote
            if len(self._answered) > _MAX_ANSWERED:
                del self._answered[next(iter(self._answered))]
        return link

    def _is_away(self, address: str, expect: PeerId | None) -> bool:
        """Return True if the peer that is dialled has announced its shutdown, and has not returned."""
        return (expect or self._answered.get(address)) in self._departed

    def _is_expected(
        self, address: str, expect: PeerId | None, cause: DialCause, was_away: bool
    ) -> bool:
        """Return True if a failed dial is no sign of a fault, and so deserves no warning."""
        if cause is DialCause.OTHER_NETWORK:
            return False
        if expect is None and cause is DialCause.SELF:
            return True  # A bootstrap list may include this node.
        if was_away or self._is_away(address, expect):
            return True
        peer = expect or self._answered.get(address)
        known = None if peer is None else self._table.get(peer)
        if known is None:
            return self._is_expected_of_unknown_peer(expect, cause)
        if expect is None:
            return False
        announced, usable = known.entry.addresses, self.addresses_of(known.entry)
        if address not in usable:
            return True  # The peer has moved since the dial began.
        # A connected peer may be behind a NAT. Its other address comes next, and warns if it fails.
        return address in announced and usable != announced and expect in self._gossip.neighbours

    def _is_expected_of_unknown_peer(self, expect: PeerId | None, cause: DialCause) -> bool:
        if any(peer == expect for peer, _ in self._new_hints()):
            return True  # The hint may be stale.
        if cause in (DialCause.WRONG_PEER, DialCause.SELF):
            # A former member in the address book has been replaced by another node.
            return any(peer == expect for peer, _ in self._absent_peers(False))
        is_starting = self._loop.time() < self._started_at + _START_GRACE
        return is_starting and cause in (DialCause.REFUSED, DialCause.DNS)

    def _announce_addresses(self) -> None:
        """Update this node's entry if its addresses have changed, which any new link can cause."""
        if (addresses := self._transport.addresses) != self.me().addresses:
            if self._mdns is not None and set(addresses).isdisjoint(self.me().addresses):
                # Links from a lost address stay open for minutes, and no neighbour is dialled.
                self._gossip.drop_silent(0)
            self._revise(addresses=addresses)

    async def start(self) -> None:
        """Load the address book, then start dialling neighbours and renewing this node's entry."""
        await self._address_book.load()
        if self._mdns is not None:
            await self._mdns.start(
                self._dialer.wake, self._secret.peer, lambda: self.me().addresses
            )
        self._tasks = [
            asyncio.create_task(self._address_book.save_periodically(), name="mosaik address book"),
            asyncio.create_task(self._dialer.run(), name="mosaik discovery dialler"),
            asyncio.create_task(self._run_maintenance(), name="mosaik announce"),
        ]

    async def close(self) -> None:
        """Tell the connected peers that this node is leaving, and stop. Closing twice has no effect."""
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
        self._event_readers.close()
        if self._mdns is not None:
            await self._mdns.close()

    async def _run_maintenance(self) -> None:
        """Periodically renew this node's entry, purge expired entries and close idle links.

        The entry is renewed immediately after the wall clock jumps, because peers may have rejected the entry
        that was dated by the old clock.
        """
        interval = self._config.announce_interval
        announce_at = clock_offset = 0.0
        while True:
            now = self._loop.time()
            before, clock_offset = clock_offset, self._now_ms() - 1000 * now
            if now >= announce_at or abs(clock_offset - before) > _CLOCK_STEP_MS:
                jitter = self._config.announce_jitter
                spread = random.uniform(1 - jitter, 1 + jitter)  # noqa: S311 - not for security
                announce_at = now + interval * spread
                self._revise()
                self._gossip.drop_silent(3 * interval)
                self._supersede_backoff /= 2
            self._announce_addresses()
            self._purge(self._now_ms())
            deadline = self._table.next_deadline_ms()
            wait = min(announce_at - now, _CLOCK_CHECK_INTERVAL)
            if deadline is not None:
                wait = min(wait, (deadline - self._now_ms()) / 1000)
            # the minimum prevents a busy loop when the clock moves
            await asyncio.sleep(max(wait, 0.01))

    def _purge(self, now_ms: int) -> None:
        for peer in self._table.purge(now_ms):
            self.peer_departed(peer)

    # The `GossipHandler` interface.

    def entry_accepted(self, entry: PeerEntry, result: UpsertResult) -> None:
        new = result is UpsertResult.NEW
        self._departed.pop(entry.peer, None)
        if new or entry.version.update_ms - entry.version.start_ms < 1000:
            self._dialer.forget(entry.peer)
            self._dialer.wake()
        if not entry.groups.isdisjoint(self.me().groups):
            self._address_book.record(entry)
        self._event_readers.publish(PeerDiscovered(entry) if new else PeerUpdated(entry))
        self._subscribers.publish(entry.peer)
        self._schedule_notify()

    def peer_departed(self, peer: PeerId, *, said_goodbye: bool = False) -> None:
        if said_goodbye:
            self._departed[peer] = None
            if len(self._departed) > self._config.max_peers:
                del self._departed[next(iter(self._departed))]
        self._dialer.forget(peer)
        self._event_readers.publish(PeerDeparted(peer))
        self._subscribers.publish(peer)
        self._schedule_notify()

    def neighbours_changed(self) -> None:
        now = dict(self._gossip.neighbours)
        for peer, neighbour in self._last_neighbours.items():
            if peer not in now:
                self._dialer.link_lost(neighbour)
        self._last_neighbours = now
        if len(now) == 1 and self.rejoins:
            self._schedule_notify()
        self._dialer.wake()

    def own_entry_superseded(self, version: PeerVersion) -> None:
        """Schedule a higher version of this node's entry, because peers hold one that seems newer.

        Usually that entry predates a restart during which the clock went back. It can also come from another
        node with the same key. The two nodes would then raise their versions in turn forever, so each further
        increase waits longer.
        """
        first = self._superseded_by is None
        self._superseded_by = max(version, self._superseded_by or version)
        if not first:
            return
        if self._supersede_backoff > 1:
            log.error(
                "another node uses the key of %s; give each node its own data directory",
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
        with self._gossip.budget.spending():
            self._watchers.publish(self.catalog())
