"""The protocol between an operator and a member.

Theory of operation
-------------------
The link starts with the client's handshake; see `wire`. An operator has no state machine, so its
`Hello` names none, and the member's `Greeting` lists every group that has the key.

The operator then sends one `OperatorRequest` for one of these groups. The member sends an empty frame at
intervals while it works, then one `OperatorReply`, and closes the link. A request is sent only after both
sides are authenticated, and never twice. If the link ends before the answer, the outcome is unknown.

Results are MessagePack maps with named fields, so that reports can gain fields between releases.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from mosaik.groups.clients.wire import Member, Refusal
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.ids import Digest, PeerId
from mosaik.transport.contract import MAX_FIRST_FRAME, MAX_FRAME

OPERATOR_PROTOCOL: Final = "mosaik/operator/1"
#: Seconds between the empty frames of a member that is working on a request.
KEEP_ALIVE_INTERVAL: Final = 0.5


class HostedGroup(msgspec.Struct, frozen=True, array_like=True):
    """A group on the member that has the operator's key.

    Attributes:
        machine: The class name of its state machine.
        is_authorized: False if it refuses the operator's tickets. The other fields are then empty.
        leader: The leader, if the member knows one.
        members: The members that this one is bonded with.
    """

    id: Digest
    machine: str = ""
    is_authorized: bool = False
    leader: PeerId | None = None
    members: tuple[Member, ...] = ()


class Greeting(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """The member's answer to an accepted `Hello`. ``proof`` and ``entry`` are as in `Welcome`."""

    proof: Annotated[bytes, Meta(max_length=64)]
    entry: bytes
    groups: tuple[HostedGroup, ...]


class GetStatus(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """Return the member's `GroupReport`."""


class RemoveMember(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Remove a member that has stopped."""

    peer: PeerId


class TransferLeader(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Transfer leadership to a voter, or to the best one, and return the new leader's id."""

    peer: PeerId | None


class TakeSnapshot(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Take a snapshot on the member, and return its `SnapshotReport`."""


class Upgrade(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Put the newest common machine version in force, and return it."""


class Reconfigure(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Change settings, and return all that are in force."""

    changes: Annotated[dict[str, int | float], Meta(max_length=64)]


Operation = GetStatus | RemoveMember | TransferLeader | TakeSnapshot | Upgrade | Reconfigure


class OperatorRequest(msgspec.Struct, frozen=True, array_like=True):
    """An operation, and the id of the group that it is for."""

    group: Digest
    operation: Operation


class OperatorReply(msgspec.Struct, frozen=True, array_like=True):
    """The result of a request, or its error as `OutcomeCodec` encodes it."""

    is_error: bool
    data: bytes


greeting_codec: Final[Codec[Greeting | Refusal]] = Codec(Greeting | Refusal, limit=MAX_FRAME)
request_codec: Final[Codec[OperatorRequest]] = Codec(OperatorRequest, limit=MAX_FIRST_FRAME)
reply_codec: Final[Codec[OperatorReply]] = Codec(OperatorReply, limit=MAX_FRAME)
