"""Tickets: the credentials that a peer presents to join a group."""

from typing import Any, Final

import msgspec

from mosaik.errors import ConfigError
from mosaik.primitives.ids import Digest

#: Peer entries are gossiped to every node, so a ticket's data is small.
#: Limit: A ticket
#: Value: {MAX_TICKET_SIZE:size}, and {mosaik.tickets.token.MAX_TOKEN:size} for a JSON Web Token
#: Beyond it: It is refused.
#: Remedy: Leave out claims.
MAX_TICKET_SIZE: Final = 16 * 1024


class Ticket(msgspec.Struct, frozen=True, order=True):
    """An opaque credential that a node publishes to the other nodes, so that a group admits it.

    Every node of the network can read a ticket. The data must therefore name the peer that it was
    issued to, or another peer could present it. Tickets sort by class and then by data.

    Attributes:
        class_: Identifies the validators that can check the ticket.
        data: The credential. It is omitted from `repr`, to keep it out of logs.

    Raises:
        ConfigError: `class_` is not a `Digest`, or `data` is not `bytes` of at most
            `MAX_TICKET_SIZE`.
    """

    class_: Digest
    data: bytes

    def __post_init__(self) -> None:
        kind: Any = self.class_
        data: Any = self.data
        if not isinstance(kind, Digest):
            raise ConfigError(f"a ticket's class must be a Digest, not {type(kind).__name__}")
        if not isinstance(data, bytes):
            raise ConfigError(f"a ticket's data must be bytes, not {type(data).__name__}")
        if len(data) > MAX_TICKET_SIZE:
            raise ConfigError(f"a ticket has at most {MAX_TICKET_SIZE} bytes, not {len(data)}")

    @property
    def id(self) -> Digest:
        """The hash of the class and the data. It is always computed, so that a peer cannot forge it."""
        return Digest.hash(self.class_, self.data)

    def __repr__(self) -> str:
        return f"Ticket(class={self.class_.short}, {len(self.data)} bytes)"
