"""A client's unfinished calls, and the session that makes its commands exactly-once."""

from __future__ import annotations

import os
from typing import Any

import msgspec

from mosaik.groups.clients.wire import Kind
from mosaik.groups.results import Pending
from mosaik.groups.runtime.session_table import MAX_RESULTS
from mosaik.primitives.session_header import SessionHeader, SessionOp, wrap, wrap_command

__all__ = ["Call", "ClientSession"]


class Call(msgspec.Struct, eq=False):
    """One call of a client, from its start until the caller has its outcome.

    Attributes:
        id: The call's position in the order of calls. It is also its request id.
        kind: The kind of request.
        value: The command, query or event request as the caller passed it.
        payload: Its encoding.
        version: The oldest machine version that understands it.
        pending: The future that the caller awaits.
        started: The event loop's time at the start of the call.
        timeout: Seconds after which the call fails.
        is_in_doubt: True if an earlier attempt of this command may have been applied.
        session: The session in which the command has a sequence number, if any.
        sequence: That number.
    """

    id: int
    kind: Kind
    value: Any
    payload: bytes
    version: int
    pending: Pending[Any]
    started: float
    timeout: float
    is_in_doubt: bool = False
    session: ClientSession | None = None
    sequence: int = 0


class ClientSession:
    """The sequence numbers of one session (thesis §6.3). See `mosaik.groups.runtime.session_table`."""

    def __init__(self) -> None:
        self._id = int.from_bytes(os.urandom(8)) >> 1
        self._next_sequence = 1
        self._unanswered: set[int] = set()
        self._first_unanswered = 1

    def entry(self, op: SessionOp) -> bytes:
        """Return the payload of the entry that opens or closes the session."""
        return wrap(SessionHeader(op, self._id))

    def add(self, call: Call) -> bool:
        """Give a command the next sequence number.

        Returns:
            False, without a change, if the command could push a result that is still needed out of
            the replicas' cache.
        """
        sequence = self._next_sequence
        if sequence - self._first_unanswered >= MAX_RESULTS:
            return False
        call.session, call.sequence = self, sequence
        self._unanswered.add(sequence)
        self._next_sequence = sequence + 1
        return True

    def remove(self, call: Call) -> None:
        """Record that a command will not be sent in this session again."""
        self._unanswered.remove(call.sequence)
        call.session = None
        first = self._first_unanswered
        while first not in self._unanswered and first < self._next_sequence:
            first += 1
        self._first_unanswered = first

    def wrap(self, call: Call) -> bytes:
        """Return a command's payload with its session header."""
        return wrap_command(self._id, call.sequence, self._first_unanswered, call.payload)
