"""Values that change and can be waited for.

Waiting for a group to become something.

What a replica shows of itself to the application and to operators.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final, Generic, TypeVar, cast

from mosaik.consensus import Event, EventKind, View
from mosaik.errors import GroupTerminated
from mosaik.groups.results import Pending
from mosaik.primitives.ids import PeerId
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor, Index, IndexRange

__all__ = ["CommittedWatcher", "GroupState", "LogWatcher", "StatePublisher", "Watch", "When"]


T = TypeVar("T")


class Watch(Generic[T]):
    """One value, and those who wait for it to become something."""

    __slots__ = ("_make_error", "_prune_at", "_waiters", "value")

    def __init__(self, value: T) -> None:
        self.value = value
        self._waiters: list[tuple[Callable[[T], bool], Pending[T]]] = []
        #: When so many wait, it is looked who of them does not any more.
        self._prune_at = 1
        self._make_error: Callable[[], GroupTerminated] | None = None

    def set(self, value: T) -> None:
        """Changes the value and wakes whoever waited for one like it."""
        if value == self.value:
            return
        self.value = value
        if not self._waiters:
            return
        waiters, self._waiters = self._waiters, []
        for wanted, pending in waiters:
            if pending.done():
                continue
            if wanted(value):
                pending.set_result(value)
            else:
                self._waiters.append((wanted, pending))

    def until(self, wanted: Callable[[T], bool]) -> Pending[T]:
        """The first value, from now on, that is wanted; the present one if it is.

        Raises (when awaited):
            GroupTerminated: the group ended before that.
        """
        pending: Pending[T] = Pending(loop=asyncio.get_running_loop())
        if self._make_error is not None:
            _fail(pending, self._make_error())
        elif wanted(self.value):
            pending.set_result(self.value)
        else:
            if len(self._waiters) >= self._prune_at:
                self._waiters = [each for each in self._waiters if not each[1].done()]
                self._prune_at = max(1, 2 * len(self._waiters))
            self._waiters.append((wanted, pending))
        return pending

    def end(self, error: Callable[[], GroupTerminated]) -> None:
        """No value will come any more."""
        self._make_error = error
        waiters, self._waiters = self._waiters, []
        for _, pending in waiters:
            if not pending.done():
                _fail(pending, error())


def _fail(pending: Pending[T], error: GroupTerminated) -> None:
    pending.set_exception(error)
    # A watcher that nobody awaits any more is not worth asyncio's "exception was never retrieved".
    pending.exception()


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


P = TypeVar("P", Index, Cursor)


class _Watcher(Generic[P]):
    """Waits for a position to move. What counts as movement is measured from the moment of the call."""

    __slots__ = ("_watch",)
    _watch: Watch[P]

    def __init__(self, watch: Watch[P]) -> None:
        self._watch = watch

    def changed(self) -> Pending[P]:
        """Resolves to the next position that differs from the present one."""
        before = self._watch.value
        return self._watch.until(lambda value: value != before)

    def advanced(self) -> Pending[P]:
        """Resolves to the next position beyond the present one."""
        before = self._watch.value
        return self._watch.until(lambda value: value > before)

    def reverted(self) -> Pending[P]:
        """Resolves to the next position before the present one: a truncated log, a history left."""
        before = self._watch.value
        return self._watch.until(lambda value: value < before)


class CommittedWatcher(_Watcher[Index]):
    """Waits for commands to be applied on this node."""

    __slots__ = ()

    def reaches(self, position: int | IndexRange) -> Pending[Index]:
        """Resolves once this node has applied ``position``, or the end of the range."""
        wanted = position.end if isinstance(position, IndexRange) else position
        return self._watch.until(lambda index: index >= wanted)


class LogWatcher(_Watcher[Cursor]):
    """Waits for this node's log to grow or shrink."""

    __slots__ = ()

    def reaches(self, position: int | IndexRange | Cursor) -> Pending[Cursor]:
        """Resolves once the log ends at ``position`` or beyond: an index, a range's end, or a cursor."""
        if isinstance(position, Cursor):
            return self._watch.until(lambda last: last >= position)
        wanted = position.end if isinstance(position, IndexRange) else position
        return self._watch.until(lambda last: last.index >= wanted)


class When:
    """What a group can be awaited for. Each call begins to watch at once and resolves once.

    All of them raise `GroupTerminated`, with the reason as its cause, when the group ends first.
    """

    __slots__ = ("_me", "_state")

    def __init__(self, state: GroupState, me: PeerId) -> None:
        self._state = state
        self._me = me

    def leader_elected(self) -> Pending[PeerId]:
        """Resolves to the leader once one is known."""
        return _not_none(self._state.leader.until(lambda leader: leader is not None))

    def leader_changed(self) -> Pending[PeerId]:
        """Resolves to the next leader that is not the one at the time of the call."""
        before = self._state.leader.value
        return _not_none(self._state.leader.until(lambda now: now is not None and now != before))

    def leader_is(self, peer: PeerId) -> Pending[PeerId]:
        """Resolves once ``peer`` leads."""
        return _not_none(self._state.leader.until(lambda leader: leader == peer))

    def is_leader(self) -> Pending[PeerId]:
        """Resolves once this node leads."""
        return self.leader_is(self._me)

    def is_follower(self) -> Pending[PeerId | None]:
        """Resolves once this node does not lead, also when nobody does."""
        return self._state.leader.until(lambda leader: leader != self._me)

    def online(self) -> Pending[bool]:
        """Resolves once a leader is known and this node has applied what was committed when they met.

        After a restart that includes the replay of the log; for a new member, fetching it. Commands that are
        committed meanwhile do not delay it.
        """
        return self._state.online.until(bool)

    def offline(self) -> Pending[bool]:
        """Resolves once this node is not online, which includes the moment of a leader change."""
        return self._state.online.until(lambda online: not online)

    def voter(self) -> Pending[bool]:
        """Resolves once this node is a voter of the committed configuration. An observer never is."""
        return self._state.voter.until(bool)

    def quorum_lost(self) -> Pending[bool]:
        """Resolves once too few voters can be reached for anything to be decided."""
        return self._state.quorum_lost.until(bool)

    def quorum_restored(self) -> Pending[bool]:
        """Resolves once enough voters can be reached, at once if they never were lost."""
        return self._state.quorum_lost.until(lambda lost: not lost)

    def committed(self) -> CommittedWatcher:
        """Watches what this node has applied."""
        return CommittedWatcher(self._state.applied)

    def log(self) -> LogWatcher:
        """Watches this node's log."""
        return LogWatcher(self._state.log)


def _not_none(pending: Pending[PeerId | None]) -> Pending[PeerId]:
    # Every caller waits for a value that is not None, which a predicate cannot tell the type checker.
    return cast("Pending[PeerId]", pending)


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
