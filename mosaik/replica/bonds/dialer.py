"""Limits on outgoing connections: per address, per shared connection, and for unverified peers.

Theory of operation
-------------------
**Dial limits.** All groups of a node share one connection per peer, so only one group dials an
address at a time. The others then use its connection or, if the dial failed, skip the address.

**Pacing.** A new `Bond` wakes its group, which may then bootstrap, elect a leader or catch up. If a
thousand groups did so at once, they would delay each other beyond their timeouts and start again,
without end. So a group dials on a shared connection only in its turn, and keeps the turn until the
new bond has had its effect (`BondPacer`). Only groups that both nodes run ask for a turn, and a group
that needs further peers ends its turn. So neither an absent node nor the order in which the nodes join
their groups holds up the queue. A group never waits for a turn to complete its mesh, because it may
hold a turn on another connection that cannot end before then. Every turn also has a timeout.

**Peer search.** The `PeerEntry` of an unverified peer (see `mesh`) proves nothing. Any node in the network
can create any number of entries that list the group, with addresses that take seconds to time out. So
`PeerSearch` dials only a few unverified peers at a time, and one address per attempt. It picks them at
random, so that an attacker cannot get ahead in the queue. Half of the picks go to peers that discovery is
connected to, if there are any: those certainly exist, and a new node has often entered the network through a
member.

An attacker also controls how much work it takes to scan the catalog and verify tickets. The search
therefore uses at most a tenth of the event loop's time.
"""

import asyncio
import contextlib
import math
import random
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable
from typing import Final, NamedTuple

from mosaik._util.pacing import Backoff, TurnQueue, jittered, run_scans
from mosaik.consensus import View
from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import PeerEntry, SignedPeerEntry
from mosaik.protocol.identity.config import ConsensusConfig

#: Seconds for which the failure of a dial also counts for the groups that would repeat it.
_FAILURE_MEMORY: Final = 0.02


class DialLimit:
    """Lets only one group at a time dial one address of a peer, and remembers a recent failure.

    The lock ``turn`` is held during a dial and its handshake.
    """

    def __init__(self) -> None:
        self.turn: Final = asyncio.Lock()
        self._failed_at = -math.inf

    def record_failure(self) -> None:
        loop = asyncio.get_running_loop()
        self._failed_at = loop.time()
        loop.call_later(_FAILURE_MEMORY, lambda: self)  # `Peering` holds it only weakly.

    def has_failed_since(self, time: float) -> bool:
        """Return True if a dial failed after, or just before, this time of the event loop."""
        return self._failed_at > time - _FAILURE_MEMORY


#: Seconds between two checks whether a new bond has had its effect.
_SETTLE_POLL: Final = 0.05


class BondPacer:
    """Makes one group wait for its turn to connect to a peer, so that not all groups start at once.

    A new connection may cause an election or a catch-up, and too many of those would delay each other.
    ``view`` returns the group's Raft state, or None while its log is not open. The peers in ``unheard`` have
    sent nothing since they connected, so their log may not be open yet.
    """

    def __init__(
        self,
        config: ConsensusConfig,
        bonded: Callable[[], Collection[PeerId]],
        view: Callable[[], View | None],
    ) -> None:
        self._timeout = config.bootstrap_delay + config.election_timeout
        self._bonded = bonded
        self._view = view
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[PeerId, asyncio.Event] = {}
        self._exempt: set[PeerId] = set()
        self.unheard: Final[set[PeerId]] = set()

    @contextlib.asynccontextmanager
    async def turn(self, queue: TurnQueue, peer: PeerId) -> AsyncGenerator[None]:
        """Wait until this group is next among the node's groups to dial ``peer``, and then run the block.

        If the block connects to the peer, the group keeps its place in ``queue`` until the resulting
        bootstrap, election or catch-up is over.
        """
        started = self._waiting[peer] = asyncio.Event()
        if peer in self._exempt:
            started.set()
        else:
            queue.add(started.set, self._timeout)
        try:
            await started.wait()
            yield
        finally:
            del self._waiting[peer]
            self._exempt.discard(peer)
            self._end_when_settled(queue, started.set, peer)

    def exempt(self, peer: PeerId) -> None:
        """Let this group's next dial of ``peer`` skip the queue of groups that wait to dial it.

        The group needs that connection so that all its members are connected to each other.
        """
        self._exempt.add(peer)
        if peer in self._waiting:
            self._waiting[peer].set()

    def on_bonded(self, peer: PeerId) -> None:
        """Record that the group is now connected to ``peer``, whichever side has dialled."""
        self._exempt.discard(peer)
        self.unheard.add(peer)
        if peer in self._waiting:
            self._waiting[peer].set()

    def _end_when_settled(self, queue: TurnQueue, wake: Callable[[], None], peer: PeerId) -> None:
        if queue.has_turn(wake) and self._is_settling(peer):
            # Poll, because no single event covers the log, the core and the bonds.
            self._loop.call_later(_SETTLE_POLL, self._end_when_settled, queue, wake, peer)
        else:
            queue.remove(wake)

    def _is_settling(self, peer: PeerId) -> bool:
        """Return True while a new connection to ``peer`` may cause a bootstrap, election or catch-up."""
        bonded, view = self._bonded(), self._view()
        if peer not in bonded:
            return False
        if view is None or peer in self.unheard:
            return True
        if (progress := view.bootstrap_progress) is not None:
            awaits_listed = progress.unanswered or progress.waiting_peers
            return len(bonded) + 1 >= progress.expected and not awaits_listed
        has_quorum = len(bonded) >= len(view.configuration.voters) // 2
        return has_quorum and not (view.online and view.bootstrapped)


