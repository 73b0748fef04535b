"""Pauses a group's Raft timers while it is idle (*quiescent*), or waits for its turn to hold an election.

Both save work on a node that runs many groups.

Theory of operation
-------------------
**Quiescence.** An idle group stops its heartbeats, and the pings of its connections stand in for them.
A leader whose log has not grown for a few heartbeats, and whose consensus core has nothing else to do, sends
`Quiesce` on every `Bond` and stops its timers. A follower that has the same log and is idle too stops its
own. Any other follower replies `Wake`. Both messages travel on the bonds, in order and without loss, so they
need no acknowledgement.

**The wake-up rule.** A quiescent replica wakes:

1. before any step of its core, and so for every request, new or ended bond, and message (except a
   late reply to a heartbeat);
2. when it receives `Wake`;
3. when a connection that it depends on has been silent for an election timeout;
4. when its core is detached, because the store has failed or the group is ending.

A leader that wakes sends `Wake` to all members, and a follower to its leader. So a follower stays
quiescent only while its leader is quiescent too and its node is alive, and a leader only while the same
holds for all its bonded members. The core is told when each peer was last heard, and its timers expire
when they would have with heartbeats. See `mosaik.consensus.quiescence` for why this is safe.

If a node with many groups fails, they wake a few at a time (`TurnQueue`). A group does not wait for
its turn if it has a request or a message, or if it loses a second peer or its quorum.

A node with a single group does not make it quiescent, because the pings would cost as much.

**Elections.** A pause of a few seconds can cost a thousand groups their leaders. If all of them
campaigned once per election timeout, every reply would arrive too late, and the node would never recover.
So a voter without a leader runs its timers only in its turn. The turn ends when there is a leader, or
after an election timeout. Until its next turn the replica still handles messages, and so it votes and
follows a new leader. Those steps begin with `Resumed`, which keeps it from campaigning too. A replica
without bonds to a quorum takes no turn, because it could not use it. On a node with few groups, no
replica ever waits. Only timers are delayed, so safety is not affected.
"""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from mosaik.consensus import Consensus, Envelope, Resumed, View
from mosaik.consensus.messages import AppendEntriesReply
from mosaik.primitives.ids import PeerId
from mosaik.protocol.identity.config import ConsensusConfig
from mosaik.replica.bonds.bond import Bond, Bonds
from mosaik.replica.bonds.peering import Peering
from mosaik.replica.bonds.wire import Quiesce, Wake

#: The heartbeat intervals for which a leader stays awake after it has woken or appended.
_IDLE_HEARTBEATS: Final = 2.0


