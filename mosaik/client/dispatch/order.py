"""When a client may send commands, and in which session.

A command keeps its session and sequence number in all attempts, so replicas apply it at most once.
`SenderRules` has the rules that a member's own session follows too.

The first command begins the session, so a client that only reads writes nothing to the log.
A command that is in doubt cannot move, so none is sent in a session that may have expired already: after
a long pause, or with the epoch of a member that was not up to date. A *probe* goes first, and finds out.

The replicas refuse a command while an earlier one is missing. So after a command has returned
to the queue, no command is sent until all the others have been answered, and are back in their places.
A command that failed without being applied leaves a gap in the numbers. The replicas pass it only when all
earlier commands have been answered, so the later ones are not sent until then.
"""

from math import inf
from typing import Final

from mosaik.client.connection import Connection
from mosaik.client.dispatch.calls import CLOSE_SESSION, COMMAND, CallBatch, ClientSession
from mosaik.client.dispatch.table import CallTable
from mosaik.protocol.calls.sender_rules import SenderRules
from mosaik.protocol.clients.wire import Request

#: Seconds without a result after which a session is probed before its next command.
_PROBE_AFTER: Final = 300.0


class CommandOrder:
    """The client's session, and the state of the rules that keep its commands in order.

    Attributes:
        epoch_at: The loop time at which the session epoch of the member's welcome was current.
        is_rewinding: True if a command has returned to the queue, and later ones may still be with the
            member. Commands wait for a probe, and for the end of a round, in the same way.
    """

    def __init__(self, table: CallTable) -> None:
        self.rules: Final = SenderRules()
        self.session: ClientSession | None = None
        self.epoch_at = -inf
        self.is_rewinding = False
        self._table, self._sent = table, table.sent

    def prepare(self, connection: Connection, room: int) -> int:
        """Return how many commands may be sent now, at most ``room``, and bring the session up to date."""
        if connection.status.problem or (self.is_rewinding and self._sent.commands.count):
            return 0
        if self.session is None:
            self.session = ClientSession(connection.welcome.session_epoch, self.epoch_at)
        self.session.acknowledge(self._table.unfinished)
        self.is_rewinding = self.rules.round_size > 0
        return min(room, self.rules.round_size) if self.is_rewinding else room

    def probe(self, session: ClientSession) -> Request:
        """Return a request that tests whether the group still accepts the session, and mark it as sent.

        No caller waits for it. If it fails, another one is sent before the next command.
        """
        payloads = [session.probe()]
        batch = CallBatch(next(self._table.ids), COMMAND, [CLOSE_SESSION], payloads, [], 1, 0, 0)
        batch.session = session
        self.is_rewinding = True
        return self._sent.add(batch, Request(batch.id, COMMAND, payloads))


def needs_probe(session: ClientSession, batch: CallBatch) -> bool:
    """Return True if the session may have expired before the commands of a batch began."""
    is_stale = batch.started - session.confirmed_at > _PROBE_AFTER
    return is_stale and batch.values[0] is not CLOSE_SESSION
