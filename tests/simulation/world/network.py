"""The simulated network, with delays, partitions and connection resets.

A link has the guarantees of the transport contract: it delivers complete frames in order until it
breaks. A partition buffers frames, as TCP does, and delivers them when it heals. Raft messages are
the exception. Raft must tolerate loss, duplication and reordering, so these are injected at the
rates in `NetworkQuality`.
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable, Container, Iterable
from functools import partial
from itertools import product
from typing import Final, NamedTuple

from mosaik._util.microtasks import microtasks_of
from mosaik.errors import DialError
from mosaik.primitives.ids import Digest, PeerId
from mosaik.replica.bonds.wire import PROTOCOL as BONDS
from mosaik.transport import multiplex
from mosaik.transport.contract import CloseReason, Link
from mosaik.transport.link import BaseLink
from tests.simulation.scenario import RELIABLE
from tests.simulation.world.loop import VirtualLoop
from tests.simulation.world.scheduler import Scheduler

__all__ = ["BALANCERS", "SimNetwork", "SimTransport"]

#: The tag of a Raft message on a bond. A frame is a MessagePack array whose first element is the
#: tag.
_RAFT_TAG: Final = 6
#: Virtual seconds between retransmissions to a peer that does not respond.
_RETRY_SECONDS: Final = 0.25
#: The addresses of load balancers. Each stands for all nodes that listen, whatever their state.
BALANCERS: Final = ("balancer:random", "balancer:round-robin", "balancer:sticky")


def _is_raft_message(frame: bytes) -> bool:
    """Return True for a whole Raft message, on a stream or on a link of its own."""
    start = multiplex.HEADER.size if frame[:1] == bytes([multiplex.WHOLE]) else 0
    is_message = frame[start : start + 1] >= b"\x90"  # No other kind of stream frame is that high.
    return is_message and frame[start + 1 : start + 2] == bytes([_RAFT_TAG])


class _CloseFrame(NamedTuple):
    code: int
    reason: str
    died: bool


class SimNetwork:
    """The connectivity and the delays between all peers.

    Attributes:
        listening: The transports that accept connections, by address.
        blocked: The `(sender, receiver)` pairs that a partition separates.
        extra_delay: By peer: seconds that are added to every frame from or to it.
        rates: By peer: the bytes per second of its uplink and of its downlink. Each has one buffer of
            unlimited depth, which all the peer's links share and no sender can see.
        links: All open link ends. It is a dictionary because iteration order must be deterministic.
    """

    def __init__(self, scheduler: Scheduler, rng: random.Random) -> None:
        self.scheduler: Final = scheduler
        self.rng: Final = rng
        self.quality = RELIABLE
        self.listening: dict[str, SimTransport] = {}
        self.blocked: set[tuple[bytes, bytes]] = set()
        self._partitions: dict[int, set[tuple[bytes, bytes]]] = {}
        self.extra_delay: dict[bytes, float] = {}
        self.rates: dict[bytes, float] = {}
        self._busy_until: dict[tuple[bytes, bool], float] = {}
        self.links: dict[SimLink, None] = {}
        self.serial = 0
        self._turn = 0

    def balance(self, address: str, dialler: bytes) -> str:
        """Return the address that a load balancer chooses. Any other address stands for itself."""
        if address not in BALANCERS or not self.listening:
            return address
        if address == "balancer:sticky":
            return min(self.listening, key=lambda each: Digest.hash(each.encode(), dialler))
        self._turn += self.rng.randrange(60) if address == "balancer:random" else 1
        return sorted(self.listening)[self._turn % len(self.listening)]

    def partition(
        self, inside: Iterable[bytes], outside: Iterable[bytes], *, one_way: bool
    ) -> Callable[[], None]:
        """Block the traffic between two sets of peers.

        Args:
            one_way: Block only the traffic from `inside` to `outside`.

        Returns:
            A function that heals this partition and leaves the others in place.
        """
        directions = set(product(inside, outside))
        if not one_way:
            directions |= {(other, one) for one, other in directions}
        self.serial += 1
        number = self.serial
        self._partitions[number] = directions
        self.blocked |= directions

        def heal_partition() -> None:
            if self._partitions.pop(number, None) is not None:
                self._update_blocked()

        return heal_partition

    def heal(self) -> None:
        """Heal all partitions and deliver the buffered frames."""
        self._partitions.clear()
        self._update_blocked()

    def _update_blocked(self) -> None:
        self.blocked = set().union(*self._partitions.values())
        for link in list(self.links):
            link.flush()

    def delay(self, sender: bytes, receiver: bytes) -> float:
        """Draw the delay of one frame, in virtual seconds."""
        low, high = self.quality.delay_seconds
        extra = self.extra_delay.get(sender, 0.0) + self.extra_delay.get(receiver, 0.0)
        return low + (high - low) * self.rng.random() + extra

    def transmit(self, sender: bytes, receiver: bytes, size: int) -> float:
        """Queue a frame on the slow links of its path, and return the time at which it has passed."""
        done = self.scheduler.now
        for peer, is_uplink in ((sender, True), (receiver, False)):
            if (rate := self.rates.get(peer)) is not None:
                done = max(done, self._busy_until.get((peer, is_uplink), 0.0)) + size / rate
                self._busy_until[peer, is_uplink] = done
        return done

    def drop(self, link: SimLink) -> None:
        """Forget a link end that has nothing left to deliver."""
        self.links.pop(link, None)


class SimLink(BaseLink):
    """One end of a simulated connection."""

    def __init__(
        self, transport: SimTransport, remote: PeerId, protocol: str, initiator: bool, serial: int
    ) -> None:
        pair = sorted((transport.peer, remote))
        binding = Digest.hash(b"simulated link", serial.to_bytes(8, "big"), *pair)
        super().__init__(remote, protocol, initiator, binding)
        self._transport = transport
        self._network = transport.network
        self._microtasks = microtasks_of(transport.loop)
        self._other_end: SimLink | None = None
        self._buffer: deque[bytes | _CloseFrame] = deque()
        #: The arrival time of the last in-order frame. The next one must not arrive earlier.
        self._last_arrival = 0.0
        self._network.links[self] = None
        transport.links[self] = None

    def pair_with(self, other: SimLink) -> None:
        """Set the other end of this link."""
        self._other_end = other

    @property
    def backlog(self) -> int:
        """The number of bytes that are buffered because of a partition."""
        return sum(len(item) for item in self._buffer if isinstance(item, bytes))

    def send(self, frame: bytes) -> None:
        """Queue a frame, unless the link is closed."""
        if self._end is not None:
            return
        self.check_size(frame)
        network = self._network
        if self.protocol == BONDS and _is_raft_message(frame):
            quality, rng = network.quality, network.rng
            if rng.random() < quality.loss:
                return
            if rng.random() < quality.duplicate:
                self._send_unordered(frame)
            if rng.random() < quality.reorder:
                self._send_unordered(frame)
                return
        self._buffer.append(frame)
        self.flush()

    def _send_unordered(self, frame: bytes) -> None:
        """Deliver a frame out of order, or drop it if the link is partitioned."""
        network = self._network
        if (self._transport.peer, self.remote) not in network.blocked:
            delay = network.delay(self._transport.peer, self.remote)
            delay += network.quality.reorder_seconds * network.rng.random()
            network.scheduler.after(delay, partial(self._arrive, frame))

    def close(self, code: int = CloseReason.SUCCESS, reason: str = "") -> None:
        """Close the link and send the reason to the other end."""
        if self._end is None:
            self._stopped = True
            self._buffer.append(_CloseFrame(code, reason, died=False))
            self.mark_closed(code, reason, died=False)
            self.flush()
            self._transport.links.pop(self, None)

    def _on_reset(self, *, died: bool) -> None:
        """Handle the loss of the connection. `died` means that the remote process exited."""
        if self._end is None:
            self.mark_closed(CloseReason.UNEXPECTED_CLOSE, "the connection was lost", died)
        self._transport.links.pop(self, None)
        self._network.drop(self)

    def flush(self) -> None:
        """Send the buffered frames, unless the link is partitioned."""
        network = self._network
        if (self._transport.peer, self.remote) in network.blocked:
            return
        while self._buffer:
            item = self._buffer.popleft()
            path, size = (self._transport.peer, self.remote), len(item)
            arrival = network.transmit(*path, size) + network.delay(*path)
            self._last_arrival = max(arrival, self._last_arrival)
            network.scheduler.at(self._last_arrival, partial(self._arrive, item))
        if self._end is not None:
            network.drop(self)

    def _arrive(self, item: bytes | _CloseFrame) -> None:
        other = self._other_end
        if other is not None:
            other.deliver(item)

    def deliver(self, item: bytes | _CloseFrame) -> None:
        """Pass a frame or a close notification from the other end to this process."""
        # As in `Connection.data_received`, the turn that a frame causes belongs to the same callback.
        self._transport.loop.deliver(partial(self._microtasks.run, self._receive, item))

    def reset(self, *, died: bool) -> None:
        """Notify this end's process that the connection was reset."""
        self._transport.loop.deliver(partial(self._on_reset, died=died))

    def _receive(self, item: bytes | _CloseFrame) -> None:
        if self._end is not None:
            return
        if isinstance(item, _CloseFrame):
            self.mark_closed(item.code, item.reason, item.died)
            self._transport.links.pop(self, None)
            self._network.drop(self)
            return
        try:
            self._deliver(item)
        except Exception as error:
            self.frame_failed(error)

    def discard(self) -> None:
        """Discard this end without notifying the other, because its process has crashed."""
        self._other_end, self._buffer = None, deque()
        self._network.drop(self)

    @property
    def other_end(self) -> SimLink | None:
        return self._other_end