class Quiescence:
    """Decides when a member's Raft timers stop, because its group is idle or must wait to campaign.

    Args:
        bonds: The group's bonds.
        peering: What the groups of this node share.
        request_turn: Schedules a turn of the driver.
        request_step: Schedules a turn that steps the core.

    Attributes:
        is_quiescent: The core's timers are stopped. Its next step must begin with `restart_timers`.
        is_waiting: The timers are stopped until this replica's turn to campaign.
        is_queued: The replica is still quiescent although it has lost a peer, because it waits for
            its turn to fail over. Requests must wait for the next step, or they could be forwarded
            to a silent leader.
        check_at: The loop time from which every turn of the driver must end with a call of `check`.
    """

    def __init__(
        self,
        bonds: Bonds,
        peering: Peering,
        request_turn: Callable[[], None],
        request_step: Callable[[], None],
    ) -> None:
        self._bonds = bonds
        self._peering = peering
        self._request_turn = request_turn
        self._request_step = request_step
        self.is_quiescent = self.is_queued = self.is_waiting = False
        self.check_at = -inf
        #: The bonds whose connections stand in for heartbeats, and those that expect a `Wake`.
        self._watched: list[Bond] = []
        self._to_wake: list[Bond] = []
        self._is_leader = False
        #: The other voters, and how many of them this replica needs for a quorum.
        self._voters: list[bytes] = []
        self._needed = 0
        #: The leader's last index at the last check, or -1 after a wake-up.
        self._last_index = -1
        #: The lost peer for which this replica is in the queue of failovers.
        self._lost: PeerId | None = None
        self._offer: tuple[Bond, Quiesce] | None = None

    def check(self, core: Consensus | None, config: ConsensusConfig, now: float) -> float | None:
        """Stop the group's heartbeats and timers if it is idle, and answer a leader's offer to do so.

        If the timers have just stopped, return the loop time at which the consensus core must run next.
        Otherwise return None. Pass None as ``core`` if the log is not open, or if inputs are waiting for the
        core.
        """
        if self.is_queued:
            self._request_step()  # A request or a message has caused this turn.
            return None
        if self._lost is not None and not self._is_failover_over(core) and self._offer is None:
            return None
        before, self._last_index = self._last_index, core.view.last_index if core else -1
        self.check_at = now + _IDLE_HEARTBEATS * config.heartbeat_interval
        if core is None or self.is_quiescent:
            self._decline()
            return None
        if self._offer is not None:
            return self._follow(core, config, *self._offer)
        if not core.view.is_leader or before != self._last_index or not self._is_worthwhile():
            return None
        until = core.idle_until()
        if until is None:
            self.check_at = now  # Check again after every turn.
            return None
        for bond in self._bonds:
            bond.send(_position(core.view))
        self._begin(core, list(self._bonds), config)
        return until

    def on_peer_lost(self, peer: PeerId, config: ConsensusConfig) -> None:
        """Wake the consensus core, because the connection to ``peer`` has ended or is silent.

        An idle group that still has a quorum first waits in a queue of the node's groups, so that the failure
        of one node does not wake all groups at once.
        """
        if not self.is_quiescent or self._lost not in (None, peer) or not self._has_quorum(peer):
            self._request_step()
        elif self._lost is None:
            self._lost, self.is_queued, self.check_at = peer, True, -inf
            self._peering.failovers.add(self._request_step, 2 * config.heartbeat_interval)

    def _has_quorum(self, lost: PeerId) -> bool:
        remaining = [peer for peer in self._voters if peer != lost]
        return sum(map(self._bonds.contains_peer, remaining)) >= self._needed

    def _is_failover_over(self, core: Consensus | None) -> bool:
        """Return True once the group has recovered from the loss of a peer, or has lost none.

        It has recovered when a leader other than that peer is online. The group then gives up its place in
        the queue that limits how many of the node's groups recover at once.
        """
        view = core.view if core is not None else None
        if view and view.online and view.leader and view.leader.peer != self._lost:
            self._end_failover()
        return self._lost is None

    def _end_failover(self) -> None:
        self._lost = None
        self._peering.failovers.remove(self._request_step)

    def _is_worthwhile(self) -> bool:
        return len(self._peering.group_ids()) > 1

    def _follow(
        self, core: Consensus, config: ConsensusConfig, bond: Bond, offer: Quiesce
    ) -> float | None:
        view = core.view
        is_from_leader = view.leader is not None and view.leader.peer == bond.remote
        is_current = is_from_leader and offer == _position(view)
        until = core.idle_until() if is_current else None
        if until is None:
            self._decline()
        else:
            self._offer = None
            self._begin(core, [bond], config)
        return until

    def _decline(self) -> None:
        offer, self._offer = self._offer, None
        if offer is not None:
            offer[0].send(Wake())

    def _begin(self, core: Consensus, bonds: list[Bond], config: ConsensusConfig) -> None:
        self._end_failover()
        self.is_quiescent, self._is_leader = True, core.view.is_leader
        voters = core.view.configuration.voters
        self._voters = [voter.peer for voter in voters if voter != core.replica]
        self._needed = len(voters) // 2 + (core.replica not in voters)
        self._watched, self._to_wake = bonds, list(bonds)
        for bond in bonds:
            on_silence = partial(self.on_peer_lost, bond.remote, config)
            bond.watch_silence(config.election_timeout, on_silence)

    def is_late_reply(self, envelope: Envelope, view: View | None) -> bool:
        """Return True for a reply to the last heartbeats that this leader sent before the group went idle.

        The caller drops such a reply. If a leader waited for these replies instead, an overloaded
        node, whose round trips exceed the heartbeat interval, could never shed the load of its
        heartbeats.
        """
        reply = envelope.body
        if not self._is_leader or view is None or not isinstance(reply, AppendEntriesReply):
            return False
        position = Quiesce(envelope.cluster_id, reply.term, reply.match_index)
        return reply.success and reply.counted and position == _position(view)

    def on_message(self, bond: Bond, message: Quiesce | Wake) -> None:
        """Handle a leader's offer to stop an idle group's heartbeats, or a peer's notice that it woke."""
        if isinstance(message, Quiesce):
            self._decline()
            self._offer, self.check_at = (bond, message), -inf
            self._request_turn()
            return
        if self._offer is not None and self._offer[0] is bond:
            self._offer = None
        if bond in self._watched:
            if not self._is_leader:
                self._to_wake = []  # The leader is awake already.
            self._request_step()

    def restart_timers(self) -> Resumed:
        """Return the input that restarts the consensus core's stopped timers.

        If they were stopped because the group was idle, also wake the peers.
        """
        return self._resume() if self.is_quiescent else Resumed(())

    def _resume(self) -> Resumed:
        """End the idle state: wake the peers, and return the input that restarts the Raft timers."""
        watched, self._watched = self._watched, []
        to_wake, self._to_wake = self._to_wake, []
        if self.is_queued:
            self._request_turn()  # For the requests that have waited for this step.
        self.is_quiescent, self.is_queued, self._last_index = False, False, -1
        for bond in to_wake:
            bond.send(Wake())
        return Resumed(tuple((bond.remote, bond.unwatch_silence()) for bond in watched))

    def on_detached(self) -> None:
        """Wake the idle peers, because this member's log is closing and it no longer leads or follows."""
        self._decline()
        self._end_failover()
        self._resume()
        self._leave_elections()

    def must_wait_to_campaign(self, view: View, peer: PeerId, config: ConsensusConfig) -> bool:
        """Return True if this member's election timer must stop, because too many groups are electing.

        Only a few of a node's groups may campaign at once. The driver calls this after a step of the
        consensus core. It adds the group to the node's queue of elections, or removes it.
        """
        elections = self._peering.elections
        if view.leader is not None or not _can_win(view, peer, self._bonds):
            self._leave_elections()
        elif not self.is_waiting and not elections.has_turn(self._on_turn):
            elections.add(self._on_turn, config.election_timeout)
            self.is_waiting = not elections.has_turn(self._on_turn)
        return self.is_waiting

    def _leave_elections(self) -> None:
        self.is_waiting = False
        self._peering.elections.remove(self._on_turn)

    def _on_turn(self) -> None:
        if self.is_waiting:
            self.is_waiting = False
            self._request_step()


def has_quorum(view: View, peer: PeerId, bonds: Bonds) -> bool:
    """Return True if this node (``peer``) and the peers connected to it are a majority of the voters."""
    voters = [voter.peer for voter in view.configuration.voters]
    return sum(map(bonds.contains_peer, voters)) + (peer in voters) > len(voters) // 2


def _can_win(view: View, peer: PeerId, bonds: Bonds) -> bool:
    is_voter = any(voter.peer == peer for voter in view.configuration.voters)
    return is_voter and has_quorum(view, peer, bonds)


def _position(view: View) -> Quiesce:
    return Quiesce(view.cluster_id, view.term, view.last_index)
