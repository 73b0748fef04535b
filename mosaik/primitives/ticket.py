"""Tickets: what a peer shows of itself to be let in."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from mosaik.errors import ConfigError
from mosaik.primitives.ids import Digest

__all__ = ["MAX_TICKET_SIZE", "Ticket"]

#: The longest data of a ticket, in bytes. A peer's entry travels to everybody, so it has to be short.
MAX_TICKET_SIZE: Final = 16 * 1024


class Ticket(msgspec.Struct, frozen=True, order=True):
    """Opaque data of one class, carried in a peer's entry and judged by the validators of that class.

    An entry is public, and so is every ticket in it: a ticket has to say whom it is for, or anybody may
    show it as his own. Tickets are ordered by class, then by data.

    Attributes:
        class_: which validators understand it.
        data: what they judge. Never shown by ``repr``, since logs go further than entries do.

    Raises:
        ConfigError: the class is not a `Digest`, or the data not ``bytes`` of at most
            `MAX_TICKET_SIZE`.
    """

    class_: Digest
    data: bytes

    def __post_init__(self) -> None:
        kind: Any = self.class_
        data: Any = self.data
        if not isinstance(kind, Digest):
            raise ConfigError(f"a ticket's class is a Digest, not {type(kind).__name__}")
        if not isinstance(data, bytes):
            raise ConfigError(f"a ticket's data is bytes, not {type(data).__name__}")
        if len(data) > MAX_TICKET_SIZE:
            raise ConfigError(f"a ticket has at most {MAX_TICKET_SIZE} bytes, not {len(data)}")

    @property
    def id(self) -> Digest:
        """What names it: equal for equal class and data. Computed, since a peer could lie about it."""
        return Digest.hash(self.class_, self.data)

    def __repr__(self) -> str:
        return f"Ticket(class={self.class_.short}, {len(self.data)} bytes)"
