"""The one door of consensus: inputs and the time go in, effects come out.

Theory of operation
-------------------
`Consensus.step` handles each input in order, then lets the timers run, then does once what the inputs
together made necessary: commit, read rounds, sending, one write. A driver therefore collects what
arrived in one turn of its loop and steps once.

A message passes these checks before anybody looks at what it says:

1. a quarantined store answers with its status only;
2. a message for another store or life of this peer is answered with our status;
3. a Raft message of another history is answered with our status, and **its term is not read**: terms
   of different histories are not comparable. If that history was dissolved, the answer says so;
4. a status below what its sender once acknowledged is answered with ``RolledBack``.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any, Final, assert_never

from mosaik.consensus import messages
from mosaik.consensus.effects import Accepted, Effects, EventKind, Refused, View
from mosaik.consensus.faults import corrupt_tail as suspect
from mosaik.consensus.faults import rollback as acked_positions
from mosaik.consensus.faults import volatile as lost
from mosaik.consensus.inputs import (
    Bonded,
    BootstrapGate,
    Fetched,
    Input,
    InTransit,
    Leave,
    Persisted,
    ReadRequest,
    Received,
    RecoveredState,
    Submit,
    TransferLeadership,
    Unbonded,
)
from mosaik.consensus.membership import bootstrap as genesis
from mosaik.consensus.membership import durability
from mosaik.consensus.membership import join as joining
from mosaik.consensus.membership import leave as leaving
from mosaik.consensus.membership import merge as histories
from mosaik.consensus.membership import reconfigure as changes
from mosaik.consensus.messages import AbandonedNotice, Envelope, Status, Target
from mosaik.consensus.parameters import Parameters
from mosaik.consensus.raft import election, readiness
from mosaik.consensus.raft import follower as following
from mosaik.consensus.raft import leader as replication
from mosaik.consensus.raft import read_index as reads
from mosaik.consensus.state import departures
from mosaik.consensus.state.core import GREETING, Core, status_of
from mosaik.consensus.state.peers import Neighbour
from mosaik.errors import CodecError
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.membership import Replica

__all__ = ["Consensus"]

#: Messages that speak within one history.
RAFT: Final = (
    messages.RequestVote,
    messages.RequestVoteReply,
    messages.AppendEntries,
    messages.AppendEntriesReply,
    messages.InstallSnapshot,
    messages.InstallSnapshotReply,
    messages.TimeoutNow,
    messages.ReadIndex,
    messages.ReadIndexReply,
    messages.JoinRequest,
    messages.LeaveRequest,
)

#: Who handles what. Looked up by the exact type, so that each message costs one dictionary access.
_HANDLERS: Final[dict[type, Callable[[Core, Replica, Any], None]]] = {
    messages.BootstrapRequest: genesis.on_propose,
    messages.BootstrapReply: genesis.on_propose_reply,
    messages.RequestVote: election.on_vote_request,
    messages.RequestVoteReply: election.on_vote_reply,
    messages.AppendEntries: following.on_append_entries,
    messages.AppendEntriesReply: replication.on_append_reply,
    messages.TimeoutNow: election.on_timeout_now,
    messages.ReadIndex: reads.on_read_index,
    messages.ReadIndexReply: reads.on_read_index_reply,
    messages.ClusterInfo: histories.on_cluster_info,
    messages.JoinRequest: changes.on_join_request,
    messages.JoinReply: joining.on_join_reply,
    messages.LeaveRequest: changes.on_leave_request,
    messages.LeaveReply: leaving.on_leave_reply,
    messages.RolledBack: acked_positions.on_rolled_back,
    messages.AbandonedNotice: histories.on_abandoned,
}


class Consensus:
    """One replica of one group, as a function of its inputs.

    Args:
        parameters: the numbers it runs by.
        recovered: what its store holds.
        rng: the only source of chance.
        now: a monotonic time in seconds; later calls never pass a lower one.
    """

    def __init__(
        self, parameters: Parameters, recovered: RecoveredState, rng: random.Random, now: float
    ) -> None:
        self._core = core = Core(parameters, recovered, rng, now)
        self._view: View | None = None
        if core.suspect:
            suspect.face(core, recovered)
        if core.configuration.voters == (core.me,):
            # Alone, there is nobody to wait for.
            core.election_due = core.now

    @property
    def view(self) -> View:
        """What the replica shows of itself now."""
        if self._view is None:
            self._view = self._look()
        return self._view

    def _look(self) -> View:
        core = self._core
        return View(
            term=core.term,
            leader=core.leader,
            is_leader=core.is_leader,
            commit_index=core.commit,
            applicable_index=min(core.commit, core.log.stable),
            last_index=core.log.last.index,
            last_term=core.log.last.term,
            cluster_id=core.cluster_id,
            bootstrapped=0 < core.summary.bootstrapped <= core.commit,
            online=core.is_leader or (core.online and core.leader is not None),
            configuration=core.configuration,
            role=core.standing.value,
            lost=core.lost,
            quarantined=core.quarantine,
            catch_up_index=core.catch_up_index,
            is_voter=readiness.is_committed_voter(core),
            bootstrap_progress=genesis.waiting(core) if core.pristine else None,
        )

    @property
    def replica(self) -> Replica:
        """Who this replica is in its present life."""
        return self._core.me

    def entries(self, first: int, last: int) -> list[Entry[Any]] | None:
        """Entries from memory; None when some of them have left it and must be read from the store."""
        return self._core.log.entries(first, last)

    def step(self, inputs: Sequence[Input], now: float, wall_ms: int) -> Effects:
        """Handles what happened and says what to do about it.

        Args:
            inputs: what happened since the last step, in order.
            now: the monotonic time, seconds.
            wall_ms: the wall clock, milliseconds since 1970; for log time only (`mosaik.consensus.state.log_time`).

        Raises:
            InternalError: an invariant is broken; the replica must not be stepped again.
        """
        core = self._core
        self._view = None
        core.now = now
        core.wall_ms = max(wall_ms, 0)
        core.clock.tick(now, core.wall_ms)
        for item in inputs:
            _handle(core, item)
        _run_timers(core)
        _conclude(core)
        effects = core.finish()
        effects.deadline = _deadline(core)
        return effects


def _handle(core: Core, item: Input) -> None:
    match item:
        case Received():
            _receive(core, item.envelope)
        case Submit():
            _submit(core, item)
        case Persisted():
            core.persisted(item.sequence)
            following.acknowledge(core)
        case Fetched():
            if core.dissolve_fetch and item.first == core.dissolve_fetch:
                _dissolve_fetched(core, item)
            replication.on_fetched(core, item)
        case Bonded():
            core.neighbours[item.peer] = Neighbour(heard=core.now)
            departures.on_bonded(core, item.peer)
            # Asks, since a bond may be older than this core, and the other side has spoken on it long ago.
            core.send_peer(item.peer, status_of(core, asks=GREETING))
            _greet(core, item.peer)
        case Unbonded():
            core.neighbours.pop(item.peer, None)
            if item.goodbye:
                departures.on_goodbye(core, item.peer)
            if item.died and core.leader is not None and core.leader.peer == item.peer:
                election.leader_died(core)
        case InTransit():
            replication.on_busy(core, item.peer)
            if item.inbound:
                following.on_busy(core, item.peer)
        case ReadRequest():
            reads.on_read(core, item.token)
        case TransferLeadership():
            leaving.on_transfer(core, item)
        case Leave():
            leaving.on_leave(core, item)
        case BootstrapGate():
            genesis.on_gate(core, item)
        case _:
            assert_never(item)


def _greet(core: Core, peer: bytes) -> None:
    """A member that can be spoken to again is probed anew: what was under way is gone.

    Of one that was away when this leader was elected nothing is known: it is sent the last entry, since as a
    rule it lacks little.
    """
    for replica, progress in core.progress.items():
        if replica.peer == peer:
            progress.probe(progress.match + 1 if progress.match else core.log.last_index)
            progress.fetching = 0
            core.broadcast_due = True
            core.failed_heirs.pop(replica, None)  # perhaps it only started again


def _receive(core: Core, envelope: Envelope) -> None:
    sender, body = envelope.sender, envelope.body
    if sender.peer not in core.neighbours or sender.peer == core.me.peer:
        return
    if isinstance(body, Status):
        _on_status(core, envelope, body)
        return
    if core.quarantine:
        # The status itself is what a peer objects to: answering that too would go on for ever.
        if isinstance(body, messages.LeaveReply):
            leaving.on_leave_reply(core, sender, body)
        elif not isinstance(body, messages.RolledBack):
            core.send_peer(sender.peer, status_of(core))
        return
    if envelope.target.store and envelope.target != Target(core.me.store, core.me.incarnation):
        if isinstance(body, messages.BootstrapRequest):
            # It cites an earlier life of this store: that is answered with a proof.
            genesis.on_propose(core, sender, body)
        else:
            core.send_peer(sender.peer, status_of(core))
        return
    if isinstance(body, RAFT) and envelope.cluster_id != core.cluster_id:
        into = core.abandoned.get(envelope.cluster_id)
        if into is not None:
            core.send_peer(sender.peer, AbandonedNotice(envelope.cluster_id, into))
        core.send_peer(sender.peer, status_of(core))
        return
    leaves = isinstance(body, messages.LeaveRequest)
    if isinstance(body, RAFT) and acked_positions.doubtful(core, sender) and not leaves:
        # Nothing that it says is counted and nothing that it asks is granted, but to go: it may lack what it
        # confirmed. It is wrong to doubt it if an old status came late; then it says so.
        acked_positions.object_to(core, sender)
        return
    handler = _HANDLERS.get(type(body))
    if handler is not None:
        handler(core, sender, body)


def _on_status(core: Core, envelope: Envelope, status: Status) -> None:
    neighbour = core.neighbours[envelope.sender.peer]
    known = neighbour.replica
    neighbour.status, neighbour.heard = status, core.now
    neighbour.replica = envelope.sender
    neighbour.cluster_id = envelope.cluster_id
    neighbour.echo = status.echo or neighbour.echo
    genesis.on_status(core, envelope.sender, status)
    if status.nonce:
        core.send_peer(envelope.sender.peer, status_of(core, echo=status.nonce))
    acked_positions.check(core, envelope.sender, status, envelope.cluster_id)
    into = core.abandoned.get(envelope.cluster_id)
    if into is not None:
        core.send_peer(envelope.sender.peer, AbandonedNotice(envelope.cluster_id, into))
    for cluster_id, onward in status.abandoned:
        histories.on_abandoned(core, envelope.sender, AbandonedNotice(cluster_id, onward))
    if core.attempt is not None and not core.bootstrapped and known != envelope.sender:
        genesis.propose_to_all(core)
    departures.on_status(core, status)
    if known is None:
        departures.on_return(core, envelope.sender, envelope.cluster_id, status)
    lost.consider(core)
    changes.next_change(core)  # whoever came back as somebody new may be gone again in a moment


def _submit(core: Core, submit: Submit) -> None:
    if not core.is_leader:
        core.answer(Refused(submit.token, core.leader, "this replica does not lead"))
    elif core.fenced:
        core.answer(Refused(submit.token, None, "the history is being dissolved"))
    elif not core.established or (
        # An only voter leads at once. If its disk fails before it knows the term, the term comes again, and
        # another command would stand where the first one was accepted.
        core.configuration.voters == (core.me,) and not reads.term_is_committed(core)
    ):
        # A moment at most, or the attempt fails and with it everything that waits here.
        core.submitted_early.append(submit)
    elif core.transfer_target is not None:
        core.answer(Refused(submit.token, None, "leadership is being handed over"))
    else:
        try:
            first = core.append(EntryKind.COMMAND, list(submit.payloads))
        except CodecError as error:
            core.answer(Refused(submit.token, core.leader, str(error)))
            return
        core.answer(Accepted(submit.token, first, core.term, len(submit.payloads)))


def _resubmit(core: Core) -> None:
    """The history is founded, or leadership is lost: what was submitted early gets its answer."""
    waiting, core.submitted_early = core.submitted_early, []
    for submit in waiting:
        _submit(core, submit)


def _dissolve_fetched(core: Core, fetched: Fetched) -> None:
    core.dissolve_fetch = 0
    for entry in fetched.entries:
        committed = entry.index == core.summary.abandon <= core.commit
        if committed and entry.kind is EntryKind.ABANDON:
            histories.end(core, entry.payload)


def _run_timers(core: Core) -> None:
    if core.quarantine:
        core.election_due = float("inf")
        leaving.tick(core)  # what was asked of it before has to have an answer
        return
    lost.tick(core)
    genesis.tick(core)
    joining.tick(core)
    election.arm(core)
    election.tick(core)
    election.renew(core)
    replication.heartbeat(core)
    leaving.tick(core)


def _conclude(core: Core) -> None:
    """What the inputs of one step made necessary together."""
    if core.is_leader:
        replication.advance_commit(core)
        if core.removing:
            changes.next_change(core)  # what that waits for may have been answered
        if core.established or core.fenced:
            _resubmit(core)
        reads.start(core)
        if core.broadcast_due:
            replication.broadcast(core)
    else:
        core.broadcast_due = False
        _resubmit(core)
        reads.fail_all(core, "leadership was lost before the read could be confirmed")
        leaving.hand_over(core)
    reads.fail_remote(core, "the leader changed before the read was answered")
    histories.apply_dissolve(core)
    readiness.fix_target(core)
    durability.report_mismatch(core)
    if jump := core.clock.check():
        core.report(EventKind.CLOCK_JUMP, jump)


def _deadline(core: Core) -> float:
    """When something may be due without any input."""
    p = core.parameters
    due = min(core.election_due, core.heartbeat_due, core.transfer_deadline)
    waiting = (
        bool(core.leave_tokens)
        or bool(core.remote_removals)
        or core.pristine
        or not core.bootstrapped
        or core.configuration.find(core.me) is None
    )
    if waiting:
        due = min(due, core.now + p.heartbeat_interval / 2)
    elif not core.is_leader:
        # Somebody removed while away is spoken to by nobody: it has to wake up by itself to notice.
        silent = core.included + p.bootstrap_timeout
        due = min(due, silent if silent > core.now else core.now + p.heartbeat_interval / 2)
    if core.loss is not None:
        due = min(due, core.loss.due)
    if core.pristine:
        if core.quiet_until > core.now:
            due = min(due, core.quiet_until)
        if core.eligible_since is not None:
            rank_step = max(p.election_timeout, 1e-3)
            passed = max(0.0, core.now - core.eligible_since)
            due = min(due, core.eligible_since + (passed // rank_step + 1) * rank_step)
    return max(due, core.now + 1e-4) if due <= core.now else due
