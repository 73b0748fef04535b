"""The protocol between a client and a member.

Theory of operation
-------------------
The client sends `Hello` with its proof of the group key. The member answers with `Welcome` or
`Refusal`, and both carry the member's own proof. A peer without the key gets only a close code. A client
with a credential proves that instead; see `mosaik.protocol.identity.credential`.

A client with tickets first gets the member's proof on another link, with a `Hello` that has neither tickets
nor a machine. So the `Refusal` of an unknown machine must keep its proof, and must need no ticket.

The proof does not cover the group id, which depends on consensus parameters that a client does not
know. The key and the machine's signature select the group. They do not select a cluster of it, so the
member names its own; see `mosaik.client.own_cluster`. It closes the link if it moves to another.

After the handshake, the client sends `Requests` and the member sends `Replies`. Each frame holds
everything that became ready in one turn of the event loop. The member answers every call exactly
once, in any order, and answers an empty frame with a possibly empty frame. These frames travel in `Lanes`.

The client of a `Machine` gets the `MachineSpec` in force with the `Welcome`. It gets each later one before
any result or event that was written under it.

`Hello` says which version the client understands; see `mosaik.protocol.versions`. A message may gain
trailing fields with defaults, which older code ignores. A member answers a request of an unknown `Kind` with
an error.
"""

from enum import IntEnum
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.position import MAX_COUNT
from mosaik.protocol.identity.key import GroupKey
from mosaik.protocol.versions import UNSTATED, ProtocolVersion
from mosaik.state_machine.protocol.error_site import ErrorSite
from mosaik.state_machine.protocol.events import EventPage, EventRequest
from mosaik.transport.contract import MAX_FIRST_FRAME, MAX_FRAME, CloseReason, Link

PROTOCOL: Final = "mosaik/clients/3"
#: A frame ends with the request or reply that takes it to this many bytes, or this many calls.
BATCH_BYTES: Final = 256 * 1024
MAX_BATCH: Final = 512
#: Limit: The locks for which one client waits
#: Value: {MAX_LOCK_WAITS}
#: Beyond it: `ConfigError`
#: Remedy: Use more clients.
MAX_LOCK_WAITS: Final = 16 * 1024
#: The most unanswered ``URGENT`` requests beyond ``max_requests``, and the largest payload of one.
MAX_URGENT: Final = 2 * MAX_LOCK_WAITS
MAX_URGENT_BYTES: Final = 64
#: Limit: A client's query, or its result, for any machine
#: Value: {MAX_PAYLOAD:size}
#: Beyond it: `FrameTooLarge`
#: Warning: `call_near_limit`
#: Metric: `mosaik_call_limit_used_ratio`, as `bytes` or `result`
#: Remedy: Read it in pages.
MAX_PAYLOAD: Final = 16 * 1024 * 1024
#: Seconds after which a member disconnects a client that sends nothing, or reads nothing.
IDLE_TIMEOUT: Final = 30.0
#: The close code of a member that has answered every request that it read. Others had no effect.
ALL_ANSWERED: Final = CloseReason.GROUP_NOT_FOUND
#: The close code for an unknown key on a node that has just started, and may yet join its group.
KEY_NOT_YET_KNOWN: Final = CloseReason.UNKNOWN_PEER

_SCOPE: Final = Digest.hash(b"mosaik client 1")

_Count = Annotated[int, Meta(ge=0, le=MAX_COUNT)]
_Short = Annotated[bytes, Meta(max_length=64)]
_Seconds = Annotated[float, Meta(gt=0)]


def prove(key: GroupKey, link: Link, me: PeerId, network: Digest, *, by_client: bool) -> bytes:
    """Compute the proof of the key that the client or the member must present on this link."""
    client, member = (me, link.remote) if link.initiator else (link.remote, me)
    return key.proof(
        binding=link.binding,
        initiator=client,
        acceptor=member,
        by_initiator=by_client,
        network=network,
        group=_SCOPE,
    )


def transcript(link: Link, me: PeerId, network: Digest) -> bytes:
    """Return the bytes that a client with a credential and the member each sign to authenticate a link."""
    client, member = (me, link.remote) if link.initiator else (link.remote, me)
    return b"".join((_SCOPE, link.binding, client, member, network))


def key_hint(fingerprint: bytes, link: Link) -> bytes:
    """Return a hash that tells a node which group key is meant, if it knows the key's fingerprint.

    The hash is specific to this connection, and useless on any other.
    """
    return Digest.hash(_SCOPE, fingerprint, link.binding)


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The client's first frame.

    Attributes:
        proof: The proof that the client has the group key or a credential; see `prove`.
        machine: The signature of the client's state machine.
        version: The newest machine version that the client implements.
        entry: The client's signed description of itself, with the access tokens (tickets) that a group may
            require.
        hint: See `key_hint`. It grants nothing, and only selects the reason for a refusal.
        claims: The claims of the client's credential, if ``proof`` is `Credential.proof`.
        is_direct: This is the client's second link, which it can do without; see `mosaik.client.direct`.
        protocol: The highest version of mosaik's protocol that the client or operator speaks.
    """

    proof: _Short
    machine: _Short
    version: Annotated[int, Meta(ge=1, le=MAX_COUNT)]
    entry: bytes
    hint: _Short = b""
    claims: bytes = b""
    is_direct: bool = False
    protocol: ProtocolVersion = UNSTATED


class Member(msgspec.Struct, frozen=True, array_like=True):
    """A member's id and the addresses at which it accepts connections."""

    peer: PeerId
    addresses: tuple[str, ...]


