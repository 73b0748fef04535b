"""The observable state of a running group, and the publisher that keeps it current.

`Group` reads its properties from `GroupState`, and `When` waits on it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from mosaik.consensus import Event, EventKind, View
from mosaik.errors import GroupTerminated
from mosaik.groups._watch import Watch
from mosaik.primitives.ids import PeerId
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor, Index

__all__ = ["GroupState", "StatePublisher"]


class GroupState:
    """What a group shows of itself.

    Attributes:
        leader: who leads, as far as this node knows.
        online: a leader is known, and this node has applied what was committed when it met the leader.
        voter: this node is a voter of the committed configuration.
        term: this node's current term.
        commit_index: the highest index that this node knows to be committed.
        committed: the last entry that this node has applied.
        log: the last entry of its log.
        quorum_lost: the voters that can be reached are too few to decide anything.
    """

    __slots__ = (
        "applied",
        "commit_index",
        "leader",
        "log",
        "online",
        "quorum_lost",
        "term",
        "voter",
    )

    def __init__(self) -> None:
        self.leader: Watch[PeerId | None] = Watch(None)
        self.online: Watch[bool] = Watch(value=False)
        self.voter: Watch[bool] = Watch(value=False)
        self.term = 0
        self.commit_index = 0
        self.applied: Watch[Index] = Watch(Index(0))
        self.log: Watch[Cursor] = Watch(Cursor())
        self.quorum_lost: Watch[bool] = Watch(value=False)

    def end(self, error: Callable[[], GroupTerminated]) -> None:
        """Wakes everybody who waits for anything."""
        self.leader.end(error)
        self.online.end(error)
        self.voter.end(error)
        self.applied.end(error)
        self.log.end(error)
        self.quorum_lost.end(error)


log = logging.getLogger("mosaik.groups")


_LEVELS: Final = {
    EventKind.QUORUM_LOST: logging.WARNING,
    EventKind.DIVERGENT_CLUSTER: logging.ERROR,
    EventKind.CLUSTER_LOST: logging.ERROR,
    EventKind.STORE_ROLLED_BACK: logging.ERROR,
    EventKind.QUARANTINED: logging.ERROR,
    EventKind.SUSPECT_TAIL: logging.WARNING,
    EventKind.NEVER_VOTES: logging.WARNING,
    EventKind.VOLATILE_GROUP: logging.WARNING,
    EventKind.CLOCK_JUMP: logging.WARNING,
    EventKind.BUG: logging.CRITICAL,
}


class StatePublisher:
    """Keeps a group's `GroupState` up to date and its log file informed."""

    __slots__ = ("_catch_up_index", "_leader", "_name", "_state")

    def __init__(self, name: str, state: GroupState) -> None:
        self._name = name
        self._state = state
        self._leader: Replica | None = None
        #: The node is online once it has applied this index; 0 while applying cannot make it so.
        self._catch_up_index = 0

    def publish(self, view: View, *, writable: bool = True) -> None:
        """Consensus has made a step.

        Args:
            writable: the store takes writes; without that the node serves nobody.
        """
        state, leader = self._state, view.leader
        if leader is not self._leader:
            self._leader = leader
            state.leader.set(PeerId.from_bytes(leader.peer) if leader is not None else None)
        state.term = view.term
        # A core that was rebuilt from the store learns the commit index again.
        state.commit_index = max(state.commit_index, view.commit_index)
        state.voter.set(view.is_voter)
        connected = view.online and view.bootstrapped and writable
        self._catch_up_index = view.catch_up_index if connected else 0
        self._update_online()
        if connected:
            # A core that was built anew has not lost any quorum, and will not say that it is back.
            state.quorum_lost.set(False)
        state.log.set(Cursor(view.last_term, view.last_index))

    def on_applied(self, index: int) -> None:
        """The state machine has applied the log up to ``index``."""
        self._state.applied.set(Index(index))
        self._update_online()

    def on_machine_reset(self) -> None:
        """The state machine was reset, and the log that follows may be another one."""
        self._state.commit_index = self._catch_up_index = 0
        self.on_applied(0)

    def _update_online(self) -> None:
        self._state.online.set(0 < self._catch_up_index <= self._state.applied.value)

    def on_detached(self) -> None:
        """There is no consensus to show: the store is being opened."""
        self._leader = None
        self._state.leader.set(None)
        self._state.voter.set(False)
        self._catch_up_index = 0
        self._update_online()

    def on_event(self, event: Event) -> None:
        """Something happened that people want to hear of."""
        notice = event.kind
        log.log(_LEVELS.get(notice, logging.INFO), "%s: %s: %s", self._name, notice, event.detail)
        if notice is EventKind.QUORUM_LOST:
            self._state.quorum_lost.set(True)
        elif notice is EventKind.QUORUM_RESTORED:
            self._state.quorum_lost.set(False)
