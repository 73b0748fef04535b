"""Delays outgoing messages until the hard state (term, vote and so on) that they depend on is durable.

Theory of operation
-------------------
Writes have sequence numbers. When the hard state changes, the outbox notes the number of the write
that will carry the change. All later messages wait for that write, which also keeps them in order.

A message that had to wait is dropped if the term, the cluster or the incarnation has changed in the
meantime. An acknowledgement from an earlier term would otherwise cover entries that a new leader
has replaced.
"""

from collections import deque
from typing import Final

import msgspec

from mosaik.consensus.effects import Outgoing
from mosaik.errors import InternalError

#: The maximum number of held messages. A full disk can block them for hours, so the oldest are
#: dropped. That is safe: the network may lose messages too, and all important ones are resent.
_MAX_HELD: Final = 4096


class SendContext(msgspec.Struct, frozen=True, gc=False):
    """The sender's term and identity when it created a message.

    A delayed message is dropped if they have changed since.
    """

    term: int
    cluster_id: bytes
    incarnation: int


class _HeldMessage(msgspec.Struct, gc=False):
    sequence: int
    context: SendContext
    outgoing: Outgoing


class Outbox:
    """The sequence numbers of writes, and the messages that wait for them. Owned by `Core`."""

    def __init__(self) -> None:
        self._next = 1
        self._in_flight: int | None = None
        self._required = 0
        #: Whether messages must wait for a write.
        self.is_holding = False
        self._held: deque[_HeldMessage] = deque(maxlen=_MAX_HELD)

    @property
    def is_writing(self) -> bool:
        return self._in_flight is not None

    def hold_for_next_write(self) -> None:
        """Hold all later messages until the next write is durable."""
        self._required = self._next
        self.is_holding = True

    def hold(self, outgoing: Outgoing, context: SendContext) -> None:
        """Queue a message until the write that it has to wait for is durable."""
        self._held.append(_HeldMessage(self._required, context, outgoing))

    def begin_write(self) -> int:
        """Record the start of a write, and return its sequence number."""
        if self._in_flight is not None:
            raise InternalError(f"write {self._in_flight} is still in flight")
        self._in_flight = self._next
        self._next += 1
        return self._in_flight

    def cancel_write(self) -> None:
        """Give up the write in flight. The messages that wait for it are released by the next one."""
        self._in_flight = None

    def complete_write(self, sequence: int, context: SendContext, ready: list[Outgoing]) -> None:
        """Record that a write is durable, and add the messages that waited for it to ``ready``.

        A message is dropped if the sender's term or identity has changed since, so that it was created in
        another ``context``.
        """
        if sequence != self._in_flight:
            raise InternalError(f"write {sequence} completed, but {self._in_flight} is in flight")
        self._in_flight = None
        self.is_holding = self._required > sequence
        if not self._held:
            return
        waiting, self._held = self._held, deque(maxlen=_MAX_HELD)
        for message in waiting:
            if message.sequence > sequence:
                self._held.append(message)
            elif message.context == context:
                ready.append(message.outgoing)
