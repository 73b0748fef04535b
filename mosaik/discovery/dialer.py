"""Whom to connect to: bootstrap addresses always, known peers until there are enough neighbours.

Bootstrap addresses are tried even when there are enough: they are what mends a network whose parts have
forgotten each other. So are members of this node's groups that the catalog does not hold (`AddressBook`). A
name may stand for many nodes, of which one has answered; now and then it is asked for one that nobody here
knows. Whatever fails is tried again after a pause that doubles and is never twice the same, so that a
thousand nodes do not come back in step.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Collection, Container, Iterable, Iterator, Mapping
from ipaddress import ip_address
from typing import Final, NamedTuple

from mosaik._util.logging import RateLimitedLog
from mosaik.discovery.catalog import Catalog
from mosaik.discovery.config import DiscoveryConfig
from mosaik.discovery.gossip_peer import GossipPeer
from mosaik.errors import ConfigError, DialCause, DialError
from mosaik.primitives.ids import PeerId
from mosaik.transport.address import HostPort

__all__ = ["BootstrapStatus", "NeighbourDialer"]

#: A link that lasted so many seconds wipes out the failures before it.
_STABLE_LINK_AGE: Final = 10.0
#: After choosing whom to dial for so long, nobody does it for so many times as long: strangers decide how
#: many there are to look through, and how often a dial fails.
_IDLE_FACTOR: Final = 9

log = logging.getLogger("mosaik.discovery")

_Key = PeerId | str
Connect = Callable[[str, PeerId | None, Container[PeerId]], Awaitable[PeerId]]


class BootstrapStatus(NamedTuple):
    """How far a node has got with its bootstrap addresses.

    Attributes:
        addresses: those that are not known to be the node's own.
        reached: one of them has answered, and the node holds the catalog of a present neighbour.
        dialling: the first dial of one of them is under way, or its answer is being read.
        peers: the neighbours that answered at one of them.
    """

    addresses: tuple[str, ...] = ()
    is_reached: bool = False
    is_dialling: bool = False
    peers: frozenset[PeerId] = frozenset()


class _Target(NamedTuple):
    """Somebody to dial.

    Attributes:
        key: names it, for its pauses.
        addresses: where; one after the other.
        expect: who it is, if that is known.
        wanted: even if there are enough neighbours.
        others: it is a name, and only peers that are not known are looked for there.
    """

    key: _Key
    addresses: tuple[str, ...]
    expect: PeerId | None = None
    is_required: bool = True
    unknown_only: bool = False


class NeighbourDialer:
    """Dials until there are enough neighbours.

    Args:
        connect: dials an address, expecting a peer if one is given and avoiding others, and makes whoever
            answers a neighbour.
        linked: who is a neighbour now.
        known: the catalog.
        absent: members of this node's groups that are not in it, and where they were.
        own: this node's id and addresses, which are never dialled.
        bootstrap: addresses to begin with.
    """

    def __init__(
        self,
        config: DiscoveryConfig,
        *,
        connect: Connect,
        neighbours: Callable[[], Collection[PeerId]],
        catalog: Callable[[], Catalog],
        absent_peers: Callable[[], Iterable[tuple[PeerId, tuple[str, ...]]]],
        own_addresses: Callable[[], Collection[str]],
        bootstrap: Collection[str],
    ) -> None:
        self._config = config
        self._connect = connect
        self._neighbours = neighbours
        self._catalog = catalog
        self._absent_peers = absent_peers
        self._own_addresses = own_addresses
        self._bootstrap: Final = tuple(dict.fromkeys(bootstrap))
        self._hostnames: Final = {address for address in self._bootstrap if _is_hostname(address)}
        self._bootstrap_peers: dict[str, PeerId] = {}  # who answered at a bootstrap address
        #: The bootstrap addresses that have been dialled, and whether this node itself answered last time.
        self._is_own: dict[str, bool] = {}
        self._failures: dict[_Key, int] = {}
        self._not_before: dict[_Key, float] = {}
        self._dialling: dict[_Target, asyncio.Task[None]] = {}
        self._wakeup = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._quiet = RateLimitedLog(log)

    async def run(self) -> None:
        """Seeks until it is cancelled."""
        try:
            while True:
                self._wakeup.clear()
                began = self._loop.time()
                wait = self._start_due_dials()
                # The loop belongs to others, too, however often strangers wake this up.
                await asyncio.sleep(_IDLE_FACTOR * (self._loop.time() - began))
                try:
                    async with asyncio.timeout(wait):
                        await self._wakeup.wait()
                except TimeoutError:
                    pass  # some pause is over
        finally:
            tasks = list(self._dialling.values())
            for task in tasks:
                task.cancel()
            if tasks:
                await asyncio.wait(tasks)

    def status(self, neighbours: Mapping[PeerId, GossipPeer]) -> BootstrapStatus:
        """How far the node has got, given its present neighbours."""
        own_addresses = self._own_addresses()
        addresses = tuple(
            a for a in self._bootstrap if a not in own_addresses and not self._is_own.get(a)
        )
        peers = frozenset(peer for peer in self._bootstrap_peers.values() if peer in neighbours)
        # A bootstrap node may have gone since, or have had no room and referred this node to others.
        synced = any(neighbours[peer].has_synced for peer in peers or neighbours)
        reached = bool(self._bootstrap_peers) and synced
        untried = any(address not in self._is_own for address in addresses)
        return BootstrapStatus(addresses, reached, untried or (bool(peers) and not synced), peers)

    def wake(self) -> None:
        """Something changed: look again."""
        self._wakeup.set()

    def link_lost(self, neighbour: GossipPeer) -> None:
        """A link ended. Dialling again at once is right after a long life and wrong after a short one."""
        if neighbour.age() > _STABLE_LINK_AGE:
            self._failures.pop(neighbour.peer, None)
        self._back_off(neighbour.peer)
        for address, peer in self._bootstrap_peers.items():
            if peer == neighbour.peer:
                self._not_before[address] = self._not_before[neighbour.peer]
        self._wakeup.set()

    def reset_backoff(self, peer: PeerId) -> None:
        """The peer has started anew: earlier failures say nothing."""
        self._failures.pop(peer, None)
        self._not_before.pop(peer, None)
        self._wakeup.set()

    def forget(self, peer: PeerId) -> None:
        """The peer is gone."""
        self._failures.pop(peer, None)
        self._not_before.pop(peer, None)

    def _start_due_dials(self) -> float | None:
        """Starts what is due; returns in how many seconds the next attempt is."""
        now = self._loop.time()
        neighbours = self._neighbours()
        free = self._config.min_neighbours - len(neighbours)
        free -= sum(not target.is_required for target in self._dialling)
        next_due: float | None = None
        for target in self._targets(neighbours, include_catalog=free > 0):
            if not target.is_required and free <= 0:
                break
            due = self._not_before.get(target.key, 0.0)
            if due > now:
                next_due = due if next_due is None else min(due, next_due)
                continue
            free -= not target.is_required
            task = asyncio.create_task(self._attempt(target), name=f"mosaik seek {target.key}")
            self._dialling[target] = task
        return None if next_due is None else next_due - now

    def _targets(
        self, neighbours: Collection[PeerId], *, include_catalog: bool
    ) -> Iterator[_Target]:
        busy = {target.key for target in self._dialling}
        own_addresses = self._own_addresses()
        for address in self._bootstrap:
            if address in own_addresses:
                continue
            if self._bootstrap_peers.get(address) not in neighbours:
                target = _Target(address, (address,))
            elif address in self._hostnames:
                target = _Target(f"others at {address}", (address,), unknown_only=True)
            else:
                continue
            if target.key not in busy:
                yield target
        for peer, addresses in self._absent_peers():
            if peer not in neighbours and peer not in busy:
                yield _Target(peer, addresses, peer)
        if not include_catalog:
            return
        others = [
            entry
            for entry in self._catalog().peers()
            if entry.peer not in neighbours and entry.peer not in busy
        ]
        random.shuffle(others)  # spreads the load; no secret depends on it
        for entry in others:
            yield _Target(entry.peer, entry.addresses, entry.peer, is_required=False)

    async def _attempt(self, target: _Target) -> None:
        try:
            for address in target.addresses:
                is_own = False
                try:
                    avoid = self._catalog() if target.unknown_only else ()
                    peer = await self._connect(address, target.expect, avoid)
                except DialError as error:  # `connect` has logged it
                    # An own address is dialled again, too: a name may come to stand for other nodes.
                    is_own = error.cause is DialCause.SELF
                except Exception as error:  # noqa: BLE001 - without a pause it would be dialled for ever
                    self._quiet.warning("dialling %r raised %r; trying on", address, error)
                else:
                    if target.expect is None:
                        self._bootstrap_peers[address] = peer
                    if not target.unknown_only:
                        return
                finally:
                    if target.key in self._bootstrap:
                        self._is_own[address] = is_own
            if target.unknown_only:
                self._postpone(target.key, self._config.announce_interval)
            else:
                self._back_off(target.key)
        finally:
            del self._dialling[target]
            self._wakeup.set()

    def _back_off(self, key: _Key) -> None:
        if len(self._failures) > 2 * self._config.max_peers:
            # Strangers that came and went; who is still there is merely dialled a little early.
            self._failures.clear()
            self._not_before.clear()
        failures = self._failures.get(key, 0)
        self._failures[key] = failures + 1
        backoff = min(
            self._config.max_backoff, self._config.initial_backoff * 2.0 ** min(failures, 32)
        )
        self._postpone(key, backoff)

    def _postpone(self, key: _Key, seconds: float) -> None:
        spread = random.uniform(0.5, 1.5)  # noqa: S311 - no secret
        self._not_before[key] = self._loop.time() + seconds * spread


def _is_hostname(address: str) -> bool:
    """Whether an address may stand for several nodes."""
    try:
        ip_address(HostPort.parse(address).host)
    except ConfigError:
        return False  # of another transport than TCP
    except ValueError:
        return True
    return False
