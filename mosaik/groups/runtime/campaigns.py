"""The limit on the elections that the groups of one node hold at one time.

Theory of operation
-------------------
A pause of a few seconds can cost a thousand groups their leaders. If all of them campaigned once per
election timeout, every reply would arrive too late, and the node would never recover.

So a voter without a leader runs its timers only in its turn. The turn ends when there is a leader, or
after an election timeout. Until its next turn the replica still handles messages, and so it votes and
follows a new leader. Those steps begin with `Resumed`, which keeps it from campaigning too. A replica
without bonds to a quorum takes no turn, because it could not use it. On a node with few groups, no
replica ever waits. Only timers are delayed, so safety is not affected.
"""

from __future__ import annotations

from collections.abc import Callable

from mosaik._util.turn_queue import TurnQueue
from mosaik.consensus import View
from mosaik.primitives.ids import PeerId


class Campaigns:
    """One replica's place in its node's queue of elections.

    Args:
        peer: This node's id.
        is_bonded: Returns True if the group has a bond with a peer.
        queue: The node's queue.
        request_step: Schedules a step of the core.

    Attributes:
        is_waiting: The core's timers are stopped, and its steps must begin with `Resumed`.
    """

    def __init__(
        self,
        peer: PeerId,
        is_bonded: Callable[[bytes], bool],
        queue: TurnQueue,
        request_step: Callable[[], None],
    ) -> None:
        self._peer = peer
        self._is_bonded = is_bonded
        self._queue = queue
        self._request_step = request_step
        self.is_waiting = False

    def must_wait(self, view: View, election_timeout: float) -> bool:
        """Enter or leave the queue after a step. Return True if the timers must stop."""
        if view.leader is not None or not self._can_win(view):
            self.leave()
        elif not self.is_waiting and not self._queue.has_turn(self._on_turn):
            self._queue.add(self._on_turn, election_timeout)
            self.is_waiting = not self._queue.has_turn(self._on_turn)
        return self.is_waiting

    def leave(self) -> None:
        """End the turn, or the wait."""
        self.is_waiting = False
        self._queue.remove(self._on_turn)

    def has_quorum(self, view: View) -> bool:
        """Return True if this replica and its bonded peers include a majority of the voters."""
        voters = [voter.peer for voter in view.configuration.voters]
        return sum(map(self._is_bonded, voters)) + (self._peer in voters) > len(voters) // 2

    def _can_win(self, view: View) -> bool:
        is_voter = any(voter.peer == self._peer for voter in view.configuration.voters)
        return is_voter and self.has_quorum(view)

    def _on_turn(self) -> None:
        if self.is_waiting:
            self.is_waiting = False
            self._request_step()
