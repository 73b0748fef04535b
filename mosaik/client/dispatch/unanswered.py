"""The requests that a client has sent to its member, and that have no reply yet."""

from typing import Final

from mosaik.client.dispatch.calls import COMMAND, EVENTS, CallBatch, size_of
from mosaik.client.dispatch.in_flight import CommandsInFlight
from mosaik.protocol.clients.wire import Request


class Unanswered:
    """The batches that the member has not answered, even if they have finished.

    Attributes:
        batches: Those batches, by their ids.
        calls: The number of their calls.
        call_bytes: The size of their payloads, as they were sent.
        commands: The commands among them.
        polls: The ids of the requests of watches among them.
        lock_waits: The ids of the requests that wait for a lock.
    """

    def __init__(self) -> None:
        self.batches: Final[dict[int, CallBatch]] = {}
        self.calls = self.call_bytes = 0
        self.commands: Final = CommandsInFlight()
        self.polls: Final[set[int]] = set()
        self.lock_waits: Final[set[int]] = set()

    def add(self, batch: CallBatch, request: Request) -> Request:
        """Count a batch as sent, and return its request."""
        self.batches[batch.id], batch.sent = batch, request.payloads
        self.calls += len(request.payloads)
        self.call_bytes += size_of(request.payloads)
        return request

    def remove(self, batch: CallBatch) -> None:
        """Forget a batch whose calls have all been answered."""
        del self.batches[batch.id]
        self.calls -= len(batch.sent)
        self.call_bytes -= size_of(batch.sent)
        if batch.kind is COMMAND:
            self.commands.count -= len(batch.sent)
        elif batch.kind is EVENTS:
            self.polls.discard(batch.id)
            self.lock_waits.discard(batch.id)
        batch.sent = ()

    def clear(self) -> list[CallBatch]:
        """Forget all batches because the member is gone, and return them in the order of their ids."""
        batches = [self.batches[id_] for id_ in sorted(self.batches)]
        self.batches.clear()
        self.calls = self.call_bytes = 0
        self.commands.clear()
        self.polls.clear()
        self.lock_waits.clear()
        return batches
