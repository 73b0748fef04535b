"""Runs consensus: collects what happened, steps once, and carries out what the step asks for.

Theory of operation
-------------------
Everything that happens to a replica (a frame, a finished write, a call, a timer) becomes an input in
one list. The first of them schedules one *turn* of the event loop's next round; the turn hands all that
gathered until then to one `Consensus.step`. Commands that were given together therefore share one
entry run, one message to each follower and one synced write, and no timer is needed for that.

The step's effects are carried out in the order in which they may become visible: answers first, so
that a flight's index is known before its entries can be applied; then messages (those that must wait
for the write are held back inside the core); then the write; then whatever may be applied.

The core may be taken away (`detach`, after a failed write) and a new one put in its place, rebuilt from
the store. What callers wait for and what was applied stays: outcomes are read off the log, whoever
brings it.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from mosaik.consensus import (
    Accepted,
    Bonded,
    BootstrapGate,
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
    Submit,
    TransferLeadership,
    Unbonded,
    View,
)
from mosaik.consensus.messages import AppendEntries
from mosaik.errors import (
    ClusterLost,
    CorruptEntry,
    GroupTerminated,
    InternalError,
    MosaikError,
    OutcomeUnknown,
    ProtocolViolation,
    StorageError,
)
from mosaik.groups.bonds.bond import Bond, BondEvent, Bonds, BondTermination, PartialMessage
from mosaik.groups.bonds.wire import (
    Forward,
    ForwardAccepted,
    ForwardRefused,
    Raft,
    Receiving,
    RepairRequest,
    RepairResponse,
)
from mosaik.groups.config import GroupConfig
from mosaik.groups.results import Pending
from mosaik.groups.runtime.apply import Applier
from mosaik.groups.runtime.bootstrap_guard import BootstrapGuard
from mosaik.groups.runtime.command_codec import CommandCodec
from mosaik.groups.runtime.forwarding import ForwardQueue
from mosaik.groups.runtime.log.io import AsyncLog, LogIO
from mosaik.groups.runtime.log.repair_fetch import RepairFetcher
from mosaik.groups.runtime.proposals import LeaderTerm, ProposalPipeline
from mosaik.groups.runtime.reads import ReadQueue
from mosaik.groups.runtime.state import GroupState, StatePublisher
from mosaik.machines.machine import StateMachine
from mosaik.primitives.entry import Entry
from mosaik.primitives.ids import PeerId

__all__ = ["Driver"]

log = logging.getLogger("mosaik.groups")

_Reply = Accepted | Refused | ReadReady | Done

#: Bytes of entries that are verified in one turn of the event loop: what the largest message carries.
_STEP_BYTES: Final = 32 * 1024


class Driver:
    """One group's replica on this node, as the rest of `mosaik.groups` sees it.

    Args:
        peer: this node.
        config: the group.
        machine: what it replicates.
        bonds: where messages go.
        state: is kept up to date.
        broken: is called when the store fails, with the error.
        fatal: is called when the group cannot go on, with the error.
        left: is called when this replica was removed at its own request.
    """

    def __init__(
        self,
        peer: PeerId,
        config: GroupConfig,
        machine: StateMachine[Any, Any, Any],
        bonds: Bonds,
        state: GroupState,
        *,
        on_storage_error: Callable[[StorageError], None],
        on_fatal: Callable[[MosaikError], None],
        on_left: Callable[[], None],
    ) -> None:
        self.peer = peer
        self._name = str(config)
        self._bonds = bonds
        self._publisher = StatePublisher(self._name, state)
        self.repair_fetcher: Final = RepairFetcher(
            bonds, lambda: self.view is not None and self.view.last_index > 0
        )
        self._on_storage_error = on_storage_error
        self._on_fatal = on_fatal
        self._on_left = on_left
        self.applier = Applier(machine, config.group_id, self.on_applied, self._run_guarded)
        self.codec = CommandCodec(machine)
        self.pipeline = ProposalPipeline(self, config.consensus.forward_timeout)
        self._loop = asyncio.get_running_loop()
        self.reads = ReadQueue(machine.query, config.consensus.query_timeout, self._loop.call_soon)
        self._core: Consensus | None = None
        self._log: LogIO | None = None
        self._inbox: list[Input] = []
        self._scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = float("inf")
        #: When the core has something to do, if nothing happens until then.
        self._core_due = float("inf")
        self._reply_handlers: dict[int, Callable[[_Reply], None]] = {}
        self._next_token = 1
        self._forwarded = ForwardQueue(self.codec.check)
        #: Requests whose outcome nobody can tell once the core is gone.
        self._pending_changes: set[Pending[Done | Refused]] = set()
        #: The one that the core before this one belonged to.
        self._previous_cluster_id = b""
        self.guard: BootstrapGuard | None = None
        """Decides whether the replica may bootstrap while it has no log."""
        self._gate = BootstrapGate()
        self.view: View | None = None
        """What consensus showed after the last step; None while there is none."""

    # -- the core comes and goes --------------------------------------------------------------------

    def attach(self, core: Consensus, disk: AsyncLog) -> None:
        """Runs this core over this log from now on."""
        if self._previous_cluster_id and (
            self._previous_cluster_id != core.view.cluster_id or not core.view.last_index
        ):
            # Entries of another history have the same indices, and may have the same terms: none is told from
            # another. And one without entries may be given up, whatever its leader has accepted of ours.
            self.pipeline.mark_all_unknown(
                "the store was opened again without the history it was given in"
            )
            self.reads.reject_all("the store was opened again without its history")
        self._core = core
        self._gate = BootstrapGate()
        self._log = LogIO(
            self._name,
            disk,
            self._loop,
            on_persisted=lambda sequence: self._push(Persisted(sequence)),
            on_blocked=self._on_write_blocked,
            on_error=self._on_storage_error,
        )
        self._inbox = [Bonded(bond.remote) for bond in self._bonds]
        self.view = core.view
        self._core_due = float("-inf")  # its first step says when the next one is due
        self.applier.attach(self)
        self.wake()

    def detach(self) -> None:
        """Stops leading, voting and acknowledging at once; nothing that is under way counts."""
        if self._log is not None:
            self._log.detach()
        if self.view is not None:
            self._previous_cluster_id = self.view.cluster_id
        self._core = self._log = self.view = self.repair_fetcher.reader = None
        self._core_due = float("inf")
        self._inbox = []
        self.applier.detach()
        changes, self._pending_changes = self._pending_changes, set()
        for pending in changes:
            if not pending.done():
                pending.set_exception(
                    OutcomeUnknown("the store failed before the answer came; it may still happen")
                )
        handlers, self._reply_handlers = self._reply_handlers, {}
        for token, on_reply in handlers.items():
            on_reply(Refused(token, None, "the store failed and is being opened again"))
        self._publisher.on_detached()
        self.wake()

    def stop(self, error: Callable[[], GroupTerminated]) -> None:
        """Ends for good; everybody who waits gets the error."""
        changes, self._pending_changes = self._pending_changes, set()
        for pending in changes:
            if not pending.done():
                pending.set_exception(error())
        self.detach()
        self.applier.stop()
        if self._timer is not None:
            self._timer.cancel()
        self.pipeline.fail_all(error)
        self.reads.fail_all(error)

    # -- what happens -------------------------------------------------------------------------------

    def _push(self, item: Input) -> None:
        self._inbox.append(item)
        self.wake()

    def wake(self) -> None:
        """There is something to do in the next turn."""
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._turn)

    def member_peers(self) -> Iterable[PeerId]:
        """The peers that the newest configuration names as members; none while the log is not open."""
        members = self.view.configuration.members if self.view is not None else ()
        return [PeerId.from_bytes(member.replica.peer) for member in members]

    def on_bonded(self, bond: Bond) -> None:
        """A member can be spoken to."""
        self._push(Bonded(bond.remote))

    def on_unbonded(self, bond: Bond, termination: BondTermination) -> None:
        """A member cannot be spoken to any more."""
        if termination.departed:
            self.pipeline.on_goodbye(bond.remote)
        self.pipeline.on_disconnected(bond.remote)
        self._push(Unbonded(bond.remote, termination.died, termination.is_graceful))

    def on_message(self, bond: Bond, message: BondEvent) -> None:
        """A member said something."""
        if isinstance(message, Raft):
            envelope = message.envelope
            if envelope.sender.peer != bond.remote:
                raise ProtocolViolation(f"{bond.remote.short} speaks for {envelope.sender}")
            if self._core is not None:
                self._push(Received(envelope))
        elif isinstance(message, Forward):
            self._forwarded.add(bond, message)
            self.wake()
        elif isinstance(message, ForwardAccepted):
            self._on_accepted(bond.remote, message.token, message.first, message.term)
        elif isinstance(message, ForwardRefused):
            self.pipeline.on_refused(
                bond.remote, message.token, message.reason, retry=message.retry
            )
            self.wake()
        elif isinstance(message, Receiving | PartialMessage):
            self.pipeline.on_partial_message(bond.remote)
            self._push(InTransit(bond.remote, inbound=isinstance(message, PartialMessage)))
        elif isinstance(message, RepairRequest | RepairResponse):
            self.repair_fetcher.on_message(bond, message)

    def request_change(
        self, request: Callable[[int], TransferLeadership | Leave]
    ) -> Pending[Done | Refused]:
        """Asks the core for something that takes its time."""
        pending: Pending[Done | Refused] = Pending(loop=self._loop)

        def on_reply(answer: _Reply) -> None:
            if not pending.done() and isinstance(answer, Done | Refused):
                pending.set_result(answer)

        if self._core is None:
            pending.set_result(Refused(0, None, "the store is being opened"))
        else:
            self._pending_changes.add(pending)
            pending.add_done_callback(self._pending_changes.discard)
            self._push(request(self._register(on_reply)))
        return pending

    def pending_results(self) -> list[Pending[Any]]:
        """What the callers of this node's open commands and strong queries wait for."""
        waiting = [
            *(request.pending for request in self.pipeline.requests()),
            *self.reads.pending_results(),
        ]
        return [pending for pending in waiting if not pending.done()]

    def _register(self, on_reply: Callable[[_Reply], None]) -> int:
        token = self._next_token
        self._next_token += 1
        self._reply_handlers[token] = on_reply
        return token

    # -- one turn -----------------------------------------------------------------------------------

    def _turn(self) -> None:
        self._scheduled = False
        # If the loop was held up, it first has to read what arrived meanwhile; the timer comes after that.
        if self._loop.time() < self._timer_at:
            self._run_guarded(self._step)

    def _run_guarded(self, work: Callable[[], None]) -> None:
        """Runs what belongs to this replica; an error of it ends the group, and not only this turn."""
        try:
            work()
        except MosaikError as error:
            self._on_fatal(error)
        except BaseException as error:  # Ctrl-C, too, may come at any place
            # A core, or a driver, that stopped halfway must not go on: nobody knows what it would do.
            self._reply_handlers = {}  # some of it may have been sent: nothing is certainly not done
            end = InternalError(f"interrupted, or a bug in mosaik: {error!r}")
            end.__cause__ = error
            self._on_fatal(end)
            if not isinstance(error, Exception):  # Ctrl-C, which is for whoever runs the loop
                raise
            log.exception("%s: ended by a bug in mosaik; please report it", self._name)

    def _step(self) -> None:
        began, now, wall_ms = time.perf_counter(), self._loop.time(), time.time_ns() // 1_000_000
        self.reads.expire(now)
        leadership = self._leadership()
        self._collect_inputs(leadership, now)
        core, log_io = self._core, self._log
        # A turn that only hands commands to another node has nothing to ask consensus.
        if core is not None and log_io is not None and (self._inbox or now >= self._core_due):
            inputs = self._with_gate(self._take_inbox())
            effects = core.step(inputs, now, wall_ms)
            self._core_due = effects.deadline
            self._perform_effects(core, log_io, effects)
            if self.guard is not None:
                self.guard.after_step(core.view)
            before, leadership = leadership, self._leadership()
            if leadership != before and self.pipeline.has_queued:
                self.wake()
        apply_at = self.pipeline.apply_from(leadership, now)
        if apply_at > now:
            self._arm(apply_at)
        elif self.view is not None:
            self.applier.advance(self.view.applicable_index, began)
        read_at = self.reads.due(leadership)
        if read_at <= now:
            self.wake()
        else:
            self._arm(read_at)
        self._arm(min(self._core_due, self.pipeline.deadline, self.reads.deadline))

    def _leadership(self) -> LeaderTerm | None:
        view = self.view
        if view is None or view.leader is None:
            return None
        return LeaderTerm(view.leader.peer, view.term, view.cluster_id)

    def _with_gate(self, inputs: list[Input]) -> list[Input]:
        """Puts a changed gate first, so that a replica without a log never acts on an old one."""
        if self.guard is None or self.view is None or self.view.cluster_id:
            return inputs
        before, self._gate = self._gate, self.guard.gate()
        return inputs if self._gate == before else [self._gate, *inputs]

    def _take_inbox(self) -> list[Input]:
        """What this turn handles: all that is there, unless it is so much that it would stall."""
        inbox, size = self._inbox, 0
        for count, item in enumerate(inbox):
            if isinstance(item, Received) and isinstance(item.envelope.body, AppendEntries):
                size += len(item.envelope.body.entries)
            if size > _STEP_BYTES and count:
                self._inbox = inbox[count:]
                self.wake()
                return inbox[:count]
        self._inbox = []
        return inbox

    def _collect_inputs(self, leadership: LeaderTerm | None, now: float) -> None:
        """Turns calls and forwarded commands into inputs."""
        write_error = self._log.write_error if self._log is not None else ""
        if self._forwarded.has_queued:
            accepts = self.view is not None and self.view.is_leader and not write_error
            for bond, forward in self._forwarded.admit(leadership if accepts else None):
                self._submit_forwarded(bond, forward)
            if self._forwarded.has_queued:
                self.wake()
        if self.pipeline.advance(leadership, now, write_error):
            self.wake()
        if self.reads.due(leadership) <= now:
            if self._core is None:
                self.reads.reject_queued("the store is being opened")
            else:
                token = self._register(self._on_read_reply)
                self.reads.start_round(token, now, leadership)
                self._inbox.append(ReadRequest(token))

    def _submit_forwarded(self, bond: Bond, forward: Forward) -> None:
        def on_reply(answer: _Reply) -> None:
            if isinstance(answer, Accepted | Refused):
                self._forwarded.reply(bond, forward.token, answer)

        self._inbox.append(Submit(self._register(on_reply), forward.payloads))

    def dispatch(self, leadership: LeaderTerm, token: int, payloads: Sequence[bytes]) -> bool:
        """Hands a flight of this node's own commands to the leader: this node, or another."""
        if leadership.peer != self.peer:
            bond = self._bonds.get(leadership.peer)
            if bond is None or bond.is_terminated:
                return False
            bond.send(Forward(token, leadership.cluster_id, leadership.term, tuple(payloads)))
            return True

        def on_reply(answer: _Reply) -> None:
            if isinstance(answer, Accepted):
                self._on_accepted(self.peer, token, answer.first, answer.term)
            elif isinstance(answer, Refused):
                self.pipeline.on_refused(self.peer, token, answer.reason, retry=True)
                self.wake()

        self._inbox.append(Submit(self._register(on_reply), payloads))
        return True

    def _on_accepted(self, leader: PeerId, token: int, first: int, term: int) -> None:
        self.pipeline.on_accepted(leader, token, first, term, self.applier.applied)
        self.wake()  # there may be room for the next flight

    def _on_read_reply(self, answer: _Reply) -> None:
        if isinstance(answer, ReadReady):
            self.reads.on_confirmed(answer.token, answer.index, self.applier.applied)
        elif isinstance(answer, Refused):
            self.reads.on_refused(answer.token, answer.reason)

    def _arm(self, deadline: float) -> None:
        # A timer that fires early costs one idle step; one that is moved each turn costs every turn.
        if deadline >= self._timer_at:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = deadline
        self._timer = self._loop.call_at(deadline, self._on_timer)

    def _on_timer(self) -> None:
        self._timer, self._timer_at = None, float("inf")
        if not self._scheduled:
            self._turn()

    # -- carrying out -------------------------------------------------------------------------------

    def _perform_effects(self, core: Consensus, log_io: LogIO, effects: Effects) -> None:
        if effects.reset_machine:
            self._on_cluster_ended(effects.events)
        for event in effects.events:
            self._publisher.on_event(event)
            if event.kind is EventKind.LEFT:
                self._on_left()
        # Before anything is sent or written: `ProposalPipeline.on_goodbye` relies on that.
        for answer in effects.results:
            on_reply = self._reply_handlers.pop(answer.token, None)
            if on_reply is not None:
                on_reply(answer)
        if effects.send:
            self._send(effects)
        if effects.write is not None:
            # Links flush in the loop's next round. The thread would get the interpreter first, and the
            # others their entries a good deal later.
            self._loop.call_soon(log_io.write, effects.write)
        for fetch in effects.fetch:
            self._fetch(log_io, fetch)
        view = self.view = core.view
        self._publisher.publish(view, writable=not log_io.write_error)

    def _send(self, effects: Effects) -> None:
        get = self._bonds.get
        for outgoing in effects.send:
            bond = get(outgoing.peer)
            if bond is not None:
                bond.send(Raft(outgoing.envelope))

    def _on_cluster_ended(self, events: Sequence[Event]) -> None:
        """This replica's life in a history is over; it is empty again."""
        self.reads.reject_all("the history ended")  # the next one counts its entries anew
        if any(event.kind is EventKind.CLUSTER_LOST for event in events):
            self.pipeline.fail_all(lambda: ClusterLost("this node's history ended in flight"))
        else:
            # It was given up or dissolved, which happens only to one that never held a command
            # (docs/explanation/membership.md).
            self.pipeline.reject_all(
                "this node found no leader to join, or its newly bootstrapped cluster was abandoned; "
                "it keeps looking for the group"
            )
        self.reset_machine()

    def reset_machine(self) -> None:
        """Empties the machine, to apply the log from its start."""
        self.reads.on_machine_reset()
        self.applier.restart()
        self._publisher.on_machine_reset()

    def on_applied(self, entries: Sequence[Entry[Any]], results: Sequence[Any]) -> None:
        """The state machine has applied these entries."""
        self.pipeline.on_applied(entries, results)
        index = entries[-1].index
        self.reads.on_applied(index)
        self._publisher.on_applied(index)
        if self.pipeline.has_queued:
            self.wake()

    # -- the disk -----------------------------------------------------------------------------------

    def _on_write_blocked(self) -> None:
        """The store takes no writes: tells callers, and lets somebody lead who has room.

        Until there is room nothing is applied here either, so callers are told instead of kept waiting.
        """
        self.wake()
        if self.view is not None:
            self._publisher.publish(self.view, writable=False)
            if self.view.is_leader:
                self._push(TransferLeadership(self._register(lambda answer: None)))

    def _fetch(self, log_io: LogIO, fetch: Fetch) -> None:
        def on_entries(entries: list[Entry[Any]]) -> None:
            self._push(Fetched(fetch.first, entries))

        log_io.read(fetch.first, fetch.last, fetch.limit, on_entries)

    def entries(self, first: int, last: int) -> list[Entry[Any]] | None:
        """Entries from the core's memory, for the applier."""
        return self._core.entries(first, last) if self._core is not None else None

    def fetch(
        self, first: int, last: int, limit: int, done: Callable[[list[Entry[Any]]], None]
    ) -> None:
        """Entries from the store, for the applier."""

        def on_entries(entries: list[Entry[Any]]) -> None:
            if entries:
                done(entries)
            else:
                self._on_storage_error(
                    CorruptEntry(first, "it was committed and is not in the store")
                )

        if self._log is not None:
            self._log.read(first, last, limit, on_entries)
