"""The observable state of a running group, and the publisher that keeps it current.

`Group` reads its properties from `GroupState`, and `When` waits on it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from mosaik.consensus import Event, EventKind, View
from mosaik.errors import GroupTerminated
from mosaik.groups.results import Watch
from mosaik.primitives.ids import PeerId
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor, Index

__all__ = ["GroupState", "StatePublisher"]


class GroupState:
    """The values of a group that the application can read or wait for.

    Attributes:
        leader: The leader as this node knows it.
        online: True if a leader is known and this node has caught up; see `When.online`.
        voter: True if this node is a voter in the committed configuration.
        term: This node's current term.
        commit_index: The highest index that this node knows to be committed.
        applied: The index of the last applied entry.
        log: The position of the last entry in the log.
        quorum_lost: True if this node cannot reach a quorum of voters.
        draining: True once the group is being closed on this node. Clients then go elsewhere.
        machine_version: The machine version in force after the last applied entry.
    """

    __slots__ = (
        "applied",
        "commit_index",
        "draining",
        "leader",
        "log",
        "machine_version",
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
        self.machine_version: Watch[int] = Watch(1)
        self.log: Watch[Cursor] = Watch(Cursor())
        self.quorum_lost: Watch[bool] = Watch(value=False)
        self.draining: Watch[bool] = Watch(value=False)

    def end(self, error: Callable[[], GroupTerminated]) -> None:
        """Fail all waiters, because the group has ended."""
        self.leader.end(error)
        self.online.end(error)
        self.voter.end(error)
        self.applied.end(error)
        self.log.end(error)
        self.machine_version.end(error)
        self.quorum_lost.end(error)
        self.draining.end(error)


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
    """The writer of a `GroupState`. It also logs the core's events."""

    __slots__ = ("_catch_up_index", "_is_suspended", "_leader", "_name", "_state")

    def __init__(self, name: str, state: GroupState) -> None:
        self._name = name
        self._state = state
        self._leader: Replica | None = None
        #: The node is online once it has applied this index. 0 while it has no usable leader.
        self._catch_up_index = 0
        self._is_suspended = False

    def publish(self, view: View, *, writable: bool = True) -> None:
        """Update the state after a step of the core. The node is offline unless its store is ``writable``."""
        state, leader = self._state, view.leader
        if leader is not self._leader:
            self._leader = leader
            state.leader.set(PeerId.from_bytes(leader.peer) if leader is not None else None)
        state.term = view.term
        # A core that was rebuilt from the store relearns the commit index; do not regress meanwhile.
        state.commit_index = max(state.commit_index, view.commit_index)
        state.voter.set(view.is_voter)
        connected = view.online and view.bootstrapped and writable
        self._catch_up_index = view.catch_up_index if connected else 0
        self._update_online()
        if connected:
            # A rebuilt core does not know that the quorum was lost, so it never reports it
            # restored.
            state.quorum_lost.set(False)
        state.log.set(Cursor(view.last_term, view.last_index))

    def on_committed(self, index: int) -> None:
        """Record that ``index`` is committed, although the core has yet to learn that."""
        self._state.commit_index = max(self._state.commit_index, index)

    def on_applied(self, index: int, machine_version: int) -> None:
        """Record that the state machine has applied the log up to ``index``."""
        self._state.machine_version.set(machine_version)
        self._state.applied.set(Index(index))
        self._update_online()

    def on_machine_reset(self) -> None:
        """Reset the indices. The log that is applied next may belong to another cluster."""
        self._state.commit_index = self._catch_up_index = 0
        self.on_applied(0, 1)

    def set_suspended(self, *, is_suspended: bool) -> None:
        """Report the node as offline while its machine is being restored."""
        self._is_suspended = is_suspended
        self._update_online()

    def _update_online(self) -> None:
        is_caught_up = 0 < self._catch_up_index <= self._state.applied.value
        self._state.online.set(is_caught_up and not self._is_suspended)

    def on_detached(self) -> None:
        """Report the node as offline and leaderless while its store is being reopened."""
        self._leader = None
        self._state.leader.set(None)
        self._state.voter.set(False)
        self._catch_up_index = 0
        self._update_online()

    def on_event(self, event: Event) -> None:
        """Log an event of the core, and track the loss and return of the quorum."""
        kind = event.kind
        log.log(_LEVELS.get(kind, logging.INFO), "%s: %s: %s", self._name, kind, event.detail)
        if kind is EventKind.QUORUM_LOST:
            self._state.quorum_lost.set(True)
        elif kind is EventKind.QUORUM_RESTORED:
            self._state.quorum_lost.set(False)
