"""A replica's side: how far it may apply, and what it does when its machine raises."""

import asyncio
import logging
from itertools import chain
from math import inf
from typing import Final

from mosaik.consensus import Consensus, View
from mosaik.errors import ApplyError
from mosaik.groups.bonds.bond import Bond
from mosaik.groups.bonds.wire import (
    Clearance,
    ClearanceRequest,
    FailureMessage,
    Passed,
    Raised,
    Release,
)
from mosaik.groups.runtime.machine.apply import AnyMachine, Applier
from mosaik.groups.runtime.machine.failures.judge import Judge
from mosaik.groups.runtime.machine.failures.lookahead import Lookahead
from mosaik.groups.runtime.machine.failures.rebuild import can_rebuild
from mosaik.groups.runtime.port import CorePort
from mosaik.machines.calls import text_of
from mosaik.primitives.ids import short
from mosaik.primitives.membership import Replica

log = logging.getLogger("mosaik.groups")


class Failure:
    """An exception at this replica's first attempt at the entry ``index``, which awaits its verdict."""

    def __init__(self, error: ApplyError, overdue_at: float) -> None:
        self.error: Final = error
        self.index: Final = error.index
        self.message: Final = f"{type(error.__cause__).__name__}: {text_of(error.__cause__)}"
        self.overdue_at: Final = overdue_at
        self.is_overdue = False
        #: The last report of it on each bond.
        self.told: dict[Bond | None, Raised] = {}
        #: A peer is past the entry. If there is a verdict, it is at or before this index.
        self.decided_by = inf


