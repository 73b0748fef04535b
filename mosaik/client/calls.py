"""A client's unfinished calls, and the session that makes its commands exactly-once."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Container
from typing import Any

import msgspec

from mosaik.groups.clients.wire import Kind
from mosaik.groups.results import Pending
from mosaik.groups.runtime.machine.session_table import MAX_RESULTS
from mosaik.primitives.session_header import SessionHeader, SessionOp, command_header, wrap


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
    """The sequence numbers of one session (thesis §6.3). The replicas keep its `SessionTable`."""

    def __init__(self) -> None:
        self._id = int.from_bytes(os.urandom(8)) >> 1
        self._header = command_header(self._id)
        self._first_unanswered = 1
        #: The id of the call with each sequence number, from `_first_unanswered` on.
        self._calls: deque[int] = deque()

    def entry(self, op: SessionOp) -> bytes:
        """Return the payload of the entry that opens or closes the session."""
        return wrap(SessionHeader(op, self._id))

    def acknowledge(self, unfinished: Container[int]) -> None:
        """Let the replicas discard the results below the first command whose id is in ``unfinished``."""
        calls, before = self._calls, len(self._calls)
        while calls and calls[0] not in unfinished:
            calls.popleft()
        self._first_unanswered += before - len(calls)

    def wrap(self, call: Call) -> bytes:
        """Return a command's payload with its header. The first attempt takes the next sequence number.

        Returns:
            No bytes if a new command could push a result that is still needed out of the replicas'
            cache.
        """
        if call.session is None:
            if len(self._calls) >= MAX_RESULTS:
                return b""
            call.session, call.sequence = self, self._first_unanswered + len(self._calls)
            self._calls.append(call.id)
        return self._header(call.sequence, self._first_unanswered) + call.payload