class MemberStatus(msgspec.Struct, frozen=True, array_like=True):
    """A member's view of the group. The member sends it whenever it changes.

    Attributes:
        members: The member itself, and those of its configuration that it is connected to. If it has a
            problem, also the other voters.
        problem: Why the member cannot serve commands now, or empty if it can.
        draining: The member is shutting down, or has stopped serving because its state differs from the
            majority's. It still answers the requests that it has.
        version: The machine version in force.
        cluster: The id of the member's cluster, or empty if it has none yet.
        is_lost: The member reports `ClusterLost`.
        is_behind: The member's state is being restored or is far behind its log. This is not reported as a
            ``problem``, because the member still takes commands.
        usage_flags: The flags that say which new defaults of fields and arguments are in use; see
            `mosaik.replica.apply.versions.defaults`.
        is_loaded: The member answers weak queries, even if it has a ``problem``.
        is_stranded: The member withholds its state, because the group runs as another cluster.
    """

    leader: PeerId | None
    members: tuple[Member, ...]
    problem: str
    draining: bool
    version: int = 1
    cluster: _Short = b""
    is_lost: bool = False
    is_behind: bool = False
    usage_flags: tuple[str, ...] = ()
    is_loaded: bool | None = None
    is_stranded: bool = False


class Declared(msgspec.Struct, frozen=True, array_like=True):
    """A description of the `Machine` code that a member runs, which the member sends to a client.

    That code may differ from the schema that the group has recorded.

    Attributes:
        code: The code's schema, in the newest version that both sides implement.
        optional: The paths of the parts of its commands that a caller may leave out.
        literals: A hash of the `Literal` types in its results; see `literals_digest`.
    """

    code: MachineSpec
    optional: tuple[str, ...]
    literals: _Short


