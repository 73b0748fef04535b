"""The driver of the consensus core: it collects inputs, steps the core and performs the effects.

Theory of operation
-------------------
Every event (a message, a completed write, a request) becomes an input in one inbox. The first input
schedules a *turn* for the next iteration of the event loop. The turn passes everything that has
accumulated to one `Consensus.step`. Commands that are submitted together therefore share one
message per follower and one synced write, without a batching timer.

The effects of a step are performed in a fixed order:

1. Replies to proposals, so that a batch's index is known before its entries can be applied.
2. Messages. The core itself holds back those that must wait for the write.
3. The write.
4. Applying committed entries, unless a snapshot must be restored first. See `Applier.advance_later`.

A turn does only what its inputs call for. It looks at the queues of commands and queries only while
they hold something. The rest is *housekeeping*: snapshots, machine versions, settings and the
published status. It runs after a step that was not routine (`mosaik.consensus.steady`), after
`Driver.wake`, while the node catches up, and otherwise with a step about once per heartbeat.

After a failed write, the core is detached and a new one, rebuilt from the store, is attached.
Pending requests and the applied state survive that, because the outcome of a command is read from
the log and not from the core.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf
from typing import Any, Final

from msgspec.structs import replace

from mosaik.consensus import (
    Accepted,
    Bonded,
    BootstrapGate,
    ChangeSettings,
    Compact,
    Consensus,
    Done,
    Effects,
    Event,
    EventKind,
    Fetch,
    Fetched,
    Input,
    InTransit,
    Leave,
    Persisted,
    ReadReady,
    ReadRequest,
    Received,
    Refused,
    Resumed,
    SnapshotReceived,
    Submit,
    TransferLeadership,
    Unbonded,
    View,
    WriteRefused,
)
from mosaik.consensus.messages import AppendEntries
from mosaik.errors import (
    ClusterLost,
    GroupTerminated,
    InternalError,
    MosaikError,
    OutcomeUnknown,
    ProtocolViolation,
    StorageError,
)
from mosaik.groups.bonds.bond import Bond, BondEvent, BondTable, BondTermination, PartialMessage
from mosaik.groups.bonds.bootstrap_guard import BootstrapGuard
from mosaik.groups.bonds.peering import Peering
from mosaik.groups.bonds.quiescence import Quiescence
from mosaik.groups.bonds.wire import (
    Forward,
    ForwardAccepted,
    ForwardRefused,
    Quiesce,
    Raft,
    Receiving,
    RepairRequest,
    RepairResponse,
    SnapshotMessage,
    SnapshotPoint,
    StateDigest,
    UpgradeRequest,
    Wake,
)
from mosaik.groups.config import ConsensusConfig, GroupConfig
from mosaik.groups.results import Pending
from mosaik.groups.runtime.activity import Activity
from mosaik.groups.runtime.campaigns import Campaigns
from mosaik.groups.runtime.log.io import AsyncLog, LogIO
from mosaik.groups.runtime.log.repair_fetch import RepairFetcher
from mosaik.groups.runtime.log.source import LogSource
from mosaik.groups.runtime.machine.apply import Applier
from mosaik.groups.runtime.machine.timers import LeaderClock
from mosaik.groups.runtime.machine.versions.manager import VersionManager
from mosaik.groups.runtime.machine.watchers import Watchers
from mosaik.groups.runtime.requests.command_codec import CommandCodec
from mosaik.groups.runtime.requests.forwarding import ForwardQueue, can_admit
from mosaik.groups.runtime.requests.proposals import LeaderTerm, ProposalPipeline
from mosaik.groups.runtime.requests.reads import ReadQueue
from mosaik.groups.runtime.requests.request import ExecuteCalls, Outcomes, Request
from mosaik.groups.runtime.snapshots.digests import StateDigests
from mosaik.groups.runtime.snapshots.manager import SnapshotManager
from mosaik.groups.runtime.snapshots.policy import SnapshotPolicy
from mosaik.groups.runtime.snapshots.resume import ResumePoint
from mosaik.groups.runtime.snapshots.transfer import SnapshotTransfers
from mosaik.groups.runtime.state import GroupState, StatePublisher
from mosaik.groups.runtime.turns import Turns
from mosaik.machines.state_machine import StateMachine, internals_of
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.primitives.ids import PeerId
from mosaik.primitives.membership import GroupSettings, Timeouts

log = logging.getLogger("mosaik.groups")

_Reply = Accepted | Refused | ReadReady | Done

#: The bytes of entries to verify in one turn, which is what four of the largest regular messages hold.
_STEP_BYTES: Final = 128 * 1024


class Driver:
    """The driver of one group's replica on this node.

    Args:
        peer: This node's id.
        config: The group's identity and parameters.
        machine: The state machine.
        bonds: The connections to the other members.
        state: The observable state, which the driver keeps current.
        policy: The node's snapshot policy.
        peering: What the groups of this node share.
        on_storage_error: Called when the store fails.
        on_fatal: Called when the group cannot continue.
        on_left: Called when this replica has been removed at its own request.
    """

    def __init__(
        self,
        peer: PeerId,
        config: GroupConfig,
        machine: StateMachine[Any, Any, Any],
        bonds: BondTable,
        state: GroupState,
        *,
        policy: SnapshotPolicy,
        peering: Peering,
        on_storage_error: Callable[[StorageError], None],
        on_fatal: Callable[[MosaikError], None],
        on_left: Callable[[], None],
    ) -> None:
        self.peer = peer
        self._name = str(config)
        self._bonds = bonds
        self._declared = config.consensus
        self.consensus: ConsensusConfig = config.consensus
        """The consensus parameters in force."""
        #: The recorded settings and the core's timeouts, from which `consensus` was derived.
        self._settings: tuple[GroupSettings | None, Timeouts | None] = (None, None)
        self.activity: Final = Activity(config.group_id)
        self._publisher = StatePublisher(self.activity, state)
        self.repair_fetcher: Final = RepairFetcher(
            bonds,
            lambda: self.view is not None and self.view.last_index > 0,
            lambda: self.view.pruned_index if self.view is not None else 0,
        )
        self._on_storage_error = on_storage_error
        self._on_fatal = on_fatal
        self._on_left = on_left
        self.applier = Applier(machine, config.group_id, self.on_applied, self._run_guarded)
        self.digests: Final = StateDigests(self._name, peer, machine, policy, bonds, self.wake)
        self.snapshots: Final = SnapshotManager(
            self._name, policy, machine, self.applier, self.digests, self, on_fatal
        )
        self.transfers: Final = SnapshotTransfers(
            self._name, config.consensus, bonds, self.snapshots, self, on_fatal
        )
        self.codec = CommandCodec(machine)
        self.pipeline = ProposalPipeline(self, config.consensus.forward_timeout, self.activity)
        self._loop = asyncio.get_running_loop()
        self._turns: Final = Turns(self._loop, lambda: self._run_guarded(self._step))
        self.quiescence: Final = Quiescence(bonds, peering, self._turns.request, self._expire)
        self._campaigns = Campaigns(peer, bonds.contains_peer, peering.elections, self._expire)
        self.versions: Final = VersionManager(
            machine, bonds, self, auto_upgrade=config.consensus.auto_upgrade
        )
        self.reads = ReadQueue(
            self.versions.gate.query, config.consensus.query_timeout, self._loop.call_soon
        )
        self.watchers: Final = Watchers(machine, self.catch_up)
        self._machine_timers: Final = internals_of(machine).leader_timers
        #: Runs the machine's timers while this node is the leader.
        self._clock: LeaderClock | None = None
        self._core: Consensus | None = None
        self._log: LogIO | None = None
        self._source: LogSource
        self._inbox: list[Input] = []
        #: The time of the core's next timer, and from when on a turn includes housekeeping.
        self._core_due, self._housekeeping_due = inf, -inf
        #: False only if no command or query is queued or in flight.
        self._has_requests = False
        self._leadership: LeaderTerm | None = None
        self._reply_handlers: dict[int, Callable[[_Reply], None]] = {}
        self._next_token = 1
        self._forwarded = ForwardQueue(self.codec.check_all, self.versions.check_forwarded)
        #: Pending transfers and removals. Their outcome is unknown if the core is detached.
        self._pending_changes: set[Pending[Done | Refused]] = set()
        #: The cluster id of the core that was detached last.
        self.previous_cluster_id = b""
        self.guard: BootstrapGuard | None = None
        """Decides whether the replica may bootstrap while it has no log."""
        self._gate = BootstrapGate()
        self.view: View | None = None
        """The core's state after its last step, or None while no core is attached."""

    # -- attaching and detaching the core -----------------------------------------------------------

    def attach(self, core: Consensus, async_log: AsyncLog) -> None:
        """Start driving ``core`` over an open log."""
        if self.previous_cluster_id and (
            self.previous_cluster_id != core.view.cluster_id or not core.view.last_index
        ):
            # Another cluster reuses indices and terms, so its entries cannot be told from this
            # node's commands. A replica with an empty log may still abandon its cluster, even if
            # the leader has accepted its commands. Either way, the log no longer decides their outcome.
            self.pipeline.mark_all_unknown(
                "the store was reopened without the log that the command was proposed to"
            )
            self.reads.reject_all("the store was reopened without its log")
        self._core = core
        self._gate = BootstrapGate()
        self._log = LogIO(
            self.activity,
            async_log,
            self._loop,
            on_persisted=lambda sequence: self._push(Persisted(sequence)),
            on_refused=lambda sequence: self._push(WriteRefused(sequence)),
            free_space=self.snapshots.free_space,
            on_blocked=self._on_write_blocked,
            on_error=self._on_storage_error,
        )
        self._inbox = [Bonded(bond.remote) for bond in self._bonds]
        self.view = core.view
        self._follow_leader(core.view)
        self._follow_settings(core.view)
        self._source = LogSource(core, self._log, self._on_storage_error)
        self._core_due = -inf  # Step at once; the step returns the next deadline.
        self.applier.attach(self._source)
        self.snapshots.poll()
        self.wake()

    def detach(self) -> None:
        """Drop the core, which stops leading, voting and acknowledging at once. Ignore its pending I/O."""
        if self._log is not None:
            self._log.detach()
        if self.view is not None:
            self.previous_cluster_id = self.view.cluster_id
        self._core = self._log = self.view = self.repair_fetcher.reader = self._leadership = None
        self._core_due = inf
        self._inbox = []
        self.quiescence.on_detached()
        self._campaigns.leave()
        self.applier.detach()
        self.snapshots.detach()
        self.transfers.cancel()
        self._stop_clock()
        changes, self._pending_changes = self._pending_changes, set()
        for pending in changes:
            if not pending.done():
                pending.set_exception(
                    OutcomeUnknown(
                        "the store failed before the request completed; it may still happen"
                    )
                )
        handlers, self._reply_handlers = self._reply_handlers, {}
        for token, on_reply in handlers.items():
            on_reply(Refused(token, None, "the store failed and is being reopened"))
        self._publisher.on_detached()
        self.wake()

    def stop(self, error: Callable[[], GroupTerminated]) -> None:
        """Stop permanently, and fail every pending request with ``error()``."""
        changes, self._pending_changes = self._pending_changes, set()
        for pending in changes:
            if not pending.done():
                pending.set_exception(error())
        self.snapshots.detach(error)
        self.detach()
        self.applier.stop()
        self._turns.cancel_timer()
        self.pipeline.fail_all(error)
        self.reads.fail_all(error)
        self.watchers.stop(error)

    # -- inputs -------------------------------------------------------------------------------------

    def _push(self, item: Input) -> None:
        self._inbox.append(item)
        self._turns.request()

    def propose(self, request: Request) -> None:
        """Queue this node's commands. Raise `Offline` if the queue is full."""
        self.versions.gate.submit(request, self.pipeline, self.reads)
        self.on_request()

    def propose_each(
        self,
        payloads: Sequence[bytes],
        report: Callable[[Outcomes], None],
        can_defer: Callable[[], bool] | None = None,
    ) -> None:
        """Queue valid commands that each have their own outcome, without a future per command.

        ``report`` receives every outcome once, in spans, possibly before this method returns. It is
        called within a turn, so it must not raise or propose. See also `Request.can_defer`.
        """
        self.versions.gate.submit_each(payloads, report, can_defer, self.pipeline, self.reads)
        self.on_request()

    def append_version(self, record: bytes, on_refused: Callable[[], None]) -> None:
        """Ask the core to append a ``VERSION`` entry."""
        token = self._register(lambda reply: on_refused() if isinstance(reply, Refused) else None)
        self._push(Submit(token, [record], EntryKind.VERSION))

    def submit(self, item: Compact | SnapshotReceived) -> None:
        """Pass a durable snapshot to the core. It may make room for a refused write."""
        self._push(item)
        if self._log is not None:
            self._log.retry()

    def change_settings(self, change: ChangeSettings) -> None:
        """Pass a change of the settings to the core, if there is one."""
        if self._core is not None:
            self._push(change)

    def on_request(self) -> None:
        """Schedule a turn for a command or query that was just queued."""
        self._has_requests = True
        self._turns.request()

    def wake(self) -> None:
        """Schedule a turn that looks at everything, including housekeeping."""
        self._housekeeping_due = -inf
        self.on_request()

    def _expire(self) -> None:
        """Schedule a turn that steps the core even without an input."""
        self._core_due = inf if self._core is None else -inf
        self.wake()

    @property
    def retain_index(self) -> int:
        """The lowest index that a bonded member still needs from this leader, or 0."""
        return self._core.retain_index if self._core is not None else 0

    def member_peers(self) -> Iterable[PeerId]:
        """Return the members of the latest configuration, or nothing while the log is not open."""
        members = self.view.configuration.members if self.view is not None else ()
        return [PeerId.from_bytes(member.replica.peer) for member in members]

    def on_bonded(self, bond: Bond) -> None:
        """Tell the core that a peer is connected."""
        if self._settings[1] is not None:
            bond.reconfigure(self.consensus)
        self._publisher.on_bonded(bond)
        self._push(Bonded(bond.remote))

    def on_unbonded(self, bond: Bond, termination: BondTermination) -> None:
        """Tell the pipeline and the core that a peer is disconnected."""
        if termination.departed:
            self.pipeline.on_goodbye(bond.remote)
        self.pipeline.on_disconnected(bond.remote)
        self.transfers.on_unbonded(bond)
        self.digests.on_unbonded(bond)
        self._publisher.on_unbonded(bond, termination)
        self._inbox.append(Unbonded(bond.remote, termination.died, termination.is_graceful))
        self.quiescence.on_peer_lost(bond.remote, self.consensus)

    def on_message(self, bond: Bond, message: BondEvent) -> None:
        """Route a peer's message to the component that handles it."""
        if isinstance(message, Raft):
            envelope = message.envelope
            if envelope.sender.peer != bond.remote:
                raise ProtocolViolation(
                    f"{bond.remote.short} sent a message in the name of {envelope.sender}"
                )
            if self._core is not None and not self.quiescence.is_late_reply(envelope, self.view):
                self._push(Received(envelope))
        elif isinstance(message, Forward):
            self._forwarded.add(bond, message)
            self.on_request()
        elif isinstance(message, ForwardAccepted):
            self._on_accepted(bond.remote, message.token, message.first, message.term)
        elif isinstance(message, ForwardRefused):
            self.pipeline.on_refused(
                bond.remote, message.token, message.reason, retry=message.retry
            )
            self._turns.request()
        elif isinstance(message, Receiving | PartialMessage):
            self.pipeline.on_partial_message(bond.remote)
            self._push(InTransit(bond.remote, inbound=isinstance(message, PartialMessage)))
        elif isinstance(message, RepairRequest | RepairResponse):
            self.repair_fetcher.on_message(bond, message)
        elif isinstance(message, SnapshotMessage):
            self.transfers.on_message(bond, message)
        elif isinstance(message, UpgradeRequest):
            self.versions.poll(is_requested=True)
        elif isinstance(message, SnapshotPoint | StateDigest):
            self.digests.on_message(bond, message)
        elif isinstance(message, Quiesce | Wake):
            self.quiescence.on_message(bond, message)

    def request_change(
        self, request: Callable[[int], TransferLeadership | Leave]
    ) -> Pending[Done | Refused]:
        """Submit a leadership transfer or a removal to the core, and return a future for its result."""
        pending: Pending[Done | Refused] = Pending(loop=self._loop)

        def on_reply(result: _Reply) -> None:
            if not pending.done() and isinstance(result, Done | Refused):
                pending.set_result(result)

        if self._core is None:
            pending.set_result(Refused(0, None, "the store is being opened"))
        else:
            self._pending_changes.add(pending)
            pending.add_done_callback(self._pending_changes.discard)
            self._push(request(self._register(on_reply)))
        return pending

    def catch_up(self) -> Pending[int]:
        """Return a future for the applied index, once that covers all earlier commits."""
        pending: Pending[int] = Pending(loop=self._loop)
        self.reads.catch_up(pending)
        self.on_request()
        return pending

    def pending_results(self) -> list[Pending[Any]]:
        """Return the futures of this node's unfinished commands and strong queries."""
        waiting = [
            *(each for request in self.pipeline.requests() for each in request.futures),
            *self.reads.pending_results(),
        ]
        return [pending for pending in waiting if not pending.done()]

    def _register(self, on_reply: Callable[[_Reply], None]) -> int:
        token = self._next_token
        self._next_token += 1
        self._reply_handlers[token] = on_reply
        return token

    # -- one turn -----------------------------------------------------------------------------------

    def _run_guarded(self, work: Callable[[], None]) -> None:
        """Run ``work``, and end the group if it raises."""
        try:
            work()
        except MosaikError as error:
            self._on_fatal(error)
        except BaseException as error:  # KeyboardInterrupt can be raised anywhere too.
            # A core or driver that was interrupted halfway is in an unknown state and must stop.
            # Its proposals may have been sent, so they must not be reported as rejected.
            self._reply_handlers = {}
            end = InternalError(f"interrupted, or a bug in mosaik: {error!r}")
            end.__cause__ = error
            self._on_fatal(end)
            if not isinstance(error, Exception):  # Pass KeyboardInterrupt on to the loop's owner.
                raise
            log.exception("%s: ended by a bug in mosaik; please report it", self._name)

    def _step(self) -> None:
        turn_start, now = time.perf_counter(), self._loop.time()
        if self._has_requests and not self.quiescence.is_queued:
            self._collect_inputs(self._leadership, now)
        core, log_io, keeps_house = self._core, self._log, now >= self._housekeeping_due
        has_sent = has_written = False
        # A turn that only forwards commands to another node does not need a step.
        if core is not None and log_io is not None and (self._inbox or now >= self._core_due):
            inputs = self._take_inbox()
            if keeps_house:
                self.versions.require_compatible(core.view)
                inputs = self._with_gate(inputs)
            if self.quiescence.is_quiescent:
                inputs = [self.quiescence.resume(), *inputs]
            elif self._campaigns.is_waiting:
                inputs = [Resumed(()), *inputs]
            effects = core.step(inputs, now, time.time_ns() // 1_000_000)
            self._core_due = effects.deadline
            has_sent, has_written = bool(effects.send), effects.write is not None
            keeps_house = keeps_house or not effects.is_routine
            self._perform_effects(log_io, effects)
            if keeps_house:
                self._follow_view(core.view, log_io, effects, now)
            elif core.view is not self.view:
                self.view = core.view
                self._publisher.on_progress(core.view)
        if keeps_house:
            self.versions.poll()
            self.snapshots.poll()
            self._update_clock()
        apply_at = self.pipeline.apply_from(self._leadership, now) if self._has_requests else now
        if apply_at > now:
            self._turns.request_by(apply_at)
        elif self.view is not None and self.view.applicable_index > self.applier.applied:
            target = self.digests.limit(self.view.applicable_index)
            if keeps_house or not (has_sent or has_written):
                self.applier.advance(target, turn_start)
            else:
                self.applier.advance_later(target, may_skip=has_written and not self._has_requests)
        if self._has_requests:
            self._schedule_requests(now)
        if self._clock is not None:
            self._turns.request_by(self._clock.poll())
        if now >= self.quiescence.check_at:
            idle_core = None if self._inbox else self._core
            self._core_due = self.quiescence.check(idle_core, self.consensus, now) or self._core_due
        if self._core_due < self._turns.timer_at:
            self._turns.request_by(self._core_due)

    def _schedule_requests(self, now: float) -> None:
        """Schedule the next turn that the unfinished commands and queries need."""
        has_commands, has_reads = not self.pipeline.is_idle, not self.reads.is_idle
        has_forwarded = self._forwarded.has_queued
        self._has_requests = has_commands or has_reads or has_forwarded
        if has_commands:
            self._turns.request_by(self.pipeline.deadline)
        if has_forwarded and can_admit(self._core, self._log):
            self._turns.request()
        read_at = self.reads.due(self._leadership) if has_reads else inf
        if read_at <= now:
            self._turns.request()
        elif has_reads:
            self._turns.request_by(min(read_at, self.reads.deadline))

    def _update_clock(self) -> None:
        """Run the machine's timers if this node is the leader, from the start in each new term."""
        view, timers = self.view, self._machine_timers
        if timers is None or view is None or not view.is_leader or self.applier.is_suspended:
            self._stop_clock()
        elif self._clock is None or self._clock.term != view.term:
            self._clock = LeaderClock(timers, view.term, self._propose)

    def _stop_clock(self) -> None:
        if self._clock is not None:
            self._clock.stop()
            self._clock = None

    def _propose(self, command: Any) -> Pending[Any]:
        pending: Pending[Any] = Pending(loop=self._loop)
        self.propose(ExecuteCalls(command, self.codec.encode_checked(command), pending))
        return pending

    def _with_gate(self, inputs: list[Input]) -> list[Input]:
        """Prepend the bootstrap gate if it changed, so that the core never acts on a stale one."""
        if self.guard is None or self.view is None or self.view.cluster_id:
            return inputs
        gate = replace(self.guard.gate(), record=self.versions.activation.initial_record())
        before, self._gate = self._gate, gate
        return inputs if self._gate == before else [self._gate, *inputs]

    def _take_inbox(self) -> list[Input]:
        """Take this turn's inputs. Leave the rest if verifying their entries would stall the loop."""
        inbox, size = self._inbox, 0
        for count, item in enumerate(inbox if len(inbox) > 1 else ()):
            if isinstance(item, Received) and isinstance(item.envelope.body, AppendEntries):
                size += len(item.envelope.body.entries)
            if size > _STEP_BYTES and count:
                self._inbox = inbox[count:]
                self._turns.request()
                return inbox[:count]
        self._inbox = []
        return inbox

    def _collect_inputs(self, leadership: LeaderTerm | None, now: float) -> None:
        """Turn local commands, forwarded commands and strong queries into inputs."""
        write_error = self._log.write_error if self._log is not None else ""
        accepts = self.view is not None and self.view.is_leader and not write_error
        has_reads, has_forwarded = not self.reads.is_idle, self._forwarded.has_queued
        if has_reads:
            self.reads.expire(now)
        # A forwarded command must not overtake those that were deferred before it arrived.
        if not self.pipeline.is_idle and self.pipeline.advance(
            leadership, now, write_error, may_defer=accepts and not has_forwarded
        ):
            self._turns.request()
        if has_forwarded and can_admit(self._core, self._log):
            for bond, forward in self._forwarded.admit(leadership if accepts else None):
                self._submit_forwarded(bond, forward)
        if has_reads and self.reads.due(leadership) <= now:
            if self._core is None:
                self.reads.reject_queued("the store is being opened")
            else:
                token = self._register(self._on_read_reply)
                self.reads.start_round(token, now, leadership)
                self._inbox.append(ReadRequest(token))

    def _submit_forwarded(self, bond: Bond, forward: Forward) -> None:
        def on_reply(result: _Reply) -> None:
            if isinstance(result, Accepted | Refused):
                self._forwarded.reply(bond, forward.token, result)

        self._inbox.append(Submit(self._register(on_reply), forward.payloads, is_forwarded=True))

    def dispatch(self, leadership: LeaderTerm, token: int, payloads: Sequence[bytes]) -> bool:
        """Send a batch to the leader, which may be this node. Return False if it is unreachable."""
        if leadership.peer != self.peer:
            bond = self._bonds.get(leadership.peer)
            if bond is None or bond.is_terminated:
                return False
            bond.send(Forward(token, leadership.cluster_id, leadership.term, tuple(payloads)))
            return True

        def on_reply(result: _Reply) -> None:
            if isinstance(result, Accepted):
                self._on_accepted(self.peer, token, result.first, result.term)
            elif isinstance(result, Refused):
                self.pipeline.on_refused(self.peer, token, result.reason, retry=True)
                self._turns.request()

        self._inbox.append(Submit(self._register(on_reply), payloads))
        return True

    def _on_accepted(self, leader: PeerId, token: int, first: int, term: int) -> None:
        self.pipeline.on_accepted(leader, token, first, term, self.applier.applied)
        if self.pipeline.has_queued:
            self._turns.request()  # The next batch may now fit the in-flight limits.

    def _on_read_reply(self, result: _Reply) -> None:
        if isinstance(result, ReadReady):
            self.reads.on_confirmed(result.token, result.index, self.applier.applied)
        elif isinstance(result, Refused):
            self.reads.on_refused(result.token, result.reason)

    # -- effects ------------------------------------------------------------------------------------

    def _perform_effects(self, log_io: LogIO, effects: Effects) -> None:
        if effects.reset_machine:
            self._on_cluster_ended(effects.events)
        for event in effects.events:
            self._publisher.on_event(event)
            if event.kind is EventKind.LEFT:
                self._on_left()
        # Reply before anything is sent or written. `ProposalPipeline.on_goodbye` relies on this order.
        for result in effects.results:
            on_reply = self._reply_handlers.pop(result.token, None)
            if on_reply is not None:
                on_reply(result)
        if effects.send:
            self._bonds.send(effects.send)
        if effects.write is not None:
            self._source.on_write(effects.write.batch)
            # Defer the write until the links have flushed, in the next iteration of the loop.
            # Otherwise the writer thread takes the GIL first and delays the messages.
            self._loop.call_soon(log_io.write, effects.write)
        for fetch in effects.fetch:
            log_io.read(fetch.first, fetch.last, fetch.limit, partial(self._on_fetched, fetch))

    def _follow_view(self, view: View, log_io: LogIO, effects: Effects, now: float) -> None:
        """Pass on everything that a step may have changed, and set the time of the next housekeeping."""
        self.view = view
        is_steady = 0 < view.catch_up_index <= self.applier.applied and not log_io.blocker
        self._housekeeping_due = now + self.consensus.heartbeat_interval / 2 if is_steady else -inf
        self._follow_leader(view)
        self._follow_settings(view)
        self._publisher.publish(view, write_blocker=log_io.blocker)
        self.transfers.after_step(view)
        if effects.download is not None:
            self.transfers.on_offer(effects.download.peer, effects.download.snapshot)
        if self.guard is not None:
            self.guard.after_step(view)
            if not view.cluster_id or not (view.leader or self._campaigns.has_quorum(view)):
                self._core_due = max(self._core_due, self.guard.next_poll(now))
        if self._campaigns.must_wait(view, self.consensus.election_timeout):
            self._core_due = inf

    def _follow_leader(self, view: View) -> None:
        before, leader = self._leadership, view.leader
        self._leadership = LeaderTerm(leader.peer, view.term, view.cluster_id) if leader else None
        if self._leadership != before and self.pipeline.has_queued:
            self._turns.request()

    def _follow_settings(self, view: View) -> None:
        """Give the rest of the runtime the settings that the core has put into force."""
        settings, timeouts = view.configuration.settings, view.timeouts
        if (settings, timeouts) == self._settings:
            return
        self._settings = settings, timeouts
        recorded = replace(settings or self._declared.settings(), timeouts=timeouts)
        previous, self.consensus = self.consensus, self._declared.with_settings(recorded)
        if self.consensus.settings().timeouts == previous.settings().timeouts:
            return
        log.info("%s: in force: %s", self._name, self.consensus.settings().timeouts)
        self.pipeline.timeout = self.consensus.forward_timeout
        self.reads.timeout = self.consensus.query_timeout
        self.transfers.config = self.consensus
        for bond in self._bonds:
            bond.reconfigure(self.consensus)

    def _on_cluster_ended(self, events: Sequence[Event]) -> None:
        """Fail pending requests and reset the machine, because the replica has discarded its log."""
        self.reads.reject_all("the cluster ended")  # The next cluster reuses the indices.
        if any(event.kind is EventKind.CLUSTER_LOST for event in events):
            self.pipeline.fail_all(
                lambda: ClusterLost("the cluster was lost while the command was in flight")
            )
        else:
            # The cluster was abandoned, which happens only to a cluster that never held a command.
            self.pipeline.reject_all(
                "this node found no leader to join, or its newly bootstrapped cluster was abandoned; "
                "it keeps looking for the group"
            )
        self.reset_machine()

    def reset_machine(self) -> None:
        """Reset the state machine, so that the log is applied from its start."""
        self.reads.on_machine_reset()
        self.snapshots.on_machine_reset()
        if self.snapshots.is_restoring:
            self.applier.rewind()  # A thread may be using the machine. The next restore resets it.
        else:
            self.applier.restart()
        self._publisher.on_machine_reset()
        self._set_suspended(is_suspended=self.applier.is_suspended)
        self.reads.on_applied(0)

    def suspend_machine(self) -> None:
        """Stop applying and querying, because the machine is about to be restored."""
        self.applier.suspend()
        self._set_suspended(is_suspended=True)

    def _set_suspended(self, *, is_suspended: bool) -> None:
        self._housekeeping_due = -inf
        self.reads.is_suspended = is_suspended
        self.watchers.on_state_replaced(is_suspended=is_suspended)
        self._stop_clock()
        self._publisher.set_suspended(is_suspended=is_suspended)

    def resume_machine(self, point: ResumePoint, recorded: SnapshotRef | None) -> None:
        """Continue after the last command in the machine's own durable state."""
        self.applier.code.require(point.metadata.machine, "in the log")
        self.applier.resume(point.last, point.metadata, point.sessions)
        self.applier.applied_bytes += point.size
        self.snapshots.on_machine_resumed(recorded)
        self._publisher.on_committed(point.last.index)
        self.on_restored(point.last.index)

    def on_restored(self, index: int) -> None:
        """Resolve the commands and queries that were waiting for entries that a snapshot replaced."""
        self.pipeline.on_restored(index)
        self._publisher.on_restored(index, self.applier.version)
        self._set_suspended(is_suspended=False)
        self.reads.on_applied(index)

    def on_applied(self, first: int, term: int, results: Sequence[Any]) -> None:
        """Resolve the commands and queries that were waiting for these applied entries."""
        self.pipeline.on_applied(first, term, results)
        index = first + len(results) - 1
        self.reads.on_applied(index)
        self.watchers.on_applied()
        self._publisher.on_applied(index, self.applier.version)
        self.snapshots.on_applied()
        if self._clock is not None:
            self._turns.request_by(self._clock.poll())
        if self.pipeline.has_queued:
            self._turns.request()

    # -- the log ------------------------------------------------------------------------------------

    def _on_write_blocked(self, blocker: str) -> None:
        """Go offline and transfer leadership, because the store accepts no writes.

        Nothing can be applied until writes succeed again, so the next turn fails new commands
        instead of holding them.
        """
        self.wake()
        if self.view is not None:
            self._publisher.publish(self.view, write_blocker=blocker)
        self.resign()

    def resign(self) -> None:
        """Hand leadership to another voter, if this node is the leader."""
        if self.view is not None and self.view.is_leader:
            self._push(TransferLeadership(self._register(lambda result: None)))

    def _on_fetched(self, fetch: Fetch, entries: Sequence[Entry[Any]]) -> None:
        self._push(Fetched(fetch.first, entries))
