"""The connection to one peer that all groups of a node share. Each group's `Bond` is a stream on it.

Theory of operation
-------------------
The first handshake with a peer runs on a newly dialled link. That link then becomes a
`SharedConnection`, and the bond continues on its first stream.
Every later bond opens another stream, and handshakes on it as it would on a link: each group proves its
own key, bound to that stream, and checks its own tickets. The connection closes with its last bond, so
only a peer that is admitted to some group can open streams.

Whatever concerns the two nodes rather than one group happens once per connection:

* *Entries.* A `PeerEntry` lists all groups of its node, so sending it on each bond would be quadratic. It
  is sent as a control frame, once per version.
* *Liveness.* One timer sends the pings and detects silence for all bonds. It ticks at the shortest
  heartbeat interval among them, and ends each bond after that bond's own timeout. A tick does no
  work per bond while the peer is alive. Idle groups rely on the connection's pings instead of exchanging
  heartbeats (see `quiescence`). While any does, every tick sends a ping.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from mosaik._util.pacing import TurnQueue
from mosaik.errors import ProtocolViolation
from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import PeerVersion, SignedPeerEntry
from mosaik.protocol.identity.config import ConsensusConfig
from mosaik.replica.bonds.wire import BondFormed, EntryUpdate, Ping, Pong, control_codec
from mosaik.transport.contract import CloseReason, Link
from mosaik.transport.multiplex import Multiplexer, Substream

#: The most concurrent outgoing handshakes on one connection.
MAX_HANDSHAKES: Final = 32
#: The most groups whose new bond, dialled by this side of a connection, is still causing work.
_MAX_SETTLING: Final = 12
#: The most peers for which a connection remembers the version of the `PeerEntry` that it has sent.
_MAX_REMEMBERED: Final = 1024

#: Seconds by which a timer may fire early. uvloop rounds to milliseconds.
_TIMER_SLACK: Final = 0.002

_PING: Final = control_codec.encode(Ping())
_PONG: Final = control_codec.encode(Pong())


class MonitoredBond(Protocol):
    """The callbacks by which a shared connection tells one group that the peer is silent or slow."""

    def on_timeout(self) -> None: ...

    def on_partial_message(self) -> None:
        """Handle the arrival of a part of a large message, which delays this group's other messages."""
        ...


class ConnectionHost(NamedTuple):
    """The callbacks by which a shared connection reports to its node.

    Attributes:
        accept: Takes over a stream that the peer has opened.
        learn: Takes the encoded discovery record of a third node.
        on_entry: Called with the peer's discovery record when it has changed.
    """

    accept: Callable[[Link], None]
    learn: Callable[[bytes], None]
    on_entry: Callable[[SignedPeerEntry], None]
    on_closed: Callable[[SharedConnection], None]


class _Timing(NamedTuple):
    """One group's heartbeat settings for a connection, in seconds."""

    interval: float
    jitter: float
    timeout: float

    @classmethod
    def of(cls, config: ConsensusConfig) -> _Timing:
        interval = config.heartbeat_interval
        return cls(interval, config.heartbeat_jitter, interval * config.max_missed_heartbeats)


