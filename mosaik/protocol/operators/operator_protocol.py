"""The protocol between an operator (an administration client) and a member.

Theory of operation
-------------------
The link starts with the client's handshake; see `wire`. An operator has no state machine, so its
`Hello` names none, and the member's `Greeting` lists every group that has the key.

The operator then sends one `OperatorRequest` for one of these groups. The member sends an empty frame at
intervals while it works, then a result or an error, and closes the link. A request is sent only after both
sides are authenticated, and never twice. If the link ends before the answer, the outcome is unknown.
Only a correction is then sent again, because it has an idempotency key.

An operation that yields bytes, such as a backup, sends them as blocks before its result. The operator
acknowledges each block with an empty frame once it has stored it. The member limits the unacknowledged
blocks, which bounds the memory of both sides.

Results are MessagePack maps with named fields, so that reports can gain fields between releases.

The member's side is `operator_service`, and the operator's is `mosaik.client.operator`.
"""

from enum import IntEnum
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.primitives.ids import Digest, PeerId
from mosaik.protocol.clients.wire import Member, Refusal
from mosaik.protocol.operators.operations import Operation
from mosaik.protocol.versions import UNSTATED, ProtocolVersion
from mosaik.transport.contract import MAX_FIRST_FRAME, MAX_FRAME

OPERATOR_PROTOCOL: Final = "mosaik/operator/3"
#: Seconds between the empty frames of a member that is working on a request.
KEEP_ALIVE_INTERVAL: Final = 0.5


class HostedGroup(msgspec.Struct, frozen=True, array_like=True):
    """A description, for an operator, of one group on this node that accepts the operator's key.

    Attributes:
        machine: The class name of its state machine.
        is_authorized: False if it refuses the operator's tickets. The other fields are then empty.
        members, cluster, is_lost: As in `MemberStatus`, without the voters that are not connected.
    """

    id: Digest
    machine: str = ""
    is_authorized: bool = False
    leader: PeerId | None = None
    members: tuple[Member, ...] = ()
    cluster: Annotated[bytes, Meta(max_length=64)] = b""
    is_lost: bool = False


class Greeting(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """The member's answer to an operator's accepted `Hello`, with the groups that accept its key.

    ``proof`` shows that the member has the key too. ``entry`` is the member's signed description of itself.
    ``protocol`` is the highest version of mosaik's protocol that the member speaks.
    """

    proof: Annotated[bytes, Meta(max_length=64)]
    entry: bytes
    groups: tuple[HostedGroup, ...]
    protocol: ProtocolVersion = UNSTATED


class OperatorRequest(msgspec.Struct, frozen=True, array_like=True):
    """An operation, with the ids of the group and the cluster that it is for. An empty ``cluster`` is any."""

    group: Digest
    operation: Operation
    cluster: Annotated[bytes, Meta(max_length=64)] = b""


class ReplyKind(IntEnum):
    """The kind of content in a member's reply to an operator. An error is encoded by `OutcomeCodec`."""

    RESULT = 0
    ERROR = 1
    BLOCK = 2


class OperatorReply(msgspec.Struct, frozen=True, array_like=True):
    """A member's message to an operator: a result, an error, or a block of a stream such as a backup."""

    kind: ReplyKind
    data: bytes


greeting_codec: Final[Codec[Greeting | Refusal]] = PlainCodec(Greeting | Refusal, limit=MAX_FRAME)
request_codec: Final[Codec[OperatorRequest]] = PlainCodec(OperatorRequest, limit=MAX_FIRST_FRAME)
reply_codec: Final[Codec[OperatorReply]] = PlainCodec(OperatorReply, limit=MAX_FRAME)
