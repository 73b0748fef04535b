"""A ticket validator that accepts one fixed ticket."""

from mosaik.errors import InvalidTicket
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry
from mosaik.tickets import Expiration

KIND = Digest.from_bytes(b"k" * 32)


class Validator:
    """A validator that accepts a ticket equal to its name, for ``seconds``."""

    def __init__(self, name: bytes, kind: Digest = KIND, seconds: float = 60) -> None:
        self.name = name
        self.signature = Digest(name)
        self.class_ = kind
        self.seconds = seconds

    def validate(self, data: bytes, entry: PeerEntry, now: float) -> Expiration:
        if data != self.name:
            raise InvalidTicket("not this one", retry_at=now + 5)
        return Expiration.at(now + self.seconds)
