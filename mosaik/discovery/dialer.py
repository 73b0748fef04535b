"""The background task that keeps a node connected to enough neighbours; see `GossipPeer`.

Peers from the `Catalog` are dialled until the node has `min_neighbours` links. Three kinds of target are
dialled regardless of that number, because they reconnect a network whose parts have dropped each other from
their catalogs:

* Bootstrap addresses.
* Members of this node's groups that are missing from the catalog (see `AddressBook`), and also the
  nodes that mDNS has found.
* Bootstrap host names at which one node has already answered. They may resolve to more nodes, so
  they are periodically dialled for a peer that is not in the catalog.

Failed dials are retried with exponential backoff and jitter, so that nodes do not retry in
lockstep. A bootstrap address is retried about every second: a node that starts there with an empty disk
may know no other address, and bootstraps a second cluster unless it is dialled within its
``bootstrap_delay``. A host that vanishes leaves its links open for minutes, so the address is also
retried once any dial of its last peer has failed.
"""

import asyncio
import logging
import math
import random
from collections.abc import (
    Awaitable,
    Callable,
    Collection,
    Container,
    Iterable,
    Iterator,
    Mapping,
)
from types import MappingProxyType
from typing import Final, NamedTuple

from mosaik._util.logging import RateLimitedLog, get_logger
from mosaik._util.pacing import Backoff, Budget, jittered, run_scans
from mosaik.discovery.address_book import MAX_ENTRIES
from mosaik.discovery.catalog import Catalog
from mosaik.discovery.config import DiscoveryConfig
from mosaik.discovery.gossip_peer import GossipPeer
from mosaik.errors import ConfigError, DialCause, DialError
from mosaik.primitives.ids import PeerId
from mosaik.transport.address import HostPort, is_host_name

#: A link that lasted this many seconds resets the peer's backoff.
_STABLE_LINK_AGE: Final = 10.0
#: Seconds of the loop's time that a dial is assumed to take. Anyone can make up peers to dial.
_DIAL_COST: Final = 0.005
#: The longest backoff of a bootstrap address, in seconds. With jitter, it is half of the default
#: ``bootstrap_delay``.
_MAX_BOOTSTRAP_BACKOFF: Final = 1.0

log = get_logger("mosaik.discovery")

type _Key = PeerId | str
type Connect = Callable[[str, PeerId | None, Container[PeerId]], Awaitable[PeerId]]
#: Seconds between warnings about a persistent failure. The interval doubles up to the maximum.
_INITIAL_INTERVAL: Final = 10.0
_MAX_INTERVAL: Final = 3600.0
#: Minimum seconds between warnings about announced addresses, since a peer can announce any number.
_ANNOUNCED_INTERVAL: Final = 1.0
#: Maximum failures tracked. The oldest are evicted.
_MAX_FAILURES: Final = 1024


class BootstrapStatus(NamedTuple):
    """A node's progress in reaching its bootstrap addresses, at which it first looks for other nodes.

    Attributes:
        addresses: The bootstrap addresses, except those known to be the node's own.
        is_reached: A bootstrap address has answered, and a connected peer has sent its catalog (its list of
            all known peers).
        is_dialling: The first dial of an address is in progress, or its catalog is still arriving.
        peers: The current neighbours that answered at a bootstrap address.
        is_searching: Answers to mDNS may still arrive, or a node that has answered is being dialled.
        uses_mdns: The node also looks for peers by mDNS.
        listen_problem: Why peers probably cannot reach this node, with the remedy. It is empty if no
            reason is known, or if a peer has reached this node.
        hosts: One address for each other node that ``addresses`` name. A DNS name stands for all its hosts.
        lists_peers: A bootstrap address is not spelled as the node's own. No dial changes that.
        has_fixed_port: The node's port is configured, so other nodes may list it.
        host_peers: The peer at each of the ``hosts`` that is known to be up.
    """

    addresses: tuple[str, ...] = ()
    is_reached: bool = False
    is_dialling: bool = False
    peers: frozenset[PeerId] = frozenset()
    is_searching: bool = False
    uses_mdns: bool = False
    listen_problem: str = ""
    hosts: frozenset[str] = frozenset()
    lists_peers: bool = False
    has_fixed_port: bool = False
    host_peers: Mapping[str, PeerId] = MappingProxyType({})


