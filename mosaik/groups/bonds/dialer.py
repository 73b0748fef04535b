"""How many links the groups of a node make at the same time.

Each group bonds with each member by a link of its own. A node with hundreds of groups that starts, or meets
another one that does, would make hundreds of links at once: each would take so long that the other side gives
it up, or makes room for the next one, and they would all begin anew.

Members among strangers: who says that he is in the group, and has not proven it yet.

Theory of operation
-------------------
Anybody in the network can list any group in his entry, under any number of keys, with addresses where
nobody answers for seconds. So strangers are dialled a few at a time, each once in his turn, and a turn is
short: one address. Whose turn it is, chance decides, so that nobody can stand in front of the others. Every
other turn belongs to a peer that discovery has a link with, if there is one: he is there, which an entry
does not prove, and whoever joins has often come through a member.

To look through a catalog and to judge tickets takes a while, too, and strangers decide how many there are and
how often they change. So what is done here for the next one takes a tenth of the event loop's time at most.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import SignedPeerEntry

__all__ = ["FAILURE_DELAY", "IDLE_FACTOR", "MAX_ATTEMPTS", "DialLimit", "DialLimits", "PeerSearch"]


#: Fewer than a node lets one peer leave half open (`mosaik.groups.manager`).
_MAX_DIALS_PER_ADDRESS: Final = 4


class DialLimit:
    """The way to one address of a peer.

    Attributes:
        turns: is held while a link is made.
        failed_at: when somebody last got no answer there; a time of the event loop.
    """

    def __init__(self) -> None:
        self.slots: Final = asyncio.Semaphore(_MAX_DIALS_PER_ADDRESS)
        self.failed_at = -math.inf


class DialLimits:
    """The lanes of one node, shared by its groups; each lasts while somebody is on it."""

    def __init__(self) -> None:
        self._limits: Final[WeakValueDictionary[tuple[PeerId, str], DialLimit]] = (
            WeakValueDictionary()
        )

    def for_address(self, peer: PeerId, address: str) -> DialLimit:
        """The one to this address."""
        return self._limits.setdefault((peer, address), DialLimit())


#: Strangers who have their turn at the same time.
MAX_ATTEMPTS: Final = 16
#: Seconds after a turn in vain before somebody else has his: without them, quick refusals would be dialled
#: as fast as the machine can.
FAILURE_DELAY: Final = 0.2
#: The pause before the same stranger's next turn doubles from the first to the last of these, in seconds.
_MIN_BACKOFF: Final = 0.05
_MAX_BACKOFF: Final = 2.0
#: After looking for so long, nobody looks for so many times as long.
IDLE_FACTOR: Final = 9


class _RetryState(NamedTuple):
    """What became of a stranger's turns: he had so many, and has no other before this time of the loop."""

    attempts: int
    due: float


class PeerSearch:
    """Gives strangers their turns.

    Args:
        strangers: the entries of those who have not proven themselves; asked again before each turn.
        neighbours: peers that are there for certain, whoever they are.
        admits: judges somebody's tickets, which takes its time.
        attempt: dials a peer at an address; whether there is a bond now.
    """

    def __init__(
        self,
        candidates: Callable[[], Iterable[SignedPeerEntry]],
        neighbours: Callable[[], Collection[PeerId]],
        admits: Callable[[SignedPeerEntry], bool],
        attempt: Callable[[PeerId, str], Awaitable[bool]],
    ) -> None:
        self._candidates = candidates
        self._neighbours = neighbours
        self._admits = admits
        self._attempt = attempt
        self._retries: dict[PeerId, _RetryState] = {}
        self._tasks: dict[PeerId, asyncio.Task[None]] = {}
        self._awake = asyncio.Event()
        self._loop = asyncio.get_running_loop()

    def wake(self) -> None:
        """Something changed: look again."""
        self._awake.set()

    async def run(self) -> None:
        """Searches until it is cancelled."""
        try:
            while True:
                self._awake.clear()
                began = self._loop.time()
                wait = self._start_next() if len(self._tasks) < MAX_ATTEMPTS else None
                # The loop is for members first, however many strangers there are.
                await asyncio.sleep(IDLE_FACTOR * (self._loop.time() - began))
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(wait):
                        await self._awake.wait()
        finally:
            tasks = list(self._tasks.values())
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _start_next(self) -> float | None:
        """Begins somebody's turn; returns after how many seconds to look for the next one."""
        now = self._loop.time()
        waiting = [each for each in self._candidates() if each.entry.peer not in self._tasks]
        peers = (each.entry.peer for each in waiting)
        self._retries = {peer: self._retries[peer] for peer in peers if peer in self._retries}
        due = [each for each in waiting if self._due(each) <= now]
        if not due:
            return min((self._due(each) - now for each in waiting), default=None)
        neighbours = self._neighbours()
        connected = [each for each in due if each.entry.peer in neighbours]
        # Chance spreads the turns; no secret depends on it.
        chosen = random.choice(random.choice((connected, due)) or due)  # noqa: S311
        if not self._admits(chosen):
            return 0.0
        peer = chosen.entry.peer
        retry = self._retries.pop(peer, _RetryState(0, 0.0))
        name = f"mosaik search {peer.short}"
        self._tasks[peer] = self._loop.create_task(
            self._run_attempt(chosen, retry.attempts), name=name
        )
        return 0.0

    def _due(self, candidate: SignedPeerEntry) -> float:
        retry = self._retries.get(candidate.entry.peer)
        return 0.0 if retry is None else retry.due

    async def _run_attempt(self, candidate: SignedPeerEntry, attempts: int) -> None:
        peer, addresses = candidate.entry.peer, candidate.entry.addresses
        try:
            if not addresses or not await self._attempt(peer, addresses[attempts % len(addresses)]):
                await asyncio.sleep(
                    FAILURE_DELAY
                )  # or quick refusals would be dialled as fast as it goes
        finally:
            pause = min(_MIN_BACKOFF * 2.0 ** min(attempts, 32), _MAX_BACKOFF)
            pause *= random.uniform(0.5, 1.5)  # noqa: S311  # no secret
            self._retries[peer] = _RetryState(attempts + 1, self._loop.time() + pause)
            del self._tasks[peer]
            self._awake.set()
