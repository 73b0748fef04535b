"""What the two ends of a bond say to each other. Numbers and order are part of the protocol."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from mosaik.consensus import Envelope
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.position import MAX_COUNT

__all__ = [
    "MAX_HANDSHAKE",
    "PROTOCOL",
    "BondFormed",
    "BondMessage",
    "Comparison",
    "EntryUpdate",
    "Forward",
    "ForwardAccepted",
    "ForwardRefused",
    "Goodbye",
    "HandshakeEnd",
    "HandshakeStart",
    "Ping",
    "Pong",
    "Raft",
    "Receiving",
    "RepairRequest",
    "RepairResponse",
    "bond_codec",
    "comparison_codec",
    "end_codec",
    "start_codec",
]

#: The name under which bonds are dialled.
PROTOCOL: Final = "mosaik/groups/1"

#: Room for a consensus message of the largest size, and what is around it.
_MAX_MESSAGE: Final = 19 * 1024 * 1024
#: The longest frame of a handshake, whose sender has proven nothing yet.
MAX_HANDSHAKE: Final = 1024 * 1024

_Id = Annotated[bytes, Meta(min_length=32, max_length=32)]
_Entry = Annotated[bytes, Meta(max_length=128 * 1024)]
#: Ends up in log lines, so it is printable ASCII.
_Text = Annotated[str, Meta(max_length=64, pattern=r"\A[ -~]*\Z")]
_Entries = Annotated[tuple[_Entry, ...], Meta(max_length=256)]


class HandshakeStart(msgspec.Struct, frozen=True, array_like=True):
    """The initiator's first frame.

    Attributes:
        network, group: what it wants to bond in.
        proof: that it knows the group key, see `GroupKey.proof`.
        entry: its own signed entry.
        own_group: set if it runs another group of the family, and asks for a `Comparison` instead of a bond.
    """

    network: _Id
    group: _Id
    proof: _Id
    entry: _Entry
    own_group: _Id | None = None


class HandshakeEnd(msgspec.Struct, frozen=True, array_like=True):
    """The acceptor's answer, with its own proof and entry, and those of its other bonds that fit."""

    proof: _Id
    entry: _Entry
    bonds: _Entries = ()


class Comparison(msgspec.Struct, frozen=True, array_like=True):
    """What the sender's group id is made of; see `mosaik.groups.bonds.comparison`.

    Attributes:
        proof: that the acceptor knows the group key; empty from the initiator, which has proven it before.
        components: None if the receiver lacks a ticket that the sender requires.
    """

    proof: Annotated[bytes, Meta(max_length=32)]
    components: Annotated[dict[_Text, _Text], Meta(max_length=256)] | None


class _Message(msgspec.Struct, frozen=True, array_like=True, tag=True, gc=False):
    """The base of all that travels on a bond."""


class Ping(_Message, frozen=True, tag=1):
    """Are you there?"""


class Pong(_Message, frozen=True, tag=2):
    """Yes."""


class Goodbye(_Message, frozen=True, tag=3):
    """The sender ends the bond on purpose and will not come back at once."""

    reason: str = ""


class EntryUpdate(_Message, frozen=True, tag=4):
    """The sender's own signed entry has changed."""

    entry: _Entry


class BondFormed(_Message, frozen=True, tag=5):
    """The sender has bonded with the peer whose signed entry this is."""

    entry: _Entry


class Raft(_Message, frozen=True, tag=6):
    """A message of consensus."""

    envelope: Envelope


class Forward(_Message, frozen=True, tag=7):
    """Commands for the leader of ``term`` in ``cluster_id``, in order, as their node encoded them."""

    token: int
    cluster_id: _Id
    term: int
    payloads: Annotated[tuple[bytes, ...], Meta(min_length=1, max_length=512)]


class ForwardAccepted(_Message, frozen=True, tag=8):
    """They were appended at ``first`` and after, in ``term``."""

    token: int
    first: int
    term: int


class ForwardRefused(_Message, frozen=True, tag=9):
    """They were not appended and will not be. With ``retry`` the reason is temporary."""

    token: int
    reason: str
    retry: bool = False


class RepairRequest(_Message, frozen=True, tag=10):
    """The sender cannot read the entry ``first`` of its log any more, and perhaps some after it."""

    first: Annotated[int, Meta(ge=1, le=MAX_COUNT)]


class RepairResponse(_Message, frozen=True, tag=11):
    """Sealed entries from ``first`` on, for one that lacks them; none from whoever only says that he takes
    part, with a log of his own."""

    first: Annotated[int, Meta(ge=1, le=MAX_COUNT)]
    entries: bytes


class Receiving(_Message, frozen=True, tag=12):
    """A part of a long message has arrived, and what waits behind it cannot be answered yet."""


BondMessage = (
    Ping
    | Pong
    | Goodbye
    | EntryUpdate
    | BondFormed
    | Raft
    | Forward
    | ForwardAccepted
    | ForwardRefused
    | RepairRequest
    | RepairResponse
    | Receiving
)

bond_codec: Codec[BondMessage] = Codec(BondMessage, limit=_MAX_MESSAGE)
start_codec: Codec[HandshakeStart] = Codec(HandshakeStart, limit=MAX_HANDSHAKE)
comparison_codec: Codec[Comparison] = Codec(Comparison, limit=MAX_HANDSHAKE)
end_codec: Codec[HandshakeEnd] = Codec(HandshakeEnd, limit=MAX_HANDSHAKE)