class _Target(NamedTuple):
    """A peer or address to dial.

    A target with ``is_required`` is dialled even if the node has enough neighbours. With ``unknown_only``,
    the dial succeeds only if a peer answers that this node does not know yet.
    """

    key: _Key
    addresses: tuple[str, ...]
    expect: PeerId | None = None
    is_required: bool = True
    unknown_only: bool = False


class NeighbourDialer:
    """The background task that dials peers, so that the node has enough neighbours to gossip with.

    Args:
        connect: Takes an address, an expected peer and peers to avoid. Dials, makes the peer a
            neighbour and returns its id.
        absent_peers: Returns the group members missing from the catalog, with their last addresses.
            If its argument is true, it returns only those that have proved over a connection that they hold
            the group key.
        own_addresses: Returns this node's addresses, which are never dialled.
        bootstrap_hosts: The hosts to which each bootstrap address has last resolved, and the peer at each.
    """

    def __init__(
        self,
        config: DiscoveryConfig,
        *,
        connect: Connect,
        neighbours: Callable[[], Collection[PeerId]],
        catalog: Callable[[], Catalog],
        absent_peers: Callable[[bool], Iterable[tuple[PeerId, tuple[str, ...]]]],
        own_addresses: Callable[[], Collection[str]],
        bootstrap: Collection[str],
        bootstrap_hosts: Mapping[str, Mapping[HostPort, PeerId | None]],
    ) -> None:
        self._config = config
        self._bootstrap_hosts = bootstrap_hosts
        self._connect = connect
        self._neighbours = neighbours
        self._catalog = catalog
        self._absent_peers = absent_peers
        self._own_addresses = own_addresses
        self._bootstrap: Final = tuple(dict.fromkeys(bootstrap))
        self._hostnames: Final = {address for address in self._bootstrap if _is_hostname(address)}
        self._bootstrap_peers: dict[str, PeerId] = {}  # the last peer at each address
        #: The bootstrap addresses whose last peer could not be dialled, until some node answers there.
        self._suspect: set[str] = set()
        #: For each bootstrap address dialled so far, whether this node itself answered the last
        #: dial.
        self._is_own: dict[str, bool] = {}
        self._backoffs: dict[_Key, Backoff] = {}
        self._not_before: dict[_Key, float] = {}
        self._dialling: dict[_Target, asyncio.Task[None]] = {}
        self._budget = Budget(burst=100 * _DIAL_COST)
        self._wakeup = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._quiet = RateLimitedLog(log)

    async def run(self) -> None:
        """Dial peers and addresses as they become due, until cancelled.

        `run_scans` paces the search for due dials, because unverified peers can make that search expensive by
        announcing many nodes.
        """
        await run_scans(self._start_due_dials, self._wakeup, self._dialling.values())

    def status(self, neighbours: Mapping[PeerId, GossipPeer]) -> BootstrapStatus:
        own_addresses = self._own_addresses()
        listed = [address for address in self._bootstrap if address not in own_addresses]
        addresses = tuple(address for address in listed if not self._is_own.get(address))
        peers = frozenset(peer for peer in self._bootstrap_peers.values() if peer in neighbours)
        # The bootstrap node may have left, or may have been full and referred this node to others.
        synced = any(neighbours[peer].has_synced for peer in peers or neighbours)
        reached = bool(self._bootstrap_peers) and synced
        untried = any(address not in self._is_own for address in addresses)
        is_dialling = untried or (bool(peers) and not synced)
        hosts = self._other_hosts(addresses, neighbours)
        return BootstrapStatus(
            addresses,
            reached,
            is_dialling,
            peers,
            hosts=frozenset(hosts),
            lists_peers=bool(listed),
            host_peers={host: peer for host, peer in hosts.items() if peer is not None},
        )

    def _other_hosts(
        self, addresses: Iterable[str], neighbours: Container[PeerId]
    ) -> dict[str, PeerId | None]:
        """Return one host for each other node that these bootstrap addresses name, with its peer if it is up.

        Two addresses name the same node if they resolve to the same host, or one peer has answered at both.
        """
        by_node: dict[_Key, tuple[str, PeerId | None]] = {}
        for address in addresses:
            hosts = _of_one_family(self._bootstrap_hosts.get(address, {})) or {address: None}
            if len(hosts) == 1:  # This node keeps a link to that peer for as long as it is up.
                peer, (host,) = self._bootstrap_peers.get(address), hosts
                by_node[peer or host] = host, peer if peer and peer in neighbours else None
            else:
                by_node.update((peer or host, (host, peer)) for host, peer in hosts.items())
        by_node.pop(self._catalog().local().entry.peer, None)
        own_addresses = self._own_addresses()
        return {host: peer for host, peer in by_node.values() if host not in own_addresses}

    def has_failed(self, peer: PeerId) -> bool:
        return peer in self._backoffs

    def wake(self) -> None:
        self._wakeup.set()

    def on_unreachable(self, peer: PeerId) -> None:
        """After a failed dial of `peer`, schedule a dial of each bootstrap address at which it last answered.

        Another node may have taken over that address.
        """
        for address, last in self._bootstrap_peers.items():
            if last == peer and address not in self._suspect:
                self._suspect.add(address)
                self._not_before.pop(address, None)
                self._wakeup.set()

    def link_lost(self, neighbour: GossipPeer) -> None:
        """Schedule a redial: soon if the link was stable, with a growing backoff if it was short-lived."""
        if neighbour.age() > _STABLE_LINK_AGE:
            self._backoffs.pop(neighbour.peer, None)
        self._back_off(neighbour.peer)
        for address, peer in self._bootstrap_peers.items():
            if peer == neighbour.peer:
                self._not_before[address] = self._not_before[neighbour.peer]
        self._wakeup.set()

    def forget(self, peer: PeerId) -> None:
        """Clear the backoff of a peer that is new, has restarted or has left the catalog."""
        self._backoffs.pop(peer, None)
        self._not_before.pop(peer, None)

    def _start_due_dials(self) -> float | None:
        """Start the dials that are due. Return the seconds until the next one, or None."""
        now = self._loop.time()
        neighbours = self._neighbours()
        free = self._config.min_neighbours - len(neighbours)
        free -= sum(not target.is_required for target in self._dialling)
        next_due: float | None = None
        if delay := self._budget.delay():
            free = 0
            next_due = now + delay
        for target in self._targets(neighbours, include_catalog=free > 0):
            if not target.is_required and free <= 0:
                break
            due = self._not_before.get(target.key, 0.0)
            if due > now:
                next_due = due if next_due is None else min(due, next_due)
                continue
            free -= not target.is_required
            self._budget.charge(_DIAL_COST if target.expect else 0.0)
            task = asyncio.create_task(
                self._attempt(target), name=f"mosaik discovery dial {target.key}"
            )
            self._dialling[target] = task
        return None if next_due is None else next_due - now

    def _targets(
        self, neighbours: Collection[PeerId], *, include_catalog: bool
    ) -> Iterator[_Target]:
        busy = {target.key for target in self._dialling}
        own_addresses = self._own_addresses()
        # A peer can make up any number of absent members, and each would keep a dial or a link.
        is_crowded = len(neighbours) + len(busy) >= self._config.max_neighbours + MAX_ENTRIES
        for address in self._bootstrap:
            if address in own_addresses:
                continue
            if self._bootstrap_peers.get(address) not in neighbours:
                target = _Target(address, (address,))
            elif address in self._suspect:
                target = _Target(address, (address,), unknown_only=True)
            elif address in self._hostnames and not is_crowded:
                target = _Target(f"others at {address}", (address,), unknown_only=True)
            else:
                continue
            if target.key not in busy:
                yield target
        for peer, addresses in self._absent_peers(is_crowded or self._budget.delay() > 0):
            if peer not in neighbours and peer not in busy:
                busy.add(peer)
                yield _Target(peer, addresses, peer)
        if not include_catalog:
            return
        others = [
            entry
            for entry in self._catalog().peers()
            if entry.peer not in neighbours and entry.peer not in busy
        ]
        random.shuffle(others)  # spread the load over the peers
        for entry in others:
            yield _Target(entry.peer, entry.addresses, entry.peer, is_required=False)

    async def _attempt(self, target: _Target) -> None:
        started_at = self._loop.time()
        try:
            for address in target.addresses:
                is_own = False
                try:
                    avoid = self._catalog() if target.unknown_only else ()
                    peer = await self._connect(address, target.expect, avoid)
                except DialError as error:  # `connect` has logged it
                    # An own address is retried too, because a name may later resolve to other
                    # nodes.
                    is_own = error.cause is DialCause.SELF
                    if target.unknown_only and error.cause is DialCause.WRONG_PEER:
                        self._suspect.discard(address)
                except Exception as error:  # noqa: BLE001 - every failure must back off
                    self._quiet.warning("dialling %r raised %r; will retry", address, error)
                else:
                    if target.expect is None:
                        self._bootstrap_peers[address] = peer
                        self._suspect.discard(address)
                    if not target.unknown_only:
                        return
                finally:
                    if target.key in self._bootstrap:
                        self._is_own[address] = is_own
            if target.key in self._bootstrap and not self._is_own[target.addresses[0]]:
                # The time that the dial has waited for an answer counts as part of the pause.
                self._back_off(target.key, started_at + _MAX_BOOTSTRAP_BACKOFF - self._loop.time())
            elif target.unknown_only:
                self._postpone(target.key, self._config.announce_interval)
            else:
                self._back_off(target.key)
        finally:
            del self._dialling[target]
            self._wakeup.set()

    def _back_off(self, key: _Key, limit: float = math.inf) -> None:
        if len(self._backoffs) > 2 * self._config.max_peers:
            # Bound the memory used by transient peers. Live peers are merely redialled early.
            self._backoffs.clear()
            self._not_before.clear()
        fresh = Backoff(self._config.initial_backoff, self._config.max_backoff)
        self._postpone(key, min(limit, self._backoffs.setdefault(key, fresh).next()))

    def _postpone(self, key: _Key, seconds: float) -> None:
        self._not_before[key] = self._loop.time() + jittered(seconds)


