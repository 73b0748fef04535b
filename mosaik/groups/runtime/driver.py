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
from mosaik.groups.bonds.bond import Arriving, Bond, Bonds, Ending, Heard
from mosaik.groups.bonds.wire import (
    Forward,
    ForwardAccepted,
    ForwardRefused,
    Lack,
    Lent,
    Listening,
    Raft,
)
from mosaik.groups.config import GroupConfig
from mosaik.groups.results import Pending
from mosaik.groups.runtime.apply import Applier
from mosaik.groups.runtime.bootstrap_guard import BootstrapGuard
from mosaik.groups.runtime.command_codec import Commands
from mosaik.groups.runtime.forwarding import Ingress
from mosaik.groups.runtime.log.io import Attachment, Disk
from mosaik.groups.runtime.log.repair_fetch import Loans
from mosaik.groups.runtime.proposals import Leadership, Pipeline
from mosaik.groups.runtime.reads import Reads
from mosaik.groups.when import Publisher, State
from mosaik.machines.machine import StateMachine
from mosaik.primitives.entry import Entry
from mosaik.primitives.ids import PeerId

__all__ = ["Replica"]

log = logging.getLogger("mosaik.groups")

Answer = Accepted | Refused | ReadReady | Done

#: Bytes of entries that are verified in one turn of the event loop: what the largest message carries.
_STEP_BYTES: Final = 32 * 1024


