"""A client's unfinished calls, and the session that makes its commands exactly-once."""

from __future__ import annotations

import asyncio
import os
from collections import OrderedDict
from collections.abc import Callable
from typing import Any

from mosaik.groups.clients.wire import Kind
from mosaik.groups.results import Pending
from mosaik.groups.runtime.session_table import MAX_RESULTS
from mosaik.primitives.session_header import SessionHeader, SessionOp, wrap

__all__ = ["Call", "ClientSession"]


class Call:
    """One call of a client, from its start until the caller has its outcome.

    Args:
        kind: The kind of request.
        value: The command, query or event request as the caller passed it.
        payload: Its encoding.
        version: The oldest machine version that understands it.
        decode: Decodes the result.
    """

    __slots__ = (
        "decode",
        "id",
        "is_in_doubt",
        "kind",
        "payload",
        "pending",
        "sequence",
        "session",
        "started",
        "timer",
        "value",
        "version",
    )

    def __init__(
        self, kind: Kind, value: Any, payload: bytes, version: int, decode: Callable[[bytes], Any]
    ) -> None:
        self.kind = kind
        self.value = value
        self.payload = payload
        self.version = version
        self.decode = decode
        self.pending: Pending[Any] = Pending()
        #: The call's position in the order of calls. It is also its request id.
        self.id = 0
        self.started = 0.0
        self.timer: asyncio.TimerHandle | None = None
        #: True if an earlier attempt of this command may have been applied.
        self.is_in_doubt = False
        self.session: ClientSession | None = None
        self.sequence = 0


class ClientSession:
    """The sequence numbers of one session (thesis §6.3). See `mosaik.groups.runtime.session_table`."""

    def __init__(self) -> None:
        self._id = int.from_bytes(os.urandom(8)) >> 1
        self._next_sequence = 1
        self._unanswered: OrderedDict[int, None] = OrderedDict()

    @property
    def is_full(self) -> bool:
        """True if another command could push a result that is still needed out of the replicas' cache."""
        return self._next_sequence - self._first_unanswered >= MAX_RESULTS

    @property
    def _first_unanswered(self) -> int:
        return next(iter(self._unanswered), self._next_sequence)

    def entry(self, op: SessionOp) -> bytes:
        """Return the payload of the entry that opens or closes the session."""
        return wrap(SessionHeader(op, self._id))

    def add(self, call: Call) -> None:
        """Give a command the next sequence number."""
        call.session, call.sequence = self, self._next_sequence
        self._unanswered[call.sequence] = None
        self._next_sequence += 1

    def remove(self, call: Call) -> None:
        """Record that a command will not be sent in this session again."""
        del self._unanswered[call.sequence]
        call.session = None

    def wrap(self, call: Call) -> bytes:
        """Return a command's payload with its session header."""
        header = SessionHeader(SessionOp.COMMAND, self._id, call.sequence, self._first_unanswered)
        return wrap(header, call.payload)