class SharedConnection:
    """A connection to one peer that carries one stream for each group that both nodes are in.

    ``entry`` is the newest signed discovery record that the peer has sent. ``turns`` queues the groups that
    want to open a stream on this connection; see `BondPacer`. The semaphore ``handshakes`` limits the
    outgoing handshakes.
    """

    def __init__(self, link: Link, entry: SignedPeerEntry, host: ConnectionHost) -> None:
        self._host = host
        self._loop = asyncio.get_running_loop()
        self.streams: Final = Multiplexer(link, self)
        self.entry = entry
        self.turns: Final = TurnQueue(_MAX_SETTLING)
        self.handshakes: Final = asyncio.Semaphore(MAX_HANDSHAKES)
        self.formed_at: Final = self._loop.time()
        self._sent: dict[PeerId, PeerVersion] = {}
        self._bonds: dict[Link, tuple[MonitoredBond, _Timing]] = {}
        #: The number of bonds with each timing. Most groups have the same.
        self._timings: Counter[_Timing] = Counter()
        #: The callbacks of the watching bonds, by their timeout.
        self._watchers: dict[float, dict[Link, Callable[[], None]]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._ticked_at = self.formed_at
        #: The heartbeat intervals, in seconds, since the last tick before which the peer was heard.
        self._silence = 0.0
        #: At the last tick: the bytes missing from the link's frame, and those of each stream's.
        self._missing_bytes = 0
        self._partial: dict[Substream, int] = {}

    @property
    def is_usable(self) -> bool:
        """True if more groups may use the connection: it is open, and the peer was heard recently."""
        silence = self._loop.time() - self.streams.last_heard
        return not self.streams.link.closed and all(silence < t.timeout for t in self._timings)

    def announce(self, own: SignedPeerEntry) -> None:
        """Send this node's discovery record to the peer, unless this version was sent before."""
        if self._is_new(own):
            self.streams.send_control(control_codec.encode(EntryUpdate(own.raw)))

    def introduce(self, other: SignedPeerEntry) -> None:
        """Send a third node's discovery record to the peer, unless this version was sent before."""
        if self._is_new(other):
            self.streams.send_control(control_codec.encode(BondFormed(other.raw)))

    def _is_new(self, signed: SignedPeerEntry) -> bool:
        peer, version = signed.entry.peer, signed.entry.version
        if self._sent.get(peer) == version:
            return False
        if len(self._sent) >= _MAX_REMEMBERED:
            self._sent.clear()
        self._sent[peer] = version
        return True

    def on_control(self, frame: bytes) -> None:
        message = control_codec.decode(frame)
        if isinstance(message, Ping):
            self.streams.send_control(_PONG)
        elif isinstance(message, EntryUpdate):
            self._on_entry(message.entry)
        elif isinstance(message, BondFormed):
            self._host.learn(message.entry)

    def _on_entry(self, raw: bytes) -> None:
        if raw == self.entry.raw:
            return
        signed, known = SignedPeerEntry.decode(raw), self.entry.entry
        if (signed.entry.peer, signed.entry.network) != (known.peer, known.network):
            raise ProtocolViolation("the entry belongs to another peer or another network")
        self.entry = signed
        self._host.on_entry(signed)

    def on_stream(self, stream: Substream) -> None:
        self._host.accept(stream)

    def monitor(self, stream: Link, bond: MonitoredBond, config: ConsensusConfig) -> None:
        """Start sending heartbeats and detecting timeouts for one group's stream, or update its settings."""
        timing = _Timing.of(config)
        self._forget(stream)
        self._bonds[stream] = bond, timing
        self._timings[timing] += 1
        if self._timings[timing] == 1:
            self._schedule()

    def release(self, stream: Link) -> None:
        """Stop monitoring a group's stream, which has closed. Close the connection if no group uses it."""
        self._forget(stream)
        if not self._bonds:
            self.streams.close(CloseReason.SUCCESS, "the last bond has ended")

    def _forget(self, stream: Link) -> None:
        if (known := self._bonds.pop(stream, None)) is not None:
            self._timings -= Counter([known[1]])

    def on_closed(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._host.on_closed(self)

    def watch(self, stream: Link, timeout: float, on_silence: Callable[[], None]) -> None:
        """Call ``on_silence`` once, when nothing has arrived for ``timeout`` seconds."""
        self._watchers.setdefault(timeout, {})[stream] = on_silence

    def unwatch(self, stream: Link) -> None:
        """Cancel the callback for silence that `watch` has registered for this stream."""
        for timeout, watchers in list(self._watchers.items()):
            watchers.pop(stream, None)
            if not watchers:
                del self._watchers[timeout]

    def _notify_watchers(self) -> None:
        silence = self._loop.time() - self.streams.last_heard
        for timeout in [each for each in self._watchers if each <= silence + _TIMER_SLACK]:
            for on_silence in self._watchers.pop(timeout).values():
                on_silence()

    def _schedule(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._timings and not self.streams.link.closed:
            interval, jitter, _ = min(self._timings)
            # The jitter spreads the pings of many connections. It is not a security measure.
            self._timer = self._loop.call_later(interval - random.random() * jitter, self._tick)  # noqa: S311

    def _tick(self) -> None:
        if not self._bonds:
            return  # The link is closing.
        self._report_partial_messages()
        self._detect_silence()
        for timeout in self._watchers:
            expires_at = self.streams.last_heard + timeout
            if expires_at < self._ticked_at + min(self._timings).interval:
                self._loop.call_at(expires_at, self._notify_watchers)
        if self._watchers or not self.streams.has_sent:
            self.streams.send_control(_PING)
        self.streams.has_sent = False
        self._schedule()

    def _report_partial_messages(self) -> None:
        """Tell the groups whose messages wait behind a large, still arriving frame that the peer is alive.

        If either end timed out instead, the whole frame would be sent again, possibly forever.
        """
        streams = self.streams
        before, self._partial = self._partial, {s: s.fragments.tell() for s in streams.receiving}
        delayed: list[Link] = [
            stream for stream, size in self._partial.items() if size != before.get(stream)
        ]
        missing, self._missing_bytes = self._missing_bytes, streams.link.missing_bytes
        if streams.last_heard < self._ticked_at and self._missing_bytes not in (0, missing):
            streams.last_heard = self._loop.time()
            delayed = list(self._bonds)  # The link is so slow that one fragment delays them all.
        for stream in delayed:
            if stream in self._bonds:
                self._bonds[stream][0].on_partial_message()

    def _detect_silence(self) -> None:
        """End the stream of each group for which the peer has been silent longer than its timeout.

        Silence is counted in ticks of the heartbeat timer, so a pause of this process does not end the
        streams.
        """
        is_silent = self.streams.last_heard < self._ticked_at
        self._ticked_at = self._loop.time()
        interval = min(self._timings).interval
        self._silence = self._silence + interval if is_silent else 0.0
        expired = [t for t in self._timings if self._silence > t.timeout - interval / 2]
        if expired:
            for bond, timing in list(self._bonds.values()):
                if timing in expired:
                    bond.on_timeout()
