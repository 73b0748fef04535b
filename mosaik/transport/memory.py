"""An in-process transport with partitions and crashes, for tests and simulations.

A `MemoryHub` represents the network. This module uses no threads, clocks or randomness, so it is as
deterministic as the event loop. A partition behaves like a real one: frames are delayed until it
heals, a dial waits for its timeout, and neither side sees a close.
"""

import asyncio
import itertools
from collections import deque
from collections.abc import Callable, Container, Iterable
from typing import NamedTuple

from mosaik.errors import DialCause, DialError, NetworkError
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import SecretKey
from mosaik.transport.contract import CloseReason, Link
from mosaik.transport.link import BaseLink


class _Close(NamedTuple):
    code: int
    reason: str
    died: bool


class MemoryHub:
    """An in-process network in which all transports can reach each other unless partitioned."""

    def __init__(self) -> None:
        self.listening: dict[str, MemoryTransport] = {}
        self._separated: set[frozenset[PeerId]] = set()
        self.links: dict[MemoryLink, None] = {}  # an ordered set, for determinism
        self._healed = asyncio.Event()
        self.serial = itertools.count()

    def bind(self, secret: SecretKey, network: Digest) -> MemoryTransport:
        """Create a transport on this hub. Pass this method as `Network(transport=hub.bind)`."""
        return MemoryTransport(self, secret.peer, network)

    def separate(self, one: PeerId, other: PeerId) -> None:
        """Block traffic between two peers, in both directions, until `heal`."""
        self._separated.add(frozenset((one, other)))

    def partition(self, *sides: Iterable[PeerId]) -> None:
        """Separate every pair of peers on different sides. Peers that are not listed are unaffected."""
        listed = [list(side) for side in sides]
        for left, right in itertools.combinations(listed, 2):
            for one, other in itertools.product(left, right):
                self.separate(one, other)

    def isolate(self, peer: PeerId) -> None:
        """Separate a peer from every other peer that is currently listening."""
        for other in self.listening.values():
            if other.peer != peer:
                self.separate(peer, other.peer)

    def heal(self) -> None:
        """Remove all partitions and deliver the delayed frames."""
        self._separated.clear()
        self._healed.set()
        self._healed = asyncio.Event()
        for link in list(self.links):
            link.schedule()

    def connected(self, one: PeerId, other: PeerId) -> bool:
        """Return True if two peers are not separated."""
        return not self._separated or frozenset((one, other)) not in self._separated

    def crash(self, peer: PeerId) -> None:
        """Abort a peer's transport: it stops listening, and its links end without a close frame."""
        for transport in list(self.listening.values()):
            if transport.peer == peer:
                transport.abort()

    async def reach(self, dialler: MemoryTransport, address: str) -> MemoryTransport:
        """Return the transport at an address once it is reachable. Raise `DialError` if there is none."""
        while True:
            target = self.listening.get(address)
            if target is None:
                raise DialError(f"nothing listens at {address}", DialCause.REFUSED)
            if self.connected(dialler.peer, target.peer):
                return target
            await self._healed.wait()