class Replica:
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
        state: State,
        *,
        broken: Callable[[StorageError], None],
        fatal: Callable[[MosaikError], None],
        left: Callable[[], None],
    ) -> None:
        self.peer = peer
        self._name = str(config)
        self._bonds = bonds
        self._publisher = Publisher(self._name, state)
        self.loans: Final = Loans(bonds, lambda: self.view is not None and self.view.last_index > 0)
        self._broken = broken
        self._fatal = fatal
        self._left = left
        self.applier = Applier(machine, config.group_id, self.landed, self._guarded)
        self.commands = Commands(machine)
        self.pipeline = Pipeline(self, config.consensus.forward_timeout)
        self._loop = asyncio.get_running_loop()
        self.reads = Reads(machine.query, config.consensus.query_timeout, self._loop.call_soon)
        self._core: Consensus | None = None
        self._log: Attachment | None = None
        self._inbox: list[Input] = []
        self._scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = float("inf")
        #: When the core has something to do, if nothing happens until then.
        self._core_due = float("inf")
        self._answers: dict[int, Callable[[Answer], None]] = {}
        self._next_token = 1
        self._ingress = Ingress(self.commands.check)
        #: Requests whose outcome nobody can tell once the core is gone.
        self._asked: set[Pending[Done | Refused]] = set()
        #: The one that the core before this one belonged to.
        self._history = b""
        self.guard: BootstrapGuard | None = None
        """Decides whether the replica may bootstrap while it has no log."""
        self._gate = BootstrapGate()
        self.view: View | None = None
        """What consensus showed after the last step; None while there is none."""

    # -- the core comes and goes --------------------------------------------------------------------

    def attach(self, core: Consensus, disk: Disk) -> None:
        """Runs this core over this log from now on."""
        if self._history and (self._history != core.view.cluster_id or not core.view.last_index):
            # Entries of another history have the same indices, and may have the same terms: none is told from
            # another. And one without entries may be given up, whatever its leader has accepted of ours.
            self.pipeline.lose_all("the store was opened again without the history it was given in")
            self.reads.refuse_all("the store was opened again without its history")
        self._core = core
        self._gate = BootstrapGate()
        self._log = Attachment(
            self._name,
            disk,
            self._loop,
            persisted=lambda sequence: self._push(Persisted(sequence)),
            stuck=self._stuck,
            broken=self._broken,
        )
        self._inbox = [Bonded(bond.remote) for bond in self._bonds]
        self.view = core.view
        self._core_due = float("-inf")  # its first step says when the next one is due
        self.applier.attach(self)
        self.wake()

    def detach(self) -> None:
        """Stops leading, voting and acknowledging at once; nothing that is under way counts."""
        if self._log is not None:
            self._log.end()
        if self.view is not None:
            self._history = self.view.cluster_id
        self._core = self._log = self.view = self.loans.read_for_repair = None
        self._core_due = float("inf")
        self._inbox = []
        self.applier.detach()
        asked, self._asked = self._asked, set()
        for pending in asked:
            if not pending.done():
                pending.set_exception(
                    OutcomeUnknown("the store failed before the answer came; it may still happen")
                )
        answers, self._answers = self._answers, {}
        for token, answer in answers.items():
            answer(Refused(token, None, "the store failed and is being opened again"))
        self._publisher.hide()
        self.wake()

    def stop(self, error: Callable[[], GroupTerminated]) -> None:
        """Ends for good; everybody who waits gets the error."""
        asked, self._asked = self._asked, set()
        for pending in asked:
            if not pending.done():
                pending.set_exception(error())
        self.detach()
        self.applier.stop()
        if self._timer is not None:
            self._timer.cancel()
        self.pipeline.raise_all(error)
        self.reads.raise_all(error)

    # -- what happens -------------------------------------------------------------------------------

    def _push(self, item: Input) -> None:
        self._inbox.append(item)
        self.wake()

    def wake(self) -> None:
        """There is something to do in the next turn."""
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._turn)

    def named(self) -> Iterable[PeerId]:
        """The peers that the newest configuration names as members; none while the log is not open."""
        members = self.view.configuration.members if self.view is not None else ()
        return [PeerId.from_bytes(member.replica.peer) for member in members]

    def bonded(self, bond: Bond) -> None:
        """A member can be spoken to."""
        self._push(Bonded(bond.remote))

    def unbonded(self, bond: Bond, ending: Ending) -> None:
        """A member cannot be spoken to any more."""
        if ending.departed:
            self.pipeline.departed(bond.remote)
        self.pipeline.unreachable(bond.remote)
        self._push(Unbonded(bond.remote, ending.died, ending.goodbye))

    def received(self, bond: Bond, message: Heard) -> None:
        """A member said something."""
        if isinstance(message, Raft):
            envelope = message.envelope
            if envelope.sender.peer != bond.remote:
                raise ProtocolViolation(f"{bond.remote.short} speaks for {envelope.sender}")
            if self._core is not None:
                self._push(Received(envelope))
        elif isinstance(message, Forward):
            self._ingress.arrived(bond, message)
            self.wake()
        elif isinstance(message, ForwardAccepted):
            self._accepted(bond.remote, message.token, message.first, message.term)
        elif isinstance(message, ForwardRefused):
            self.pipeline.refused(bond.remote, message.token, message.reason, retry=message.retry)
            self.wake()
        elif isinstance(message, Listening | Arriving):
            self.pipeline.busy(bond.remote)
            self._push(InTransit(bond.remote, inbound=isinstance(message, Arriving)))
        elif isinstance(message, Lack | Lent):
            self.loans.received(bond, message)

    def ask(self, request: Callable[[int], TransferLeadership | Leave]) -> Pending[Done | Refused]:
        """Asks the core for something that takes its time."""
        pending: Pending[Done | Refused] = Pending(loop=self._loop)

        def answered(answer: Answer) -> None:
            if not pending.done() and isinstance(answer, Done | Refused):
                pending.set_result(answer)

        if self._core is None:
            pending.set_result(Refused(0, None, "the store is being opened"))
        else:
            self._asked.add(pending)
            pending.add_done_callback(self._asked.discard)
            self._push(request(self._token(answered)))
        return pending

    def unanswered(self) -> list[Pending[Any]]:
        """What the callers of this node's open commands and strong queries wait for."""
        waiting = [*(call.pending for call in self.pipeline.calls()), *self.reads.unanswered()]
        return [pending for pending in waiting if not pending.done()]

    def _token(self, answered: Callable[[Answer], None]) -> int:
        token = self._next_token
        self._next_token += 1
        self._answers[token] = answered
        return token

    # -- one turn -----------------------------------------------------------------------------------

    def _turn(self) -> None:
        self._scheduled = False
        # If the loop was held up, it first has to read what arrived meanwhile; the timer comes after that.
        if self._loop.time() < self._timer_at:
            self._guarded(self._step)

    def _guarded(self, work: Callable[[], None]) -> None:
        """Runs what belongs to this replica; an error of it ends the group, and not only this turn."""
        try:
            work()
        except MosaikError as error:
            self._fatal(error)
        except BaseException as error:  # Ctrl-C, too, may come at any place
            # A core, or a driver, that stopped halfway must not go on: nobody knows what it would do.
            self._answers = {}  # some of it may have been sent: nothing is certainly not done
            end = InternalError(f"interrupted, or a bug in mosaik: {error!r}")
            end.__cause__ = error
            self._fatal(end)
            if not isinstance(error, Exception):  # Ctrl-C, which is for whoever runs the loop
                raise
            log.exception("%s: ended by a bug in mosaik; please report it", self._name)

    def _step(self) -> None:
        began, now, wall_ms = time.perf_counter(), self._loop.time(), time.time_ns() // 1_000_000
        self.reads.expire(now)
        leadership = self._leadership()
        self._gather(leadership, now)
        core, opened = self._core, self._log
        # A turn that only hands commands to another node has nothing to ask consensus.
        if core is not None and opened is not None and (self._inbox or now >= self._core_due):
            inputs = self._with_gate(self._take_inbox())
            effects = core.step(inputs, now, wall_ms)
            self._core_due = effects.deadline
            self._carry_out(core, opened, effects)
            if self.guard is not None:
                self.guard.stepped(core.view)
            before, leadership = leadership, self._leadership()
            if leadership != before and self.pipeline.queued:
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

    def _leadership(self) -> Leadership | None:
        view = self.view
        if view is None or view.leader is None:
            return None
        return Leadership(view.leader.peer, view.term, view.cluster_id)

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

    def _gather(self, leadership: Leadership | None, now: float) -> None:
        """Turns calls and forwarded commands into inputs."""
        no_room = self._log.no_room if self._log is not None else ""
        if self._ingress.waiting:
            accepts = self.view is not None and self.view.is_leader and not no_room
            for bond, forward in self._ingress.admit(leadership if accepts else None):
                self._submit_for(bond, forward)
            if self._ingress.waiting:
                self.wake()
        if self.pipeline.advance(leadership, now, no_room):
            self.wake()
        if self.reads.due(leadership) <= now:
            if self._core is None:
                self.reads.refuse_asked("the store is being opened")
            else:
                token = self._token(self._read_answered)
                self.reads.gather(token, now, leadership)
                self._inbox.append(ReadRequest(token))

    def _submit_for(self, bond: Bond, forward: Forward) -> None:
        def answered(answer: Answer) -> None:
            if isinstance(answer, Accepted | Refused):
                self._ingress.answer(bond, forward.token, answer)

        self._inbox.append(Submit(self._token(answered), forward.payloads))

    def dispatch(self, leadership: Leadership, token: int, payloads: Sequence[bytes]) -> bool:
        """Hands a flight of this node's own commands to the leader: this node, or another."""
        if leadership.peer != self.peer:
            bond = self._bonds.get(leadership.peer)
            if bond is None or bond.is_terminated:
                return False
            bond.send(Forward(token, leadership.cluster_id, leadership.term, tuple(payloads)))
            return True

        def answered(answer: Answer) -> None:
            if isinstance(answer, Accepted):
                self._accepted(self.peer, token, answer.first, answer.term)
            elif isinstance(answer, Refused):
                self.pipeline.refused(self.peer, token, answer.reason, retry=True)
                self.wake()

        self._inbox.append(Submit(self._token(answered), payloads))
        return True

    def _accepted(self, leader: PeerId, token: int, first: int, term: int) -> None:
        self.pipeline.accepted(leader, token, first, term, self.applier.applied)
        self.wake()  # there may be room for the next flight

    def _read_answered(self, answer: Answer) -> None:
        if isinstance(answer, ReadReady):
            self.reads.ready(answer.token, answer.index, self.applier.applied)
        elif isinstance(answer, Refused):
            self.reads.refused(answer.token, answer.reason)

    def _arm(self, deadline: float) -> None:
        # A timer that fires early costs one idle step; one that is moved each turn costs every turn.
        if deadline >= self._timer_at:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = deadline
        self._timer = self._loop.call_at(deadline, self._due)

    def _due(self) -> None:
        self._timer, self._timer_at = None, float("inf")
        if not self._scheduled:
            self._turn()

    # -- carrying out -------------------------------------------------------------------------------

    def _carry_out(self, core: Consensus, opened: Attachment, effects: Effects) -> None:
        if effects.reset_machine:
            self._restarted(effects.events)
        for event in effects.events:
            self._publisher.heard(event)
            if event.kind is EventKind.LEFT:
                self._left()
        # Before anything is sent or written: `Pipeline.departed` relies on that.
        for answer in effects.results:
            answered = self._answers.pop(answer.token, None)
            if answered is not None:
                answered(answer)
        if effects.send:
            self._send(effects)
        if effects.write is not None:
            # Links flush in the loop's next round. The thread would get the interpreter first, and the
            # others their entries a good deal later.
            self._loop.call_soon(opened.write, effects.write)
        for fetch in effects.fetch:
            self._fetch(opened, fetch)
        view = self.view = core.view
        self._publisher.show(view, writable=not opened.no_room)

    def _send(self, effects: Effects) -> None:
        get = self._bonds.get
        for outgoing in effects.send:
            bond = get(outgoing.peer)
            if bond is not None:
                bond.send(Raft(outgoing.envelope))

    def _restarted(self, events: Sequence[Event]) -> None:
        """This replica's life in a history is over; it is empty again."""
        self.reads.refuse_all("the history ended")  # the next one counts its entries anew
        if any(event.kind is EventKind.CLUSTER_LOST for event in events):
            self.pipeline.raise_all(lambda: ClusterLost("this node's history ended in flight"))
        else:
            # It was given up or dissolved, which happens only to one that never held a command
            # (docs/explanation/membership.md).
            self.pipeline.discard(
                "this node found no leader to join, or its newly bootstrapped cluster was abandoned; "
                "it keeps looking for the group"
            )
        self.start_over()

    def start_over(self) -> None:
        """Empties the machine, to apply the log from its start."""
        self.reads.emptied()
        self.applier.restart()
        self._publisher.emptied()

    def landed(self, entries: Sequence[Entry[Any]], results: Sequence[Any]) -> None:
        """The state machine has applied these entries."""
        self.pipeline.landed(entries, results)
        index = entries[-1].index
        self.reads.applied(index)
        self._publisher.applied(index)
        if self.pipeline.queued:
            self.wake()

    # -- the disk -----------------------------------------------------------------------------------

    def _stuck(self) -> None:
        """The store takes no writes: tells callers, and lets somebody lead who has room.

        Until there is room nothing is applied here either, so callers are told instead of kept waiting.
        """
        self.wake()
        if self.view is not None:
            self._publisher.show(self.view, writable=False)
            if self.view.is_leader:
                self._push(TransferLeadership(self._token(lambda answer: None)))

    def _fetch(self, opened: Attachment, fetch: Fetch) -> None:
        def found(entries: list[Entry[Any]]) -> None:
            self._push(Fetched(fetch.first, entries))

        opened.read(fetch.first, fetch.last, fetch.limit, found)

    def entries(self, first: int, last: int) -> list[Entry[Any]] | None:
        """Entries from the core's memory, for the applier."""
        return self._core.entries(first, last) if self._core is not None else None

    def fetch(
        self, first: int, last: int, limit: int, done: Callable[[list[Entry[Any]]], None]
    ) -> None:
        """Entries from the store, for the applier."""

        def found(entries: list[Entry[Any]]) -> None:
            if entries:
                done(entries)
            else:
                self._broken(CorruptEntry(first, "it was committed and is not in the store"))

        if self._log is not None:
            self._log.read(first, last, limit, found)