def _of_one_family(hosts: Mapping[HostPort, PeerId | None]) -> dict[str, PeerId | None]:
    """Return the IPv4 hosts or the IPv6 hosts, because one node may have an address of each.

    That is the larger family, or else the one in which more hosts have answered.
    """
    ipv4 = {str(each): peer for each, peer in hosts.items() if ":" not in each.host}
    ipv6 = {str(each): peer for each, peer in hosts.items() if ":" in each.host}
    return max(ipv4, ipv6, key=lambda family: (len(family), sum(map(bool, family.values()))))


def _is_hostname(address: str) -> bool:
    """Return True if the address has a host name, which may resolve to several nodes."""
    try:
        return is_host_name(HostPort.parse(address).host)
    except ConfigError:
        return False  # not a TCP address


class _LastWarning(NamedTuple):
    """The time of the last warning and the interval until the next, in seconds."""

    at: float
    interval: Backoff


class DialLog:
    """Logs failed dials. It warns at the first failure of each address and cause, then at growing intervals.

    The failures in between are logged at DEBUG. Addresses that peers have announced also share a limit of one
    warning per second, because a peer can announce any number. The `bootstrap` addresses are exempt from that
    limit.
    """

    def __init__(self, bootstrap: Collection[str], clock: Callable[[], float]) -> None:
        self._bootstrap = frozenset(bootstrap)
        self._clock = clock
        self._warnings: dict[tuple[str, DialCause], _LastWarning] = {}
        self._next_announced = clock()

    def record_failure(self, address: str, error: DialError, *, expected: bool = False) -> None:
        """Log a failed dial. An `expected` failure is logged only at DEBUG."""
        warn = not expected and self._is_due(address, error.cause)
        log.log(logging.WARNING if warn else logging.DEBUG, "%s", error)

    def record_success(self, address: str) -> None:
        """Reset the warning interval of an address after a successful dial."""
        for cause in DialCause:
            if (last := self._warnings.get((address, cause))) is not None:
                last.interval.reset()

    def _is_due(self, address: str, cause: DialCause) -> bool:
        now, last = self._clock(), self._warnings.get((address, cause))
        if last is not None and now < last.at + last.interval.pause:
            return False
        if address not in self._bootstrap:
            if now < self._next_announced:
                return False
            self._next_announced = now + _ANNOUNCED_INTERVAL
        if last is not None:
            last.interval.next()
        interval = Backoff(_INITIAL_INTERVAL, _MAX_INTERVAL) if last is None else last.interval
        self._warnings[address, cause] = _LastWarning(now, interval)
        if len(self._warnings) > _MAX_FAILURES:
            del self._warnings[next(iter(self._warnings))]
        return True