class Welcome(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """The member's answer to an accepted `Hello`. Durations are the group's, in seconds.

    Attributes:
        proof: The proof that the member has the group key too; see `prove`.
        entry: The member's signed description of itself, with its access tokens (tickets).
        version: The newest machine version that the member implements.
        schema: The member's `Internals.schema` for the newest version that both sides implement.
        max_requests: The most unanswered calls that the client may have.
        max_bytes: The client may send a call only while its unanswered ones hold fewer bytes.
        session_epoch: The number with which the client must open a new session, which detects repeated
            commands; see `SessionTable`.
        spec: The current schema, if the group runs a `Machine` and has one yet; see `for_clients`.
    """

    proof: _Short
    entry: bytes
    status: MemberStatus
    version: Annotated[int, Meta(ge=1)]
    schema: dict[str, str]
    heartbeat_interval: _Seconds
    election_timeout: _Seconds
    max_requests: Annotated[int, Meta(ge=1)]
    max_bytes: Annotated[int, Meta(ge=1)]
    session_epoch: _Count = 0
    declared: Declared | None = None
    spec: MachineSpec | None = None


class RefusalCause(IntEnum):
    """Why a member refused a client that has the key or a credential."""

    #: The member has reached its limit of clients, or is shutting down.
    UNAVAILABLE = 0
    MACHINE = 1
    TICKET = 2
    #: The reasons of `PermissionDenied`.
    INSUFFICIENT = 3
    EXPIRED = 4
    REVOKED = 5


class Refusal(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The member's answer to a `Hello` whose proof is valid, if it refuses the client all the same.

    If ``cause`` is ``UNAVAILABLE``, the last three fields are as in `MemberStatus`, and the client may try
    the other ``members``.
    """

    proof: _Short
    cause: RefusalCause
    reason: str
    members: tuple[Member, ...] = ()
    cluster: _Short = b""
    is_lost: bool = False


class Kind(IntEnum):
    """The kind of a request."""

    #: The payload is that of a log entry: a command, with or without a session header.
    COMMAND = 0
    STRONG_QUERY = 1
    WEAK_QUERY = 2
    #: The payload is an `EventRequest`.
    EVENTS = 3
    #: Ends the ``EVENTS`` request with the same id, or the query if that is waiting behind slow ones. It has
    #: no reply of its own.
    CANCEL = 4
    #: ``EVENTS`` for the grant of a lock. It counts towards `MAX_LOCK_WAITS`, not ``max_requests``.
    LOCK_WAIT = 5
    #: A small command that may be repeated and reordered: the renewal of a lease. It has no session.
    #: It shares a frame only with its own kind, and it and its reply overtake all other requests.
    URGENT = 6
    #: ``EVENTS`` for a watch. While it waits, new events are pushed as ``PARTS``, up to one page of them.
    FOLLOW = 7
    #: Never sent. It stands for any kind of a later release, so that the rest of the frame can be served.
    UNKNOWN = -1

    @classmethod
    def _missing_(cls, value: object) -> Kind:
        return cls.UNKNOWN


class Request(msgspec.Struct, array_like=True, gc=False):
    """A client's calls of one kind, with one payload each. They have consecutive ids and separate outcomes.

    Attributes:
        id: The id of the first call. No two unanswered calls of a link have the same id.
        version: The oldest machine version that understands the payloads.
    """

    id: _Count
    kind: Kind
    payloads: Annotated[list[bytes], Meta(min_length=1, max_length=MAX_BATCH)]
    version: _Count = 1


class Requests(msgspec.Struct, array_like=True):
    """A frame from the client.

    Attributes:
        cluster: The id of the cluster that ``seen`` refers to.
        seen: The highest log index that the client has seen. No query may read an older state.
        offers: The trace contexts of its commands; see `mosaik.protocol.calls.tracing`.
        witness: A follower's statement of its term, read after all its queries began, which can confirm them;
            see `mosaik.protocol.calls.witness`.
        relied: The defaults of left-out fields on which its commands rely (`ReliedDefaults`); see
            `mosaik.replica.apply.versions.defaults`.
    """

    cluster: _Short
    seen: _Count
    items: Annotated[list[Request], Meta(max_length=MAX_BATCH)]
    offers: bytes = b""
    witness: Annotated[bytes, Meta(max_length=256)] = b""
    relied: bytes = b""


class Outcome(IntEnum):
    """The outcome of a call, which determines the meaning of `Reply.data`."""

    #: The data is the result, which may be a `Rejected` or a `CommandFailed`.
    RESULT = 0
    #: The data is an error for the caller.
    ERROR = 1
    #: This attempt had no effect and may be repeated. The data is the reason, as text.
    NOT_SERVED = 2
    #: The command may have been applied. The data is the reason, as text.
    UNKNOWN = 3
    #: The group has ended the session, so this attempt had no effect. The data is the epoch for a new one.
    NO_SESSION = 4
    #: The command ran, but its result was not kept. The data is the stand-in, which tells how it ended.
    NO_RESULT = 5
    #: The data has the results of queries of one state, or of commands with consecutive indices.
    RESULTS = 6
    #: The data has an `EventPage` for each id. These ``FOLLOW`` calls stay unanswered, and continue after it.
    PARTS = 7
    #: The call waits for a deployment, and should be repeated after a pause. The data is the reason, as text.
    DEFERRED = 8


class Reply(msgspec.Struct, array_like=True, gc=False):
    """The answer to a call, or to several.

    Attributes:
        index: The log index of the command, or of the state that the query read.
        others: With ``RESULTS`` or ``PARTS``, the ids of the calls after the first.
        site: Where a query has raised the error in ``data``.
    """

    id: _Count
    outcome: Outcome
    data: bytes = b""
    index: _Count = 0
    others: tuple[int, ...] = ()
    site: ErrorSite | None = None


class Replies(msgspec.Struct, array_like=True):
    """A frame from the member to the client, with the replies to any number of calls.

    ``cluster`` is the id of the cluster whose log the replies' indices refer to. ``status`` and ``spec``, the
    machine's schema, are set only if they have changed.
    """

    cluster: _Short
    items: list[Reply]
    status: MemberStatus | None = None
    spec: MachineSpec | None = None


event_request_codec: Final[Codec[EventRequest]] = PlainCodec(EventRequest, limit=MAX_FIRST_FRAME)
event_page_codec: Final[Codec[EventPage]] = PlainCodec(EventPage, limit=MAX_FRAME - 2 * BATCH_BYTES)
parts_codec: Final[Codec[list[EventPage]]] = PlainCodec(list[EventPage], limit=MAX_FRAME)
hello_codec: Final[Codec[Hello]] = PlainCodec(Hello, limit=MAX_FIRST_FRAME)
answer_codec: Final[Codec[Welcome | Refusal]] = PlainCodec(Welcome | Refusal, limit=MAX_FRAME)
requests_codec: Final[Codec[Requests]] = PlainCodec(Requests, limit=MAX_FRAME)
replies_codec: Final[Codec[Replies]] = PlainCodec(Replies, limit=MAX_FRAME)


#: Limit: The waiting watches of one client
#: Value: Half of `[clients] max_requests`. By default {max_watches(config.clients.max_requests)}.
#: Beyond it: `ConfigError` for a new watch
#: Metric: `client_watches`
def max_watches(max_requests: int) -> int:
    """Return how many watches a client may have. The rest of its requests is for other calls."""
    return max_requests // 2