class Failures:
    """The clearance of this replica, and the command at which it has stopped, if any."""

    def __init__(self, port: CorePort, machine: AnyMachine, applier: Applier) -> None:
        self._port = port
        self._applier = applier
        self._can_rebuild = can_rebuild(machine)
        self._loop = asyncio.get_running_loop()
        self.lookahead: Final = Lookahead(port.wake)
        applier.voids = self.lookahead.voids
        self.pending: Failure | None = None
        self._judge: Judge | None = None
        self._replica: Replica | None = None
        #: The highest index that an earlier process of this replica can have applied.
        self._inherited = 0
        #: The index before the last exception. The applier may have gone back to the start of its chunk.
        self._reached = 0
        #: The newest request for a clearance, the bond with its leader, and the reply.
        self._request: ClearanceRequest | None = None
        self._bond: Bond | None = None
        self._clearance: Clearance | None = None
        #: The term of the clearance once the log has been searched up to its horizon; otherwise 0.
        self._cleared_term = 0
        self._limit = 0
        #: Each peer's last report, and the time until which it waits for this replica to try too.
        self._inquiries: dict[Bond, tuple[Raised, float]] = {}

    def limit(self, view: View) -> int:
        """Return the index up to which entries may be applied now."""
        if view.term == self._cleared_term:
            self._limit = view.applicable_index if self.pending is None else self.pending.index - 1
        return min(self._limit, view.applicable_index)

    @property
    def awaits_clearance(self) -> bool:
        """True if a leader is within reach, and has yet to clear this replica."""
        leadership = self._port.leadership
        if leadership is None or not self._port.bonds.contains_peer(leadership.peer):
            return False
        return self._clearance is None or self._clearance.request.term != leadership.term

    @property
    def blockers(self) -> str:
        """Name the members that a verdict waits for. Only the leader knows them."""
        found = sorted(self._judge.blockers) if self._judge is not None else []
        return ", ".join(short(each.peer) for each in found) or "the leader"

    def on_raised(self, error: ApplyError) -> bool:
        """Stop at the command that raised. Return False if it cannot be voided."""
        if not self._can_rebuild or self.pending is not None or error.index <= self._inherited:
            return False
        self.pending = Failure(error, self._loop.time() + self._port.settings.election_timeout)
        self._limit = min(self._limit, error.index - 1)
        self._reached = max(self._reached, error.index - 1)
        extra = self._port.activity.log_fields("command_raised", index=error.index)
        message = "%s: the command at index %d raised an exception"
        log.error(message, self._port.name, error.index, exc_info=error.__cause__, extra=extra)
        self._port.wake()
        return True

    def on_restored(self) -> None:
        """Handle a snapshot that may have skipped entries."""
        if self.pending is not None and self.pending.index <= self._applier.applied:
            self.pending = None
            self.release()  # The leader believes that this replica has stopped.

    def on_reset(self) -> None:
        """Prepare to apply the log, which may be another cluster's, from its start."""
        self.release()
        self.pending = None
        self._limit = 0
        self._reached = 0
        self._inquiries.clear()
        self.lookahead.restart(0)

    def on_bonded(self, bond: Bond) -> None:
        """End a clearance that came over an earlier bond with this peer."""
        if self._bond is not None and self._bond.remote == bond.remote:
            self._drop_clearance()
        self._port.wake()

    def _drop_clearance(self) -> None:
        self._request = self._bond = self._clearance = None
        self._cleared_term = 0

    def release(self) -> None:
        """Apply nothing more until the next clearance, and tell the leader how far this replica got."""
        if self._clearance is None:
            return
        self._applier.hold()
        self._limit = self._applier.applied
        ceiling = max(self._inherited, self._reached, self._applier.applied)
        self._send(self._bond, Release(self._clearance.request, ceiling))
        self._drop_clearance()

    def _send(self, bond: Bond | None, message: FailureMessage) -> None:
        if bond is None:
            self.on_message(None, message)
        else:
            bond.send(message)

    def on_message(self, bond: Bond | None, message: FailureMessage) -> None:
        """Handle a message from a peer, or from this node if ``bond`` is None."""
        view, pending = self._port.view, self.pending
        self._port.wake()
        if isinstance(message, Clearance):
            if message.request == self._request and bond is self._bond:
                self._on_clearance(message)
        elif isinstance(message, Passed):
            if pending is not None and message.raised in pending.told.values():
                pending.decided_by = min(pending.decided_by, message.horizon)
        elif view is not None:
            self._on_report(bond, message, view)

    def _on_clearance(self, clearance: Clearance) -> None:
        self._clearance = clearance
        self._inherited = min(self._inherited, clearance.ceiling)
        if self.pending is not None:
            self.pending.told.pop(self._bond, None)

    def _on_report(
        self, bond: Bond | None, message: ClearanceRequest | Raised | Release, view: View
    ) -> None:
        request = message if isinstance(message, ClearanceRequest) else message.request
        judge, sender = self._judge, bond.remote if bond else self._port.peer
        if (request.cluster_id, request.replica.peer) != (view.cluster_id, sender):
            return
        if isinstance(message, Raised) and bond is not None:
            deadline = self._loop.time() + self._port.settings.heartbeat_interval
            self._inquiries[bond] = message, deadline
        if judge is None or judge.term != request.term:
            return
        if isinstance(message, Raised):
            judge.on_raised(bond, request.replica, message.index)
        elif isinstance(message, Release):
            judge.on_released(bond, request.replica, message.ceiling)
        else:
            judge.on_request(bond, request)

    def poll(self) -> None:
        """Do what is due. Raise `ApplyError` if a peer has applied the command that raised here."""
        port, core = self._port, self._port.core
        if core is None:
            self._judge = None
            self.lookahead.cancel_read()
            return
        view = core.view
        self._follow(core, view)
        self._answer_inquiries(view)
        self._request_clearance(core.replica, view)
        if self._judge is not None:
            self._judge.end_broken(view, self._applier.applied)
            if self.pending is not None and self._cleared_term == view.term:
                self._search(view)
                self._report(self.pending, view)
                self._decide(self._judge, self.pending, view)
            self._judge.grant(view)
        if self.pending is not None or view.term != self._cleared_term:
            self._search(view)
        self._release_if_removed(view)
        if self.pending is not None:
            self._await_verdict(self.pending, view)
        if self.pending or self._inquiries or view.term != self._cleared_term:
            port.housekeeping_due = -inf

    def _follow(self, core: Consensus, view: View) -> None:
        if core.replica != self._replica:
            self._replica = core.replica
            self._inherited = max(view.last_index, view.suspect_index)
            self._drop_clearance()
            self._judge = None
        if not view.is_leader:
            self._judge = None
        elif self._judge is None or self._judge.term != view.term:
            self._judge = Judge(self._port, view.term, core.term_start, self._on_clearance)
        if view.snapshot is not None and not self._applier.is_suspended:
            self.lookahead.forget(min(view.snapshot.last_included.index, self._applier.applied))

    def _request_clearance(self, replica: Replica, view: View) -> None:
        if view.leader is None or not 0 < view.catch_up_index <= view.applicable_index:
            return
        request = ClearanceRequest(view.cluster_id, view.term, replica)
        bond = self._port.bonds.get(view.leader.peer)
        if request != self._request and (bond is not None or view.is_leader):
            self._drop_clearance()
            self._request, self._bond = request, bond
            self._send(bond, request)

    def _search(self, view: View) -> None:
        applier, lookahead = self._applier, self.lookahead
        if applier.source is None or applier.applied < view.pruned_index:
            return
        if applier.is_suspended and self.pending is None:
            return  # The snapshot will say where to start.
        lookahead.skip(applier.applied)
        lookahead.search(applier.source, view.commit_index, view.applicable_index)
        if self._clearance is not None and lookahead.end >= self._clearance.horizon:
            self._cleared_term = self._clearance.request.term

    def _release_if_removed(self, view: View) -> None:
        """End the clearance if the log has a removal of this replica after the horizon."""
        if self._clearance is not None and view.term == self._cleared_term:
            member = view.configuration.find(self._clearance.request.replica)
            if member is None or member.joined > self._clearance.horizon:
                self.release()
                self._port.wake()

    def _answer_inquiries(self, view: View) -> None:
        for bond, (raised, deadline) in list(self._inquiries.items()):
            index = raised.index
            has_tried = self.pending is not None and self.pending.index == index
            if bond.is_terminated:
                del self._inquiries[bond]
            elif index <= self._applier.applied:
                # A snapshot may include the command, and precede its verdict. A horizon covers that.
                if view.term == self._cleared_term:
                    del self._inquiries[bond]
                    bond.send(Passed(raised, max(view.commit_index, self.lookahead.end)))
            elif bond is self._bond and not has_tried and index not in self.lookahead.voids:
                now = self._loop.time()
                if now >= deadline:  # The group must not wait for a slow member.
                    self._inquiries[bond] = raised, now + self._port.settings.heartbeat_interval
                    self.release()
                self._port.turns.request_by(self._inquiries[bond][1])

    def _report(self, failure: Failure, view: View) -> None:
        is_cleared = view.term == self._cleared_term and not view.quarantined
        if self._request is None or not is_cleared or failure.index in self.lookahead.voids:
            return
        for bond in chain(self._port.bonds, [None] if view.is_leader else []):
            if bond not in failure.told:
                failure.told[bond] = Raised(self._request, failure.index)
                self._send(bond, failure.told[bond])

    def _decide(self, judge: Judge, failure: Failure, view: View) -> None:
        lookahead, applied = self.lookahead, self._applier.applied
        if lookahead.end >= view.commit_index and failure.index not in lookahead.voids:
            members = chain(
                self._applier.metadata(b"").configs[-1][1].members,
                *(each for index, each in lookahead.members.items() if index > applied),
                view.configuration.members,
            )
            judge.decide(view, failure.index, failure.message, members)

    def _await_verdict(self, failure: Failure, view: View) -> None:
        activity, index = self._port.activity, failure.index
        if index in self.lookahead.voids:
            self.pending = None
            activity.counters.commands_failed += 1
            activity.record(
                "command_failed", f"command {index} failed", logging.WARNING, index=index
            )
            return
        if self.lookahead.end >= failure.decided_by:
            raise failure.error
        self._report(failure, view)
        self._port.turns.request_by(self._loop.time() + self._port.settings.heartbeat_interval)
        if not failure.is_overdue and self._loop.time() >= failure.overdue_at:
            failure.is_overdue = True
            message = f"command {index} raised an exception; waiting for {self.blockers}"
            activity.record("command_undecided", message, logging.ERROR, index=index)