#: The most concurrent attempts on unverified peers.
MAX_ATTEMPTS: Final = 16
#: Seconds for which a failed attempt keeps its slot. Without this delay, addresses that refuse at
#: once would be dialled in a busy loop.
FAILURE_DELAY: Final = 0.2
#: Seconds before a failed dial is retried. The delay doubles up to the maximum.
MIN_BACKOFF: Final = 0.05
MAX_BACKOFF: Final = 2.0


class _RetryState(NamedTuple):
    """The number of attempts on a peer, and the event loop's time at which the next one is due."""

    attempts: int
    due: float
    backoff: Backoff


class PeerSearch:
    """Dials, a few at a time, the peers that claim to be in a group but have not proved its key.

    ``candidates`` is called before each attempt. ``admits`` checks a peer's tickets, which may be slow.
    ``attempt`` dials one address, and returns True if the peer is connected afterwards. ``addresses_of``
    returns the addresses that successive attempts take in turn.
    """

    def __init__(
        self,
        candidates: Callable[[], Iterable[SignedPeerEntry]],
        neighbours: Callable[[], Collection[PeerId]],
        admits: Callable[[SignedPeerEntry], bool],
        attempt: Callable[[PeerId, str], Awaitable[bool]],
        addresses_of: Callable[[PeerEntry], tuple[str, ...]],
    ) -> None:
        self._candidates = candidates
        self._neighbours = neighbours
        self._admits = admits
        self._attempt = attempt
        self._addresses_of = addresses_of
        self._retries: dict[PeerId, _RetryState] = {}
        self._tasks: dict[PeerId, asyncio.Task[None]] = {}
        self._awake = asyncio.Event()
        self._loop = asyncio.get_running_loop()

    def wake(self) -> None:
        """Look again for peers to dial, because the list of candidates may have changed."""
        self._awake.set()

    async def run(self) -> None:
        await run_scans(self._start_next, self._awake, self._tasks.values())

    def _start_next(self) -> float | None:
        """Start to dial one peer, if one is due. Return the seconds until the next call.

        Return None if no peer is waiting, or if the most dials allowed are already in progress.
        """
        if len(self._tasks) >= MAX_ATTEMPTS:
            return None
        now = self._loop.time()
        waiting = [each for each in self._candidates() if each.entry.peer not in self._tasks]
        peers = (each.entry.peer for each in waiting)
        self._retries = {peer: self._retries[peer] for peer in peers if peer in self._retries}
        due = [each for each in waiting if self._due(each) <= now]
        if not due:
            return min((self._due(each) - now for each in waiting), default=None)
        neighbours = self._neighbours()
        connected = [each for each in due if each.entry.peer in neighbours]
        # The choice only spreads the attempts; it needs no secure randomness.
        chosen = random.choice(random.choice((connected, due)) or due)  # noqa: S311
        if not self._admits(chosen):
            return 0.0
        peer = chosen.entry.peer
        retry = self._retries.pop(peer, _RetryState(0, 0.0, Backoff(MIN_BACKOFF, MAX_BACKOFF)))
        name = f"mosaik search {peer.short}"
        self._tasks[peer] = self._loop.create_task(self._run_attempt(chosen, retry), name=name)
        return 0.0

    def _due(self, candidate: SignedPeerEntry) -> float:
        retry = self._retries.get(candidate.entry.peer)
        return 0.0 if retry is None else retry.due

    async def _run_attempt(self, candidate: SignedPeerEntry, retry: _RetryState) -> None:
        peer, attempts = candidate.entry.peer, retry.attempts
        addresses = self._addresses_of(candidate.entry)
        try:
            if not addresses or not await self._attempt(peer, addresses[attempts % len(addresses)]):
                await asyncio.sleep(FAILURE_DELAY)  # Keep the slot, to avoid a busy loop.
        finally:
            due = self._loop.time() + jittered(retry.backoff.next())
            self._retries[peer] = _RetryState(attempts + 1, due, retry.backoff)
            del self._tasks[peer]
            self._awake.set()
