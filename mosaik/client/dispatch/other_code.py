"""A client's calls while the member runs another release of the application.

During a rollout, the member may lack a query, or a command that the schema in force allows.
The call is then *parked*, and the router looks for a member that has it. A parked command holds up later
ones. A command that relies on a default which cannot be recorded is *held*: it is parked again after each
search, until its timeout. See `mosaik.replica.apply.versions.defaults`.

A query that the member has deferred, because it waits for an index, pauses on its own before a retry.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from mosaik._util.pacing import pause_after
from mosaik.client.connection import Connection
from mosaik.client.dispatch.calls import COMMAND, STRONG_QUERY, WEAK_QUERY, CallBatch
from mosaik.client.dispatch.member import CurrentMember
from mosaik.client.dispatch.queues import Queues
from mosaik.client.dispatch.table import CallTable
from mosaik.errors import AdditionNotInForce, CodecError, ProtocolViolation, VersionNotInForce
from mosaik.machines.schema.calls.adapter import Adapter
from mosaik.machines.schema.calls.editor import Lacking
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.protocol.calls.holding import NEEDS_MEMBER
from mosaik.protocol.calls.sender_rules import SenderRules
from mosaik.protocol.clients.outcome_codec import OutcomeCodec

#: Seconds between two looks at the commands that wait behind a held one.
_HOLD_INTERVAL: Final = 0.05


class OtherCode:
    """Converts calls for the member's code, and sets aside those that need another member's.

    Attributes:
        parked: The batches whose first call waits for a member that runs another release of the application.
        deferred: The queries that the member has postponed, and that pause before a retry, by their ids.
        on_other_code: Called when a call first needs other code than that of the member.
        needed: The latest call for which the client has moved to a member with other code.
        has_credential: The client lacks the group key.
        relied: The `ReliedDefaults` for the frame that is being built.
    """

    def __init__(
        self, table: CallTable, queues: Queues, member: CurrentMember, outcomes: OutcomeCodec
    ) -> None:
        self.parked: list[CallBatch] = []
        self.deferred: Final[dict[int, CallBatch]] = {}
        self.on_other_code: Callable[[], None] = lambda: None
        self.needed: CallBatch | None = None
        self.has_credential = False
        self.relied = b""
        self._table, self._queues, self._member, self._outcomes = table, queues, member, outcomes
        self._loop = asyncio.get_running_loop()
        #: The timer of `_make_way`, and the id before which a held command is given up.
        self._way_timer: asyncio.TimerHandle | None = None
        self._way_until = 0
        #: See `ReturnedReader.unreadable`.
        self._unreadable: Mapping[type, str] = {}

    def adopt(self, spec: MachineSpec | None) -> None:
        """Decode further results under the schema that the member has stated."""
        self._outcomes.adopt(spec)
        returned = self._outcomes.returned if spec else None
        self._unreadable = returned.unreadable if returned else {}

    def prepare(self, batch: CallBatch, connection: Connection) -> tuple[list[bytes], bytes] | None:
        """Return the payloads and the idempotency key of a batch, as the member's code needs them.

        The batch may be shortened. Return None after failing or parking a batch that cannot be sent.
        """
        is_command, key = batch.kind is COMMAND, batch.key
        if self._unreadable and not self._keep_readable(batch):
            return None
        payloads, differences = batch.payloads, connection.differences
        adapter = differences.commands if is_command else differences.queries
        relies = (
            is_command
            and differences.reliance.commands
            and any(map(differences.reliance.concerns, payloads))
        )
        if relies and not self._keep_unheld(batch, connection):
            return None
        if is_command:
            payloads, batch.deferral = batch.payloads, ""
            relies = relies and any(map(differences.reliance.concerns, payloads))
        if adapter and self._must_park(batch, connection):
            self._park(batch)
            return None
        if relies:
            self.relied = differences.reliance.encoded
        if adapter is not None:
            if not (payloads := self._adapt(batch, adapter, connection.address)):
                return None
            key = adapter.adapt_key(key, batch.payloads[0])
        return payloads, key

    def suits(self, batch: CallBatch, connection: Connection) -> bool:
        """Return True if a member's release of the application can serve the first call of a batch."""
        is_command, first = batch.kind is COMMAND, batch.payloads[0]
        if is_command and self._hold_reason(first, connection):
            return False
        return connection.differences.takes(first, is_command=is_command)

    def _hold_reason(self, command: bytes, connection: Connection) -> str:
        """Return why a command must not be sent to this member yet, or an empty string.

        A command may leave out a newly added field, and rely on the field's default. If the member's code
        lacks that field, the log must record the default first. The command has to wait while that is
        impossible.
        """
        differences = connection.differences
        reliance = differences.reliance
        if not (reliance.concerns(command) and differences.takes(command, is_command=True)):
            return ""
        if reliance.obstacle or not self.has_credential:
            return reliance.obstacle
        return self._credential_obstacle(connection)

    def _credential_obstacle(self, connection: Connection) -> str:
        """Return why a client without the group key cannot rely on its new defaults, or an empty string."""
        flags = connection.differences.reliance.flags
        return (
            "" if flags is not None and flags <= {*connection.status.usage_flags} else NEEDS_MEMBER
        )

    def _keep_unheld(self, batch: CallBatch, connection: Connection) -> bool:
        """Shorten a batch so that all its commands can be sent, or all must wait. Return True if they can.

        A command must wait if it relies on a new field's default that the log cannot record yet; see
        `_hold_reason`. The commands that are split off return to the queue.
        """
        reasons = (self._hold_reason(each, connection) for each in batch.payloads)
        reason = next(reasons)
        if kept := next((at for at, each in enumerate(reasons, 1) if each != reason), 0):
            self._queues.add(self._table.split(batch, kept))
        if not reason:
            return True
        batch.deferral = reason
        if batch.id < self._way_until:
            self._table.give_up(batch, reason)
        else:
            self._park(batch)
            if self._way_timer is None:
                self._way_timer = self._loop.call_later(_HOLD_INTERVAL, self._make_way)
        return False

    def _make_way(self) -> None:
        """Fail the commands that cannot be sent yet, once a later command has waited too long behind them.

        Commands are sent in order, so one that has to wait (see `_hold_reason`) blocks all later ones. A
        timer repeats this check while such a command exists.
        """
        self._way_timer, connection, now = None, self._member.connection, self._loop.time()
        held = [it for it in self.parked if it.kind is COMMAND and it.id in self._table.unfinished]
        if connection is None or not held:
            return
        self._way_timer = self._loop.call_later(_HOLD_INTERVAL, self._make_way)
        held_wholes = {held[0].whole}
        for batch in filter(None, map(self._table.unfinished.get, self._queues.commands)):
            for id_, each in enumerate(batch.payloads, batch.id):
                if not SenderRules.has_waited_enough(batch, now):
                    break
                if self._hold_reason(each, connection):
                    held_wholes.add(batch.whole)
                    batch.deferral = held[0].deferral
                elif not (batch.whole and batch.whole in held_wholes):
                    self._way_until = id_
        if held[0].id < self._way_until or self.suits(held[0], connection):
            self.unpark()

    def _must_park(self, batch: CallBatch, connection: Connection) -> bool:
        status, differences = connection.status, connection.differences
        was_searched = batch.lacked is batch.values[0].__class__
        if was_searched or len(status.members) < 2 or self.suits(batch, connection):
            return False
        return batch.kind is not COMMAND or differences.is_in_force(batch.payloads[0])

    def _park(self, batch: CallBatch) -> None:
        self.parked.append(batch)
        if len(self.parked) == 1:
            self.on_other_code()

    def has_parked_command(self) -> bool:
        return any(
            each.kind is COMMAND and each.id in self._table.unfinished for each in self.parked
        )

    def unpark(self, in_vain: Sequence[CallBatch] = ()) -> None:
        """Queue the calls again that were set aside to wait for a member with the code for them.

        ``in_vain`` lists the calls for which no such member was found. They are then tried on the current
        member.
        """
        for batch in in_vain:
            batch.lacked = batch.values[0].__class__
        parked, self.parked = self.parked, []
        for batch in parked:
            self._queues.add(batch)

    def defer(self, batch: CallBatch, reason: str) -> None:
        """Queue a query that the member has deferred again, after a pause."""
        if batch.kind is not STRONG_QUERY and batch.kind is not WEAK_QUERY:
            raise ProtocolViolation("a call that is no query or command was deferred")
        batch.deferral = reason
        self.deferred[batch.id] = batch
        self._loop.call_later(pause_after(self._loop.time() - batch.started), self._repeat, batch)
        if self.needed is not None:
            self.needed = None  # The leader has the code for this call, or hands over to that.
            self.on_other_code()

    def repeat_deferred(self) -> None:
        """End the pause of all deferred queries."""
        for batch in [*self.deferred.values()]:
            self._repeat(batch)

    def _repeat(self, batch: CallBatch) -> None:
        if self.deferred.pop(batch.id, None) is not None:
            self._queues.add(batch)

    def _keep_readable(self, batch: CallBatch) -> bool:
        """Split a batch before the first call whose result this client's code could not read.

        If the batch begins with such a call, fail that call and return False.
        """
        problems = [self._unreadable.get(each.__class__) for each in batch.values]
        kept = max(next((at for at, each in enumerate(problems) if each), len(problems)), 1)
        if kept < len(problems):
            self._queues.add(self._table.split(batch, kept))
        if problems[0]:
            self._refuse(batch, f"the client could not read its result: {problems[0]}")
        return not problems[0]

    def _adapt(self, batch: CallBatch, adapter: Adapter, address: str) -> list[bytes]:
        """Return a batch's calls, converted to the schema of the member's code.

        The batch is split before the first call that the member's code cannot accept. If that is the batch's
        first call, the call fails and the result is empty.
        """
        payloads: list[bytes] = []
        reason = ""
        try:
            for payload in batch.payloads:
                payloads.append(adapter.adapt(payload))  # noqa: PERF401 - an error keeps the earlier ones
        except CodecError:  # such as a query that is nested too deeply. The member judges it.
            payloads.append(batch.payloads[len(payloads)])
        except Lacking as lacking:
            reason = (
                f"the code of the member at {address} lacks {lacking}. If that is new, send it again "
                "when all members have it. If it was removed, renamed or retired, update the caller"
            )
        if (kept := max(len(payloads), 1)) < len(batch.payloads):
            self._queues.add(self._table.split(batch, kept))
        if not payloads:
            self._refuse(batch, reason)
        return payloads

    def _refuse(self, batch: CallBatch, reason: str) -> None:
        """Fail a call because the client and the member run incompatible releases of the application."""
        if batch.is_in_doubt:
            self._table.give_up(batch, reason)
        elif batch.kind is COMMAND:
            self._table.fail(batch, AdditionNotInForce(f"not applied: {reason}"))
        else:
            self._table.fail(batch, VersionNotInForce(reason))
