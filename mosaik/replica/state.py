"""The observable state of a running group, and the publisher that keeps it current.

`Group` reads its properties from `GroupState`, and `When` waits on it.
"""

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable
from math import inf
from typing import Any, Final
from weakref import WeakKeyDictionary

from mosaik.consensus import Event, EventKind, View
from mosaik.encoding.digest import short
from mosaik.errors import ClusterLost, GroupTerminated
from mosaik.primitives.ids import PeerId
from mosaik.primitives.membership import Configuration, Replica
from mosaik.primitives.position import Cursor, Index
from mosaik.protocol.calls.doubt import without_effect
from mosaik.protocol.calls.results import Observable, Pending
from mosaik.protocol.identity.config import GroupConfig, name_group_in
from mosaik.protocol.reports.activity import Activity, IndexTimer
from mosaik.protocol.reports.limits import NodeLimits
from mosaik.protocol.reports.resources import ResourceReport
from mosaik.replica.bonds.bond import Bond, BondTable
from mosaik.replica.bonds.interface import BondTermination
from mosaik.replica.expiries import Expiries

#: A member is lagging if its log or its state lacks an entry that was committed this many seconds ago.
LAG_SECONDS: Final = 5
#: Seconds beyond ``dead_voter_timeout`` within which a leader promotes a learner that is due.
_PROMOTION_TIMEOUT: Final = 60.0
#: Why a fenced member refuses a request; see `mosaik.replica.fence`.
FENCED: Final = (
    "this member is fenced, because its state differs from the majority's; use another member, and "
    'see "A member has diverged" in the runbook'
)


class CommitHistory:
    """The recent values of the commit index, one per second.

    They allow a member's lag to be measured in seconds. A lag in entries would say little, because it is
    large whenever the throughput is high.
    """

    def __init__(self) -> None:
        #: Each second in which the index rose, and its last value in that second.
        self._samples: deque[tuple[int, int]] = deque(maxlen=LAG_SECONDS + 2)

    def add(self, index: int) -> None:
        second = int(time.monotonic())
        if self._samples and self._samples[-1][0] == second:
            self._samples.pop()
        self._samples.append((second, index))

    def old_index(self) -> int:
        """Return an index that was committed at least `LAG_SECONDS` ago, or 0."""
        limit = int(time.monotonic()) - LAG_SECONDS
        return max((index for second, index in self._samples if second < limit), default=0)


class GroupState:
    """The values of a group that the application can read or wait for.

    Attributes:
        cluster: The id of the last bootstrapped cluster that this node has belonged to, or empty.
        position_waits: The waits for a position in that cluster's log, as an ordered set.
        log_cluster: The id of the cluster whose log this node holds now, or empty. Unlike ``cluster``, it
            is known after a restart without a quorum.
        leading_term: The term that this node leads, once it has been online in it; otherwise 0.
        online: True if a leader is known and this node has caught up. It then serves clients.
        shown_online: What `When.online` waits for. It is ``online``, and in a volatile group also needs
            ``has_been_ready``.
        loaded: True if weak queries may see the state; see `mosaik.replica.loading`.
        stranded: True while the state does not count as loaded because the group runs as another cluster.
        voter: True if this node is a voter in the committed configuration.
        has_been_ready: True once this node has been online without waiting for a vote, or has given up that
            wait. The promotion may never come: a voter may seem dead only because this node cannot reach it.
        vote_timer: Ends the wait for a vote.
        draining: True once the group is being closed on this node. Clients then go elsewhere.
        fenced: The index at which this member's state differed from the majority's, or 0.
        machine_version: The machine version in force after the last applied entry.
        last_view: The core's view after its last step, even while the store is closed.
        write_blocker: Why the store accepts no writes, as the code of a `Problem`; or empty.
        clients: The name of each connected client and the generation of its key, by its connection.
        node_limits: The limits that the group shares with the others on its node.
    """

    def __init__(
        self,
        node_limits: NodeLimits | None = None,
        resources: Callable[[], tuple[ResourceReport, ...]] = tuple,
    ) -> None:
        self.cluster: Observable[bytes] = Observable(b"")
        self.position_waits: WeakKeyDictionary[Pending[Any], None] = WeakKeyDictionary()
        self.log_cluster: Observable[bytes] = Observable(b"")
        self.leader: Observable[PeerId | None] = Observable(None)
        self.leading_term: Observable[int] = Observable(0)
        self.online: Observable[bool] = Observable(value=False)
        self.shown_online: Observable[bool] = Observable(value=False)
        self.loaded: Observable[bool] = Observable(value=False)
        self.stranded: Observable[bool] = Observable(value=False)
        self.voter: Observable[bool] = Observable(value=False)
        self.has_been_ready = False
        self.vote_timer: asyncio.TimerHandle | None = None
        self.term = 0
        self.commit_index = 0
        self.applied: Observable[Index] = Observable(Index(0))
        self.machine_version: Observable[int] = Observable(1)
        self.log: Observable[Cursor] = Observable(Cursor())
        self.quorum_lost: Observable[bool] = Observable(value=False)
        self.draining: Observable[bool] = Observable(value=False)
        self.fenced: Observable[int] = Observable(0)
        self.configuration: Observable[Configuration] = Observable(Configuration())
        #: Whether `mosaik node` has found that the files on disk differ from the code that runs.
        self.has_outdated_code = False
        #: The default quota that fits this member's memory: 0 for no limit, and None until it is measured.
        self.fitting_quota: int | None = 0
        #: Returns the last measurement of the node's memory and disks.
        self.resources = resources
        #: The other members whose logs are on the same database server.
        self.server_peers: tuple[bytes, ...] = ()
        self.commit_history = CommitHistory()
        self.last_view: View | None = None
        self.write_blocker = ""
        self.clients: dict[object, tuple[str, int]] = {}
        self.expiries: Final = Expiries()
        self.node_limits: Final = node_limits or NodeLimits()

    def end(self, error: Callable[[], GroupTerminated]) -> None:
        """Fail all waiters, because the group has ended."""
        if self.vote_timer is not None:
            self.vote_timer.cancel()
        self.leader.end(error)
        self.leading_term.end(error)
        self.online.end(error)
        self.shown_online.end(error)
        self.loaded.end(error)
        self.stranded.end(error)
        self.voter.end(error)
        self.applied.end(error)
        self.log.end(error)
        self.machine_version.end(error)
        self.quorum_lost.end(error)
        self.draining.end(error)
        self.fenced.end(error)


