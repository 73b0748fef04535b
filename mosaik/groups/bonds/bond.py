"""Finding out that the other end of a bond has gone without a word.

A live, proven connection with another member of the group.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Iterator
from typing import NamedTuple

from mosaik.errors import GroupTerminated
from mosaik.groups._watch import Watch
from mosaik.groups.bonds.wire import BondMessage, Goodbye, Ping, Pong, Receiving, bond_codec
from mosaik.groups.config import ConsensusConfig
from mosaik.groups.results import Pending
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import SignedPeerEntry
from mosaik.transport.contract import CloseReason, Link

__all__ = [
    "Bond",
    "BondEvent",
    "BondTable",
    "BondTermination",
    "Bonds",
    "Heartbeat",
    "PartialMessage",
]


class Heartbeat:
    """Looks at a bond every interval, less a little at random.

    An interval in which nothing was heard is a miss, ``max_missed_heartbeats`` of them in a row end the
    bond. An interval in which nothing was said is filled with a ping. Any message counts for both, so
    a busy bond costs nothing but two assignments a message.

    Args:
        config: interval, jitter and the number of misses.
        look: is called first, to notice what else may have been heard.
        ping: is called to say something.
        dead: is called once, when the other end has been silent for too long.
    """

    __slots__ = (
        "_config",
        "_loop",
        "_missed",
        "_on_tick",
        "_on_timeout",
        "_ping",
        "_timer",
        "received",
        "sent",
    )

    def __init__(
        self,
        config: ConsensusConfig,
        on_tick: Callable[[], None],
        ping: Callable[[], None],
        on_timeout: Callable[[], None],
    ) -> None:
        self._config = config
        self._on_tick = on_tick
        self._ping = ping
        self._on_timeout = on_timeout
        self._loop = asyncio.get_running_loop()
        self._missed = 0
        self.received = True
        """Something was heard since the last look; set it with every message that arrives."""
        self.sent = True
        """Something was said since the last look; set it with every message that is sent."""
        self._timer = self._schedule()

    def _schedule(self) -> asyncio.TimerHandle:
        # Chance spreads the pings of many bonds; it protects nothing.
        jitter = random.random() * self._config.heartbeat_jitter  # noqa: S311
        return self._loop.call_later(self._config.heartbeat_interval - jitter, self._tick)

    def _tick(self) -> None:
        self._on_tick()
        self._missed = 0 if self.received else self._missed + 1
        if self._missed >= self._config.max_missed_heartbeats:
            self._on_timeout()
            return
        if not self.sent:
            self._ping()
        self.received = self.sent = False
        self._timer = self._schedule()

    def stop(self) -> None:
        """Looks no more."""
        self._timer.cancel()


class PartialMessage(NamedTuple):
    """A part of a long message has arrived: what a bond says to its owner, and no peer can say."""


#: What is heard on a bond.
BondEvent = BondMessage | PartialMessage


class BondTermination(NamedTuple):
    """How a bond ended.

    Attributes:
        code: the close reason's number.
        reason: in words.
        died: the other side's socket closed, or it said that it goes: it will not speak again soon.
        departed: its goodbye arrived, and so did everything that it sent before.
    """

    code: int
    reason: str
    died: bool
    departed: bool = False

    @property
    def is_graceful(self) -> bool:
        """Whether one side announced that it closes the group or shuts down."""
        return self.code == CloseReason.GRACEFUL_SHUTDOWN


class Bond:
    """One bond. `send` queues; what arrives goes to ``on_message``; ``on_end`` is called once."""

    __slots__ = (
        "__weakref__",
        "_awaited",
        "_entry",
        "_heartbeat",
        "_link",
        "_loop",
        "_on_message",
        "_termination",
        "_waiters",
        "formed_at",
        "remote",
    )

    def __init__(
        self,
        link: Link,
        entry: SignedPeerEntry,
        config: ConsensusConfig,
        on_message: Callable[[Bond, BondEvent], None],
        on_end: Callable[[Bond, BondTermination], None],
    ) -> None:
        self._link = link
        self._entry = entry
        self._on_message = on_message
        self._termination: BondTermination | None = None
        self._waiters: list[Pending[BondTermination]] = []
        self._loop = asyncio.get_running_loop()
        self.remote: PeerId = link.remote
        self.formed_at = self._loop.time()
        self._awaited = 0
        self._heartbeat = Heartbeat(config, self._tick, self._ping, self._on_timeout)

        def closed(code: int, reason: str, died: bool) -> None:
            self._finish(
                BondTermination(code, reason, died or code == CloseReason.GRACEFUL_SHUTDOWN)
            )
            on_end(self, self._termination or BondTermination(code, reason, died))

        link.on_close = closed
        link.on_frame = self._on_frame

    @property
    def id(self) -> Digest:
        """Names this bond; equal at both ends."""
        return Digest.hash(b"mosaik group bond id 1", self._link.binding)

    def peer(self) -> SignedPeerEntry:
        """The newest signed entry of the peer at the other end."""
        return self._entry

    def update(self, entry: SignedPeerEntry) -> bool:
        """Takes a newer entry of the same peer; False when it is not one."""
        if entry.entry.peer != self.remote or not entry.entry.is_newer_than(self._entry.entry):
            return False
        self._entry = entry
        return True

    @property
    def backlog(self) -> int:
        """Bytes that were sent and have not reached the kernel yet."""
        return self._link.backlog

    def send(self, message: BondMessage) -> None:
        """Queues a message. Does nothing on a bond that has ended."""
        self._heartbeat.sent = True
        self._link.send(bond_codec.encode(message))

    def _on_frame(self, frame: bytes) -> None:
        self._heartbeat.received = True
        message = bond_codec.decode(frame)
        if isinstance(message, Ping):
            self.send(Pong())
        elif isinstance(message, Goodbye):
            self._finish(
                BondTermination(
                    CloseReason.GRACEFUL_SHUTDOWN, message.reason, died=True, departed=True
                )
            )
            self._link.close(CloseReason.SUCCESS, "goodbye")
        elif not isinstance(message, Pong):
            self._on_message(self, message)

    def _tick(self) -> None:
        """Notices that a long frame is arriving. Both ends have to know: neither is silent, and whoever takes
        the other for dead would have to hear, or to say, the whole of it again."""
        before, self._awaited = self._awaited, self._link.missing_bytes
        if not self._heartbeat.received and self._awaited not in (0, before):
            self._heartbeat.received = True
            self.send(Receiving())
            self._on_message(self, PartialMessage())

    def _ping(self) -> None:
        self.send(Ping())

    def _on_timeout(self) -> None:
        self.end(CloseReason.TIMEOUT, "the peer fell silent")

    @property
    def is_terminated(self) -> bool:
        """Whether it has ended."""
        return self._termination is not None or self._link.closed

    def terminated(self) -> Pending[BondTermination]:
        """Resolves to how it ended."""
        pending: Pending[BondTermination] = Pending(loop=self._loop)
        if self._termination is not None:
            pending.set_result(self._termination)
        else:
            self._waiters.append(pending)
        return pending

    def end(self, code: CloseReason, reason: str) -> None:
        """Closes the link; the rest follows when it has closed."""
        self._heartbeat.stop()
        self._link.close(code, reason)

    def depart(self, reason: str) -> None:
        """Says goodbye and closes."""
        self.send(Goodbye(reason))
        self.end(CloseReason.GRACEFUL_SHUTDOWN, reason)

    def close(self, reason: str = "closed by the application") -> Pending[BondTermination]:
        """Ends the bond; resolves when it has ended. The two may bond again."""
        ended = self.terminated()
        self.end(CloseReason.SUCCESS, reason)
        return ended

    def _finish(self, termination: BondTermination) -> None:
        self._heartbeat.stop()
        if self._termination is not None:
            return
        self._termination = termination
        waiters, self._waiters = self._waiters, []
        for pending in waiters:
            if not pending.done():
                pending.set_result(termination)

    def __repr__(self) -> str:
        state = f"ended {self._termination.code}" if self._termination else "open"
        return f"<Bond {self.remote.short} {state}>"


class Bonds:
    """This node's own bonds in one group; changes while you look at it."""

    __slots__ = ("_by_peer", "_count", "refused")

    def __init__(self) -> None:
        self._by_peer: dict[bytes, Bond] = {}
        self._count = Watch(0)
        self.refused: Counter[str] = Counter()
        """How many bonds were refused, or ended, by this node since the group began, by the name of the close
        reason: ``NOT_ALLOWED`` for want of a ticket, ``INVALID_PROOF`` for want of the key, and so on. A link
        that ended before it named a group of this node counts in all of them: nobody can say whose it was."""

    def __len__(self) -> int:
        return len(self._by_peer)

    @property
    def is_empty(self) -> bool:
        return not self._by_peer

    def contains_peer(self, peer: bytes) -> bool:
        return peer in self._by_peer

    def get(self, peer: bytes) -> Bond | None:
        """The bond with a peer, if there is one."""
        return self._by_peer.get(peer)

    def __iter__(self) -> Iterator[Bond]:
        """The bonds of this moment, ordered by peer id."""
        return iter([self._by_peer[peer] for peer in sorted(self._by_peer)])

    def changed(self) -> Pending[int]:
        """Resolves to the number of bonds when it next changes."""
        before = self._count.value
        return self._count.until(lambda count: count != before)


class BondTable(Bonds):
    """The same, for the one who keeps them."""

    __slots__ = ()

    def add(self, bond: Bond) -> None:
        """There is a bond with this peer now."""
        self._by_peer[bond.remote] = bond
        self._count.set(len(self._by_peer))

    def remove(self, bond: Bond) -> bool:
        """This bond is gone; False when another one has taken its place."""
        if self._by_peer.get(bond.remote) is not bond:
            return False
        del self._by_peer[bond.remote]
        self._count.set(len(self._by_peer))
        return True

    def end(self, error: Callable[[], GroupTerminated]) -> None:
        """There will be no more bonds."""
        self._count.end(error)
