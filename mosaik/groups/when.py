"""Awaitable conditions on the state of a group; see `Group.when`."""

from collections.abc import Callable
from typing import cast

from mosaik.primitives.ids import PeerId
from mosaik.primitives.position import Cursor, Index, IndexRange
from mosaik.protocol.calls.results import Observable, Pending
from mosaik.replica.state import GroupState


class _Watcher[P: (Index, Cursor)]:
    """Waits for changes of a position, which is this node's applied index or the end of its log.

    A change is measured against the position at the time of the call.
    """

    __slots__ = ("_state", "_watch")
    _watch: Observable[P]

    def __init__(self, state: GroupState, watch: Observable[P]) -> None:
        self._state, self._watch = state, watch

    def _reaches(self, predicate: Callable[[P], bool]) -> Pending[P]:
        pending = self._watch.until(predicate)
        self._state.position_waits[pending] = None
        return pending

    def changed(self) -> Pending[P]:
        """Wait until the position changes, and return the new position."""
        return self._watch.changed()

    def advanced(self) -> Pending[P]:
        """Wait until the position is above the current one, and return it."""
        before = self._watch.value
        return self._watch.until(lambda value: value > before)

    def reverted(self) -> Pending[P]:
        """Wait until the position is below the current one, and return it.

        The log position reverts when the log is truncated. The applied index reverts only when the
        state machine is reset, for example because the node moves to another cluster.
        """
        before = self._watch.value
        return self._watch.until(lambda value: value < before)


class CommittedWatcher(_Watcher[Index]):
    """Waits for changes of the last log index that this node has applied. `When.committed` returns it."""

    __slots__ = ()

    def reaches(self, position: int | IndexRange) -> Pending[Index]:
        """Wait until this node has applied an index.

        Args:
            position: An index, or a range whose last index is meant.

        Returns:
            The applied index, which may be higher than ``position``.

        Raises:
            ClusterLost: The cluster lost its log first. The index has no meaning in a new cluster.
        """
        target = position.end if isinstance(position, IndexRange) else position
        return self._reaches(lambda index: index >= target)


class LogWatcher(_Watcher[Cursor]):
    """Waits for changes of the end of this node's log, committed or not. `When.log` returns it."""

    __slots__ = ()

    def reaches(self, position: int | IndexRange | Cursor) -> Pending[Cursor]:
        """Wait until this node's log reaches a position.

        Args:
            position: An index, a range whose last index is meant, or a cursor. Cursors are compared
                by term first.

        Returns:
            The position of the last entry, which may be beyond ``position``.

        Raises:
            ClusterLost: The cluster lost its log first.
        """
        if isinstance(position, Cursor):
            return self._reaches(lambda last: last >= position)
        target = position.end if isinstance(position, IndexRange) else position
        return self._reaches(lambda last: last.index >= target)


class When:
    """The conditions of a group that can be awaited. `Group.when` returns it.

    Each method starts watching when it is called, and its result resolves once. A condition that
    already holds resolves at once. To avoid missing a change, call the method first and await it
    later:

    ```python
    changed = group.when().leader_changed()
    await group.transfer_leadership()
    new_leader = await changed
    ```

    If the group ends first, the result raises `GroupTerminated`.
    """

    __slots__ = ("_me", "_state")

    def __init__(self, state: GroupState, me: PeerId) -> None:
        self._state = state
        self._me = me

    def leader_elected(self) -> Pending[PeerId]:
        """Wait until a leader is known, and return its id."""
        return _not_none(self._state.leader.until(lambda leader: leader is not None))

    def leader_changed(self) -> Pending[PeerId]:
        """Wait for a leader other than the one at the time of the call, and return its id.

        Losing the leader does not end the wait; only a new leader does. To act only while this node leads,
        use `Group.while_leader`.
        """
        before = self._state.leader.value
        return _not_none(self._state.leader.until(lambda now: now is not None and now != before))

    def leader_is(self, peer: PeerId) -> Pending[PeerId]:
        """Wait until ``peer`` is the leader, and return its id."""
        return _not_none(self._state.leader.until(lambda leader: leader == peer))

    def is_leader(self) -> Pending[PeerId]:
        """Wait until this node is the leader, and return its id."""
        return self.leader_is(self._me)

    def is_follower(self) -> Pending[PeerId | None]:
        """Wait until this node is not the leader. Return the leader's id, or None if none is known."""
        return self._state.leader.until(lambda leader: leader != self._me)

    def online(self) -> Pending[bool]:
        """Wait until a leader is known and this node has caught up with it.

        The node has caught up when it has applied everything that was committed when it first heard
        from that leader. After a restart, that includes replaying the log. For a new member, it
        includes fetching the log. Commands that are committed meanwhile do not extend the wait.

        In a group that was bootstrapped in memory, a new member also waits until it has taken the voter's
        place that is due to it, if any. The next member can then be restarted. That wait ends at the latest a
        minute after ``dead_voter_timeout``.
        """
        return self._state.shown_online.until(bool)

    def offline(self) -> Pending[bool]:
        """Wait until this node is not online. That happens briefly at every leader change."""
        return self._state.shown_online.until(lambda online: not online)

    def voter(self) -> Pending[bool]:
        """Wait until this node has a vote, according to the committed membership.

        A node that has joined as an `Observer` never gets one.
        """
        return self._state.voter.until(bool)

    def quorum_lost(self) -> Pending[bool]:
        """Wait until this node cannot reach a quorum of voters."""
        return self._state.quorum_lost.until(bool)

    def quorum_restored(self) -> Pending[bool]:
        """Wait until this node can reach a quorum. Resolves at once if the quorum is not lost."""
        return self._state.quorum_lost.until(lambda lost: not lost)

    def machine_version(self, version: int) -> Pending[int]:
        """Wait until this node has switched to ``version`` of the state machine, or to a later version.

        Return the version that it then uses.
        """
        return self._state.machine_version.until(lambda in_force: in_force >= version)

    def committed(self) -> CommittedWatcher:
        """Return an object with which to wait until this node has applied a log index.

        It watches `Group.applied`, not the commit index. Once ``reaches(index)`` has resolved, a weak query
        on this node reflects the entry at ``index``.
        """
        return CommittedWatcher(self._state, self._state.applied)

    def log(self) -> LogWatcher:
        """Return an object with which to wait for changes of this node's last log entry, committed or not."""
        return LogWatcher(self._state, self._state.log)


def _not_none(pending: Pending[PeerId | None]) -> Pending[PeerId]:
    # The callers' predicates exclude None, which the type checker cannot infer.
    return cast("Pending[PeerId]", pending)