def _refuse(link: Link) -> None:
    link.close(CloseReason.CANCELLED, "not listening")


class SimTransport:
    """The `Transport` of one simulated process."""

    def __init__(
        self, network: SimNetwork, loop: VirtualLoop, peer: PeerId, address: str = ""
    ) -> None:
        self.network: Final = network
        self.loop: Final = loop
        self.peer: Final = peer
        self.address: Final = address or address_of(peer)
        self.links: dict[SimLink, None] = {}
        self._accept: Callable[[Link], None] = _refuse

    @property
    def addresses(self) -> tuple[str, ...]:
        return (self.address,)

    async def start(self, accept: Callable[[Link], None]) -> None:
        self._accept = accept
        self.network.listening[self.address] = self

    async def dial(
        self,
        address: str,
        protocol: str,
        *,
        expect: PeerId | None = None,
        avoid: Container[PeerId] = (),
        timeout: float = 5.0,
    ) -> Link:
        try:
            async with asyncio.timeout(timeout):
                target = await self._connect(self.network.balance(address, self.peer))
        except TimeoutError:
            raise DialError(f"{address} did not answer within {timeout:g} s") from None
        if expect is not None and target.peer != expect:
            raise DialError(f"{target.peer.short} answered at {address}, not {expect.short}")
        if target.peer in avoid:
            raise DialError(f"{target.peer.short} answered at {address}, and is already known")
        self.network.serial += 1
        serial = self.network.serial
        ours = SimLink(self, target.peer, protocol, True, serial)
        with target.loop.as_running():
            theirs = SimLink(target, self.peer, protocol, False, serial)
            ours.pair_with(theirs)
            theirs.pair_with(ours)
            target._accept(theirs)
        return ours

    async def _connect(self, address: str) -> SimTransport:
        while True:
            target = self.network.listening.get(address)
            other = target.peer if target is not None else b""
            directions = (self.peer, other), (other, self.peer)
            await asyncio.sleep(2 * self.network.delay(self.peer, other))  # one virtual round trip
            if target is None or self.network.listening.get(address) is not target:
                raise DialError(f"nothing is listening at {address}")
            if not target.loop.is_paused and not any(
                direction in self.network.blocked for direction in directions
            ):
                return target
            await asyncio.sleep(_RETRY_SECONDS)  # virtual time

    def crash(self, *, power_loss: bool) -> list[SimLink]:
        """Drop all links because the process has crashed.

        Args:
            power_loss: The machine stopped too, so its kernel sends no resets.

        Returns:
            The remote ends that are left half-open.
        """
        self.network.listening.pop(self.address, None)
        half_open: list[SimLink] = []
        for link in list(self.links):
            if (other := link.other_end) is not None and not power_loss:
                delay, peer = self.network.delay(self.peer, link.remote), link.remote
                self.network.scheduler.after(delay, partial(self._send_reset, peer, other))
            elif other is not None:
                half_open.append(other)
            link.discard()
        self.links.clear()
        return half_open

    def _send_reset(self, peer: PeerId, other: SimLink) -> None:
        """Deliver the kernel's reset to a peer, as soon as no partition blocks it."""
        if (self.peer, peer) in self.network.blocked:
            self.network.scheduler.after(_RETRY_SECONDS, partial(self._send_reset, peer, other))
        else:
            other.reset(died=True)

    async def close(self) -> None:
        self.network.listening.pop(self.address, None)
        for link in list(self.links):
            link.close(CloseReason.GRACEFUL_SHUTDOWN, "the node shut down")
        await asyncio.sleep(0)  # lets the close callbacks run before this returns


def address_of(peer: PeerId) -> str:
    """Return the address at which a peer listens."""
    return f"sim:{peer}"
