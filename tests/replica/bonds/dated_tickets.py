"""A validator of tickets that begin, expire and can be revoked."""

from typing import Any

from mosaik.errors import InvalidTicket
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry
from mosaik.primitives.ticket import Ticket
from mosaik.tickets import Expiration

CLASS = Digest("a class of tickets for tests")


class DatedValidator:
    """A validator for tickets of the form "peer start end". It can revoke tickets."""

    def __init__(self) -> None:
        self.calls = 0
        self.refused: set[bytes] = set()
        self.watchers: list[Any] = []

    @property
    def class_(self) -> Digest:
        return CLASS

    @property
    def signature(self) -> Digest:
        return Digest("dated")

    def validate(self, data: bytes, entry: PeerEntry, now: float) -> Expiration:
        self.calls += 1
        peer, _, times = data.partition(b" ")
        begins, ends = (float(each) for each in times.split())
        if peer != entry.peer.hex().encode() or data in self.refused:
            raise InvalidTicket("wrong peer, or revoked")
        if now < begins:
            raise InvalidTicket("not valid yet", retry_at=begins)
        return Expiration.at(ends)

    def watch(self, changed: Any) -> Any:
        self.watchers.append(changed)
        return lambda: self.watchers.remove(changed)

    def rotate(self, *refused: Ticket) -> None:
        self.refused = {ticket.data for ticket in refused}
        for watcher in self.watchers:
            watcher()
