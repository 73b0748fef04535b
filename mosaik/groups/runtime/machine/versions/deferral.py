"""The calls that worked before a deployment, and that the leader's code cannot run now.

Theory of operation
-------------------
Such a command fits the schema in force, but its new body needs an addition, or meets a value that the
leader's code cannot read. It is *deferred* if that is about to end without an operator: because a member
with better code can lead, or because the group records the new schema once every member has it.

A deferred command is logged without effects, and uses up neither its sequence number nor its key. Its sender
repeats it until its timeout, as it does after a change of leader. The session table keeps that sender's later
commands behind it, and other senders do not wait. A command without a session has no sender that would repeat
it, so it cannot be deferred.

Any other such command fails, and so does a query that has begun to read an index which is not built. The
status reports all of these until their cause is gone.
"""

import asyncio
from typing import Final

from mosaik.errors import AdditionNotInForce
from mosaik.groups.runtime.machine.apply import Applier
from mosaik.groups.runtime.machine.kind import Hindrance, Leader
from mosaik.groups.runtime.machine.versions.activation import Activation
from mosaik.groups.runtime.machine.versions.fitness import Fitness
from mosaik.groups.runtime.port import CorePort
from mosaik.schema.recorded import structure_of
from mosaik.state_machine.protocol.calls import text_of

_MAX_REASON: Final = 300


def lacking_addition(applier: Applier, call: object, error: BaseException) -> Hindrance | None:
    """Return the hindrance if a command or query that is not new has failed for an addition."""
    if not isinstance(error, AdditionNotInForce) or error.is_retired:
        return None
    if not applier.code.is_established(call, applier.machine_record):
        return None
    return Hindrance(text_of(error).removeprefix("not applied: ").partition(". ")[0])


class Deferrals:
    """The leader's decision which commands wait, and what it remembers of that for the status."""

    def __init__(
        self,
        port: CorePort,
        applier: Applier,
        leader: Leader,
        activation: Activation,
        fitness: Fitness,
    ) -> None:
        self._port = port
        self._applier = applier
        self._leader = leader
        self._activation = activation
        self._fitness = fitness
        self._clock = asyncio.get_running_loop().time
        #: The term and the schema in which calls were hindered, and the last cause.
        self._period: tuple[int, bytes] | None = None
        self._hindrance = Hindrance("")
        self._since = 0.0
        self._has_refused = False
        #: The schema under which a query was refused on this node, and why.
        self._refused_query = b"", ""

    def on_query_failed(self, query: object, error: BaseException) -> None:
        """Remember the error if a deployment has caused it."""
        if hindrance := lacking_addition(self._applier, query, error):
            self._refused_query = structure_of(self._applier.machine_record), hindrance.reason

    @property
    def query_reason(self) -> str:
        """Like `reason`, for the queries on this node."""
        schema, reason = self._refused_query
        if not reason or self._applier.is_suspended:
            return ""
        is_current = schema == structure_of(self._applier.machine_record)
        return reason[:_MAX_REASON] if is_current and self._lacks_addition() else ""

    def _lacks_addition(self) -> bool:
        has_work = any(each.kind != "backfill" for each in self._leader.sweeps())
        return has_work or not self._activation.has_reached(self._applier.code.version)

    def defer(self, hindrance: Hindrance, can_wait: bool) -> bool:
        """Return True if a command must be deferred, and False if it must fail."""
        if hindrance.is_unreadable:
            self._fitness.on_read_failed(hindrance.reason)
        if not self.reason:
            self._period, self._since = self._current_period(), self._clock()
            self._has_refused = False
            self._port.wake()  # A pinned leader may now have to hand over.
        self._hindrance = hindrance
        is_deferred = can_wait and self._ends_by_itself(hindrance)
        self._has_refused |= not is_deferred
        return is_deferred

    def _ends_by_itself(self, hindrance: Hindrance) -> bool:
        view, applier = self._port.view, self._applier
        if view is None or self._fitness.better_voters():
            return True
        if hindrance.is_unreadable:  # Only a migration changes the rows.
            return applier.code.version > applier.version and self._activation.is_expected(view)
        if self._activation.has_reached(applier.code.version):
            return not any(each.fault for each in self._leader.sweeps() if each.kind != "backfill")
        return self._activation.is_expected(view)

    def _current_period(self) -> tuple[int, bytes] | None:
        view = self._port.view
        if view is None or not view.is_leader or self._applier.is_suspended:
            return None
        return view.term, structure_of(self._applier.machine_record)

    @property
    def reason(self) -> str:
        """Why calls were deferred or refused, or "" once that cause is gone. It quotes no data."""
        if self._period is None or self._period != self._current_period():
            return ""
        lasts = self._fitness.misfit if self._hindrance.is_unreadable else self._lacks_addition()
        return self._hindrance.reason[:_MAX_REASON] if lasts else ""

    def have_failed(self, timeout: float) -> bool:
        """Return True if calls were refused for the `reason`, or have waited for ``timeout`` seconds."""
        return self._has_refused or self._clock() >= self._since + timeout