class MemoryLink(BaseLink):
    """One end of an in-process link. Created by `MemoryTransport.dial`."""

    def __init__(
        self, owner: MemoryTransport, remote: PeerId, protocol: str, initiator: bool, binding: bytes
    ) -> None:
        super().__init__(remote, protocol, initiator, binding)
        self._owner = owner
        self._hub = owner.hub
        self._other: MemoryLink | None = None
        self._outbox: deque[bytes | _Close] = deque()
        self._backlog = 0
        self._scheduled = False

    def join(self, other: MemoryLink) -> None:
        self._other = other
        self._hub.links[self] = None
        self._owner.links[self] = None

    @property
    def backlog(self) -> int:
        return self._backlog

    def send(self, frame: bytes) -> None:
        if self._end is not None:
            return
        self.check_size(frame)
        self._outbox.append(frame)
        self._backlog += len(frame)
        self.schedule()

    def close(self, code: int = CloseReason.SUCCESS, reason: str = "") -> None:
        self._finish(_Close(code, reason, died=False))

    def abort(self) -> None:
        """End the link without a close frame, as if the process had been killed."""
        self._finish(_Close(CloseReason.UNEXPECTED_CLOSE, "the connection was lost", died=True))

    def _finish(self, close: _Close) -> None:
        if self._end is not None:
            return
        self._stopped = True
        # first, because a link with an empty outbox is removed from the hub
        self._outbox.append(close)
        self.mark_closed(close.code, close.reason, died=False)
        self.schedule()

    def schedule(self) -> None:
        """Deliver the queued frames in the next loop iteration, unless the peers are separated."""
        if self._outbox and not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._scheduled = False
        other = self._other
        assert other is not None
        if not self._hub.connected(self._owner.peer, self.remote):
            return  # `heal` schedules it again
        while self._outbox:
            item = self._outbox.popleft()
            if isinstance(item, _Close):
                other.mark_closed(*item)
            else:
                self._backlog -= len(item)
                other.frame_received(item)
        if self.closed:
            self._hub.links.pop(self, None)
            self._owner.links.pop(self, None)

    def frame_received(self, frame: bytes) -> None:
        if self._end is not None:
            return
        try:
            self._deliver(frame)
        except Exception as error:  # noqa: BLE001 - reported by `frame_failed`, never swallowed
            self.frame_failed(error)

    def mark_closed(self, code: int, reason: str, died: bool) -> None:
        super().mark_closed(code, reason, died)
        if not self._outbox:
            self._hub.links.pop(self, None)
            self._owner.links.pop(self, None)


class MemoryTransport:
    """A `Transport` on a `MemoryHub`. Its address is `memory:` followed by the peer's id."""

    def __init__(self, hub: MemoryHub, peer: PeerId, network: Digest) -> None:
        self.hub = hub
        self.peer = peer
        self.network = network
        self.address = f"memory:{peer}"
        self.links: dict[MemoryLink, None] = {}
        self.accept: Callable[[Link], None]  # Set by `start`.

    @property
    def addresses(self) -> tuple[str, ...]:
        """The single address of this transport."""
        return (self.address,)

    async def start(self, accept: Callable[[Link], None]) -> None:
        """Start listening.

        Raises:
            NetworkError: This peer already listens on the hub.
        """
        if self.address in self.hub.listening:
            raise NetworkError(f"{self.address} is in use on this hub; close the other one first")
        self.accept = accept
        self.hub.listening[self.address] = self

    async def dial(
        self,
        address: str,
        protocol: str,
        *,
        expect: PeerId | None = None,
        avoid: Container[PeerId] = (),
        timeout: float = 5.0,
    ) -> Link:
        """Connect to the node at an address. See `Transport.dial`."""
        try:
            async with asyncio.timeout(timeout):
                target = await self.hub.reach(self, address)
        except TimeoutError:
            raise DialError(
                f"{address} did not answer within {timeout:g} s", DialCause.TIMEOUT
            ) from None
        if target.network != self.network:
            raise DialError(f"{address} belongs to another network", DialCause.OTHER_NETWORK)
        if expect is not None and target.peer != expect:
            raise DialError(
                f"{target.peer.short} answered at {address}, not {expect.short}",
                DialCause.WRONG_PEER,
            )
        if target.peer in avoid:
            raise DialError(
                f"{target.peer.short} answered at {address}, but is already known",
                DialCause.WRONG_PEER,
            )
        serial = next(self.hub.serial).to_bytes(8, "big")
        binding = Digest.hash(b"memory link", serial, self.peer, target.peer, protocol.encode())
        ours = MemoryLink(self, target.peer, protocol, True, binding)
        theirs = MemoryLink(target, self.peer, protocol, False, binding)
        ours.join(theirs)
        theirs.join(ours)
        target.accept(theirs)
        return ours

    def abort(self) -> None:
        """Stop listening and abort every link, as if the process had been killed."""
        self.hub.listening.pop(self.address, None)
        for link in list(self.links):
            link.abort()

    async def close(self) -> None:
        """Close every link and stop listening."""
        self.hub.listening.pop(self.address, None)
        for link in list(self.links):
            link.close(CloseReason.GRACEFUL_SHUTDOWN, "the node shut down")
        await asyncio.sleep(0)  # let the peers receive the close