_LEVELS: Final = {
    EventKind.QUORUM_LOST: logging.WARNING,
    EventKind.DIVERGENT_CLUSTER: logging.ERROR,
    EventKind.CLUSTER_LOST: logging.ERROR,
    EventKind.STORE_ROLLED_BACK: logging.ERROR,
    EventKind.QUARANTINED: logging.ERROR,
    EventKind.SUSPECT_TAIL: logging.WARNING,
    EventKind.NEVER_VOTES: logging.WARNING,
    EventKind.VOLATILE_GROUP: logging.WARNING,
    EventKind.AWAITING_MEMBERS: logging.WARNING,
    EventKind.CLOCK_JUMP: logging.WARNING,
    EventKind.BUG: logging.CRITICAL,
}


class StatePublisher:
    """Keeps a `GroupState` up to date, and adds elections, the core's events and latencies to `Activity`."""

    def __init__(
        self,
        activity: Activity,
        state: GroupState,
        bonds: BondTable,
        dead_voter_timeout: Callable[[], float],
        config: GroupConfig,
    ) -> None:
        self._activity = activity
        self._config = config
        self._dead_voter_timeout = dead_voter_timeout
        self._bonds = bonds
        self._state = state
        self._leader: Replica | None = None
        #: The node is online once it has applied this index. 0 while it has no usable leader.
        self._catch_up_index = 0
        self._loaded_from = inf
        #: The term in which this node is the leader, online or not; otherwise 0.
        self._elected_term = 0
        self._is_suspended = False
        self._is_held = False
        #: The leader and term that were recorded last, and the last term of this node's campaigns.
        self._leadership: tuple[Replica | None, int] = (None, 0)
        self._campaign_term = 0
        #: The cluster that the node belonged to at its start, or has joined since.
        self._cluster_id: bytes | None = None
        self.commit_timer = IndexTimer(activity.commit_latency)
        self._apply_timer = IndexTimer(activity.apply_latency)

    def publish(self, view: View, *, write_blocker: str = "") -> None:
        """Copy the latest Raft state (``view``) into the `GroupState`.

        ``write_blocker`` says why the store accepts no writes. If it is set, the node is reported as offline.
        """
        state, leader = self._state, view.leader
        if leader is not self._leader:
            self._leader = leader
            state.leader.set(PeerId.from_bytes(leader.peer) if leader is not None else None)
        state.term, state.write_blocker = view.term, write_blocker
        self._elected_term = view.term if view.is_leader else 0
        if view.bootstrapped:
            state.cluster.set(view.cluster_id)
        state.log_cluster.set(view.cluster_id if view.last_index > 1 else b"")  # 1 is a proposal.
        self._record_role(view)
        self.on_progress(view)
        state.voter.set(view.is_voter)
        state.configuration.set(view.configuration)
        connected = view.online and view.bootstrapped and not write_blocker
        self._catch_up_index = view.catch_up_index if connected else 0
        self._update_online()
        if connected:
            # A rebuilt core does not know that the quorum was lost, so it never reports it
            # restored.
            state.quorum_lost.set(False)

    def on_progress(self, view: View) -> None:
        """Update only the log's last position and the commit index, and time commits and applies.

        The driver calls this instead of `publish` when nothing else has changed.
        """
        state = self._state
        state.last_view = view
        if state.log.value != (view.last_term, view.last_index):
            state.log.set(Cursor(view.last_term, view.last_index))
        if view.is_leader:
            self.commit_timer.start(view.last_index)
            self.commit_timer.finish(view.commit_index)
            if view.held_index > view.commit_index:
                self.commit_timer.hold(view.held_index)
        # A core that was rebuilt from the store relearns the commit index; do not regress meanwhile.
        if view.commit_index > state.commit_index:
            state.commit_index = view.commit_index
            state.commit_history.add(view.commit_index)
        if view.applicable_index > state.applied.value and state.online.value:
            self._apply_timer.start(view.applicable_index)

    def _record_role(self, view: View) -> None:
        if view.term != self._campaign_term and (view.is_leader or view.role == "candidate"):
            self._campaign_term = view.term
            self._activity.counters.elections += 1
        if (view.leader, view.term) != self._leadership:
            self._record_leader(view)
        if self._cluster_id is None:
            self._cluster_id = view.cluster_id if view.last_index else b""
        elif view.cluster_id != self._cluster_id and view.bootstrapped:
            self._cluster_id, cluster = view.cluster_id, short(view.cluster_id)
            self._activity.record("joined", f"joined cluster {cluster}", cluster=cluster)

    def _record_leader(self, view: View) -> None:
        (previous, previous_term), self._leadership = self._leadership, (view.leader, view.term)
        self.commit_timer.reset()
        if view.leader is not None:
            leader = short(view.leader.peer)
            bond = self._bonds.get(view.leader.peer)
            label = bond.peer().entry.label if bond else leader
            name = f"this node ({leader})" if view.is_leader else label
            self._activity.counters.leader_changes += 1
            message = f"{name} is the leader in term {view.term}"
            self._activity.record("leader_elected", message, leader=leader, term=view.term)
        elif previous is not None:
            leader = short(previous.peer)
            message = f"no leader is known; {leader} led term {previous_term}"
            self._activity.record("leader_lost", message, leader=leader, term=previous_term)

    def on_bonded(self, bond: Bond) -> None:
        message = f"connected to {bond.peer().entry.label}"
        self._activity.record("member_connected", message, peer=bond.remote.short)

    def on_unbonded(self, bond: Bond, termination: BondTermination) -> None:
        peer, name, reason = bond.remote.short, bond.peer().entry.label, termination.reason
        message = f"{name} shut down" if termination.departed else f"disconnected from {name}"
        self._activity.record("member_disconnected", message, detail=reason, peer=peer)

    def on_committed(self, index: int) -> None:
        """Raise the commit index to ``index``, which is known to be committed before the core learns that."""
        self._state.commit_index = max(self._state.commit_index, index)

    def load_until(self, index: float, *, is_stranded: bool) -> None:
        """Report the state as loaded whenever it has reached ``index``."""
        self._loaded_from = index
        self._state.stranded.set(is_stranded)
        self._state.loaded.set(self._state.applied.value >= index)

    def on_applied(self, index: int, machine_version: int) -> None:
        self._activity.counters.entries_applied += index - self._state.applied.value
        self._apply_timer.finish(index)
        self._set_applied(index, machine_version)

    def on_restored(self, index: int, machine_version: int) -> None:
        self._apply_timer.reset()
        self._set_applied(index, machine_version)

    def _set_applied(self, index: int, machine_version: int) -> None:
        state = self._state
        if machine_version != state.machine_version.value:
            state.machine_version.set(machine_version)
        state.applied.set(Index(index))
        if state.loaded.value != (index >= self._loaded_from):
            state.loaded.set(index >= self._loaded_from)
        if not state.online.value or index < self._catch_up_index:
            self._update_online()

    def on_machine_reset(self) -> None:
        """Reset the commit index and the applied index, because the state machine was reset.

        The log that is applied next may belong to another cluster.
        """
        self._state.commit_index = self._catch_up_index = 0
        self._state.commit_history = CommitHistory()
        self.on_restored(0, 1)
        self._update_online()

    def set_suspended(self, *, is_suspended: bool) -> None:
        """Report the node as offline while its machine is being restored."""
        self._is_suspended = is_suspended
        self._update_online()

    def hold(self, *, is_held: bool) -> None:
        """Keep the node from being reported as online while ``is_held`` is True.

        A leader uses this while it records additions to the state machine's schema in the log. A node that is
        already online stays online.
        """
        was_held, self._is_held = self._is_held, is_held
        if was_held and not is_held:
            self._update_online()

    def _update_online(self) -> None:
        online = self._state.online
        is_caught_up = 0 < self._catch_up_index <= self._state.applied.value
        online.set(is_caught_up and not self._is_suspended and (online.value or not self._is_held))
        leading = self._state.leading_term
        if leading.value != self._elected_term:
            leading.set(self._elected_term if online.value else 0)
        state = self._state
        if online.value and not state.has_been_ready:
            if state.last_view is not None and not state.last_view.awaits_vote:
                state.has_been_ready = True
                if state.vote_timer is not None:
                    state.vote_timer.cancel()
            elif state.vote_timer is None:
                seconds = self._dead_voter_timeout() + _PROMOTION_TIMEOUT
                state.vote_timer = asyncio.get_running_loop().call_later(
                    seconds, self._give_up_vote
                )
        # A restarted voter of a volatile group has lost its vote. Until the new member has one, the next
        # restart would cost the quorum and the log.
        may_show = state.has_been_ready or state.configuration.value.durable
        state.shown_online.set(online.value and may_show)

    def _give_up_vote(self) -> None:
        self._state.has_been_ready = True
        self._update_online()

    def on_detached(self) -> None:
        """Report the node as offline and leaderless while its store is being reopened."""
        self._leader = None
        self._elected_term = 0
        self._state.leader.set(None)
        self._state.voter.set(False)
        self._catch_up_index = 0
        self._update_online()

    def on_event(self, event: Event) -> None:
        kind = event.kind
        name, message = kind.name.lower(), f"{kind}: {event.detail}" if event.detail else str(kind)
        if kind is EventKind.JOINED:  # This is only the request. `_record_role` sees the result.
            name, message = "joining", event.detail
        elif kind is EventKind.BOOTSTRAPPED:
            message = f"bootstrapped cluster {short(bytes.fromhex(event.detail))}"
        elif kind is EventKind.QUORUM_LOST:  # The core knows no tickets, and may advise a recovery.
            remedy = self._state.expiries.quorum_remedy(self._state.configuration.value)
            message = f"{kind}. {remedy}" if remedy else message
        message = name_group_in(message, self._config)
        self._activity.record(name, message, _LEVELS.get(kind, logging.INFO))
        if kind is EventKind.QUORUM_LOST:
            self._state.quorum_lost.set(True)
        elif kind is EventKind.CLUSTER_LOST:  # The next cluster reuses the indices.
            for wait in list(self._state.position_waits):
                if not wait.done():
                    error = ClusterLost("the position belongs to a lost cluster")
                    wait.set_exception(without_effect(error))
                    wait.exception()  # Retrieved, so that asyncio does not log it.
        elif kind is EventKind.QUORUM_RESTORED:
            self._state.quorum_lost.set(False)


class HandleCount:
    """Counts the open `Group` handles of one group. The module `closing` stops the group when none is left.

    Only `drop` may be called outside the event loop.

    Attributes:
        open: The handles that are not closed. It includes dropped ones until `subtract_dropped`.
        calls: The unfinished calls that were pending when the last handle was dropped.
        closer: The task that closes the group after its last handle was dropped. The event loop holds
            tasks only weakly.
    """

    def __init__(self) -> None:
        self.open = 0
        self.calls: set[asyncio.Future[Any]] = set()
        self.closer: asyncio.Task[None] | None = None
        #: One item per dropped handle. Unlike an addition, an append is atomic.
        self._dropped: deque[None] = deque()

    def drop(self) -> None:
        """Note a handle that was garbage collected, which can happen in any thread."""
        self._dropped.append(None)

    def subtract_dropped(self) -> bool:
        """Subtract the garbage collected handles from ``open``.

        Return True if that has brought it to zero.
        """
        before = self.open
        while self._dropped:
            self._dropped.pop()
            self.open -= 1
        return before > self.open == 0
