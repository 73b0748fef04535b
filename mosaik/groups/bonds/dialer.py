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

__all__ = ["AT_ONCE", "IDLE", "REST", "Lane", "Lanes", "Search"]


#: Fewer than a node lets one peer leave half open (`mosaik.groups.manager`).
_AT_ONCE: Final = 4


class Lane:
    """The way to one address of a peer.

    Attributes:
        turns: is held while a link is made.
        in_vain: when somebody last got no answer there; a time of the event loop.
    """

    def __init__(self) -> None:
        self.turns: Final = asyncio.Semaphore(_AT_ONCE)
        self.in_vain = -math.inf


class Lanes:
    """The lanes of one node, shared by its groups; each lasts while somebody is on it."""

    def __init__(self) -> None:
        self._lanes: Final[WeakValueDictionary[tuple[PeerId, str], Lane]] = WeakValueDictionary()

    def to(self, peer: PeerId, address: str) -> Lane:
        """The one to this address."""
        return self._lanes.setdefault((peer, address), Lane())


#: Strangers who have their turn at the same time.
AT_ONCE: Final = 16
#: Seconds after a turn in vain before somebody else has his: without them, quick refusals would be dialled
#: as fast as the machine can.
REST: Final = 0.2
#: The pause before the same stranger's next turn doubles from the first to the last of these, in seconds.
_FIRST_PAUSE: Final = 0.05
_LONGEST_PAUSE: Final = 2.0
#: After looking for so long, nobody looks for so many times as long.
IDLE: Final = 9


class _Tried(NamedTuple):
    """What became of a stranger's turns: he had so many, and has no other before this time of the loop."""

    times: int
    due: float


class Search:
    """Gives strangers their turns.

    Args:
        strangers: the entries of those who have not proven themselves; asked again before each turn.
        neighbours: peers that are there for certain, whoever they are.
        admits: judges somebody's tickets, which takes its time.
        attempt: dials a peer at an address; whether there is a bond now.
    """

    def __init__(
        self,
        strangers: Callable[[], Iterable[SignedPeerEntry]],
        neighbours: Callable[[], Collection[PeerId]],
        admits: Callable[[SignedPeerEntry], bool],
        attempt: Callable[[PeerId, str], Awaitable[bool]],
    ) -> None:
        self._strangers = strangers
        self._neighbours = neighbours
        self._admits = admits
        self._attempt = attempt
        self._tried: dict[PeerId, _Tried] = {}
        self._turns: dict[PeerId, asyncio.Task[None]] = {}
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
                wait = self._begin() if len(self._turns) < AT_ONCE else None
                # The loop is for members first, however many strangers there are.
                await asyncio.sleep(IDLE * (self._loop.time() - began))
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(wait):
                        await self._awake.wait()
        finally:
            turns = list(self._turns.values())
            for turn in turns:
                turn.cancel()
            await asyncio.gather(*turns, return_exceptions=True)

    def _begin(self) -> float | None:
        """Begins somebody's turn; returns after how many seconds to look for the next one."""
        now = self._loop.time()
        waiting = [each for each in self._strangers() if each.entry.peer not in self._turns]
        peers = (each.entry.peer for each in waiting)
        self._tried = {peer: self._tried[peer] for peer in peers if peer in self._tried}
        due = [each for each in waiting if self._due(each) <= now]
        if not due:
            return min((self._due(each) - now for each in waiting), default=None)
        neighbours = self._neighbours()
        there = [each for each in due if each.entry.peer in neighbours]
        # Chance spreads the turns; no secret depends on it.
        chosen = random.choice(random.choice((there, due)) or due)  # noqa: S311
        if not self._admits(chosen):
            return 0.0
        peer = chosen.entry.peer
        tried = self._tried.pop(peer, _Tried(0, 0.0))
        name = f"mosaik search {peer.short}"
        self._turns[peer] = self._loop.create_task(self._turn(chosen, tried.times), name=name)
        return 0.0

    def _due(self, stranger: SignedPeerEntry) -> float:
        tried = self._tried.get(stranger.entry.peer)
        return 0.0 if tried is None else tried.due

    async def _turn(self, stranger: SignedPeerEntry, times: int) -> None:
        peer, addresses = stranger.entry.peer, stranger.entry.addresses
        try:
            if not addresses or not await self._attempt(peer, addresses[times % len(addresses)]):
                await asyncio.sleep(REST)  # or quick refusals would be dialled as fast as it goes
        finally:
            pause = min(_FIRST_PAUSE * 2.0 ** min(times, 32), _LONGEST_PAUSE)
            pause *= random.uniform(0.5, 1.5)  # noqa: S311  # no secret
            self._tried[peer] = _Tried(times + 1, self._loop.time() + pause)
            del self._turns[peer]
            self._awake.set()
