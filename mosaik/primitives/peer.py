"""Node keys, and the signed entries in which nodes describe themselves.

A node's id is its Ed25519 public key. A node publishes its addresses, groups and tickets in a
signed, versioned `PeerEntry`. Any peer can relay the entry, because the signature prevents changes.
"""

from dataclasses import dataclass, field
from functools import lru_cache
from itertools import pairwise
from typing import Annotated, Any, Final, NamedTuple, Self

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from msgspec import Meta

from mosaik._util.validation import MAX_NAME, NAME_CHARACTERS
from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.encoding.digest import DIGEST_SIZE
from mosaik.errors import CodecError, ConfigError
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.ticket import MAX_TICKET_SIZE, Ticket

__all__ = ["PeerEntry", "PeerVersion", "SecretKey", "SignedPeerEntry"]

SIGNATURE_SIZE: Final = 64

#: The maximum size of an encoded entry in bytes: enough for about 1,000 groups and a few large
#: tickets.
MAX_ENTRY_SIZE: Final = 64 * 1024
#: Limit: The groups and collections of a node
#: Value: {MAX_GROUPS}, or fewer if large tickets fill its discovery entry of {MAX_ENTRY_SIZE:size}
#: Beyond it: `GroupError` from `join`
#: Metric: `groups`
MAX_GROUPS: Final = 1024
#: Limit: The streams that a node produces
#: Value: {MAX_STREAMS}
#: Beyond it: `ConfigError`
#: Remedy: Send several kinds of item on one stream.
MAX_STREAMS: Final = 128
#: Limit: The tickets of a node
#: Value: {MAX_TICKETS}, and {MAX_TICKETS_OF_CLASS} of one class
#: Beyond it: `add_ticket` drops expired and superseded tickets. If that makes no room, it raises an error.
#: Remedy: Remove tickets that no group needs.
MAX_TICKETS: Final = 32

#: The maximum number of tickets of one class. A validator tries every ticket of its class.
MAX_TICKETS_OF_CLASS: Final = 8

#: Domain separation: a signature of an entry is invalid for any other purpose.
_ENTRY_CONTEXT: Final = b"mosaik peer entry 1\0"
_FORMAT: Final = 1


class SecretKey:
    """A node's Ed25519 private key. It is omitted from `repr` and cannot be pickled."""

    __slots__ = ("peer", "private_key")

    def __init__(self, key: Ed25519PrivateKey) -> None:
        self.private_key: Final = key
        """The `cryptography` key object, which signs the node's TLS certificate."""
        self.peer: Final = PeerId.from_bytes(key.public_key().public_bytes_raw())
        """The public key, which is the id of the node."""

    @classmethod
    def generate(cls) -> Self:
        """Generate a random key."""
        return cls(Ed25519PrivateKey.generate())

    @classmethod
    def from_bytes(cls, secret: bytes) -> Self:
        """Load a key from its 32 secret bytes.

        Raises:
            ConfigError: `secret` is not 32 bytes long.
        """
        if len(secret) != DIGEST_SIZE:
            raise ConfigError(f"a secret key has {DIGEST_SIZE} bytes, not {len(secret)}")
        return cls(Ed25519PrivateKey.from_private_bytes(secret))

    def reveal(self) -> bytes:
        """Return the 32 secret bytes, for example to store them in a secret manager."""
        return self.private_key.private_bytes_raw()

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte signature of `message`."""
        return self.private_key.sign(message)

    def __repr__(self) -> str:
        return f"SecretKey(peer={self.peer.short})"

    def __reduce__(self) -> Any:
        raise TypeError("a SecretKey cannot be pickled; use reveal() and from_bytes()")


def verify(peer: PeerId, message: bytes, signature: bytes) -> bool:
    """Return True if `signature` is the signature of `message` by `peer`."""
    try:
        Ed25519PublicKey.from_public_bytes(peer).verify(signature, message)
    except InvalidSignature, ValueError:
        return False
    return True


class PeerVersion(NamedTuple):
    """The version of a peer entry. Versions sort by start time and then by update time.

    Attributes:
        start_ms: The time at which the node started, in Unix milliseconds.
        update_ms: The time of the last change, in Unix milliseconds. It increases with every
            change, even if the clock goes back.
    """

    start_ms: int
    update_ms: int

    def next(self, now_ms: int) -> PeerVersion:
        """Return the next version, given the current time in Unix milliseconds."""
        return PeerVersion(self.start_ms, max(self.update_ms, now_ms) + 1)


#: Bytes of one badge; see `mosaik.transport.badges`.
BADGE_SIZE: Final = 12

_Id = Annotated[bytes, Meta(min_length=DIGEST_SIZE, max_length=DIGEST_SIZE)]
_Address = Annotated[str, Meta(min_length=1, max_length=255)]
_Announcement = Annotated[bytes, Meta(min_length=32, max_length=128)]
_Millis = Annotated[int, Meta(ge=0, le=2**53)]


class _WireTicket(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    # The ticket's id is not sent: the receiver computes it, so that it cannot be forged.
    class_: _Id
    data: Annotated[bytes, Meta(max_length=MAX_TICKET_SIZE)]


class _Wire(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The signed part of an entry, with a limit on every field."""

    format: Annotated[int, Meta(ge=1, le=255)]
    network: _Id
    start_ms: _Millis
    update_ms: _Millis
    peer: _Id
    addresses: Annotated[tuple[_Address, ...], Meta(max_length=16)]
    tags: Annotated[tuple[_Id, ...], Meta(max_length=256)]
    groups: Annotated[tuple[_Id, ...], Meta(max_length=MAX_GROUPS)]
    name: Annotated[str, Meta(max_length=MAX_NAME, pattern=rf"\A[{NAME_CHARACTERS}]*\Z")]
    tickets: Annotated[tuple[_WireTicket, ...], Meta(max_length=MAX_TICKETS)]
    badges: Annotated[bytes, Meta(max_length=2 * MAX_GROUPS * BADGE_SIZE)] = b""
    streams: Annotated[tuple[_Announcement, ...], Meta(max_length=MAX_STREAMS)] = ()


class _WireSigned(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    entry: Annotated[bytes, Meta(max_length=MAX_ENTRY_SIZE)]
    signature: Annotated[bytes, Meta(min_length=SIGNATURE_SIZE, max_length=SIGNATURE_SIZE)]


_wire: Codec[_Wire] = PlainCodec(_Wire, limit=MAX_ENTRY_SIZE)
_wire_signed: Codec[_WireSigned] = PlainCodec(_WireSigned, limit=MAX_ENTRY_SIZE + 128)


class PeerEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A node's description of itself, which it signs and gossips to the other nodes of its network.

    Attributes:
        network: The id of the node's network.
        version: The version of this entry.
        peer: The node's id.
        addresses: The addresses at which the node accepts connections.
        tags: Labels by which other nodes can find the node.
        groups: The ids of the groups that the node has joined.
        tickets: The node's credentials for groups that require them. They are distinct, and
            receivers see them sorted by class and data.
        name: The name that the node shows to operators. It need not be unique, and may be empty.
        badges: Evidence of the node's group keys, which only their other users can check.
        streams: The streams that the node produces, encrypted; see `mosaik.streams.key`.
    """

    network: Digest
    version: PeerVersion
    peer: PeerId
    addresses: tuple[str, ...] = ()
    tags: frozenset[Digest] = frozenset()
    groups: frozenset[Digest] = frozenset()
    tickets: tuple[Ticket, ...] = ()
    name: str = ""
    badges: bytes = b""
    streams: frozenset[bytes] = frozenset()

    @property
    def label(self) -> str:
        """The node's short id and its name, for messages."""
        return f"{self.peer.short} ({self.name})" if self.name else self.peer.short

    def is_newer_than(self, other: PeerEntry) -> bool:
        """Return True if this entry has a strictly higher version than `other`."""
        return self.version > other.version

    def tickets_of(self, class_: bytes) -> tuple[Ticket, ...]:
        """Return the node's tickets (credentials) whose `Ticket.class_` is `class_`."""
        return tuple(ticket for ticket in self.tickets if ticket.class_ == class_)

    def revised(self, now_ms: int, **changes: Any) -> PeerEntry:
        """Return a copy with the given fields replaced and the next version."""
        return msgspec.structs.replace(self, version=self.version.next(now_ms), **changes)

    def sign(self, secret: SecretKey) -> SignedPeerEntry:
        """Sign this entry with the node's key.

        Raises:
            ConfigError: `secret` is not the key of `peer`.
            CodecError: A field exceeds its limit.
            FrameTooLarge: The encoded entry exceeds `MAX_ENTRY_SIZE`.
        """
        if secret.peer != self.peer:
            raise ConfigError(
                f"the entry of {self.peer.short} cannot be signed with the key of "
                f"{secret.peer.short}; a node signs only for itself"
            )
        encoded = self._encode()
        _decode_entry(encoded)  # enforce the limits that receivers enforce
        signature = secret.sign(_ENTRY_CONTEXT + encoded)
        return SignedPeerEntry(self, _wire_signed.encode(_WireSigned(encoded, signature)))

    def _encode(self) -> bytes:
        return _wire.encode(
            _Wire(
                format=_FORMAT,
                network=self.network,
                start_ms=self.version.start_ms,
                update_ms=self.version.update_ms,
                peer=self.peer,
                addresses=self.addresses,
                tags=tuple(sorted(self.tags)),
                groups=tuple(sorted(self.groups)),
                tickets=tuple(_WireTicket(t.class_, t.data) for t in sorted(self.tickets)),
                name=self.name,
                badges=self.badges,
                streams=tuple(sorted(self.streams)),
            )
        )


def _decode_entry(encoded: bytes) -> PeerEntry:
    wire = _wire.decode(encoded)
    if wire.format != _FORMAT:
        raise CodecError(
            f"the peer entry has format {wire.format}; this version reads format {_FORMAT}"
        )
    tickets = tuple(sorted(Ticket(Digest.from_bytes(t.class_), t.data) for t in wire.tickets))
    if any(first == second for first, second in pairwise(tickets)):
        raise CodecError("the peer entry holds the same ticket twice")
    # Tickets are sorted by class, so a class has too many if two tickets this far apart share it.
    apart = zip(tickets, tickets[MAX_TICKETS_OF_CLASS:], strict=False)
    if any(first.class_ == last.class_ for first, last in apart):
        raise CodecError(
            f"the peer entry holds more than {MAX_TICKETS_OF_CLASS} tickets of one class; "
            "remove unused tickets, or issue one ticket for several groups"
        )
    return PeerEntry(
        network=Digest.from_bytes(wire.network),
        version=PeerVersion(wire.start_ms, wire.update_ms),
        peer=PeerId.from_bytes(wire.peer),
        addresses=wire.addresses,
        tags=frozenset(map(Digest.from_bytes, wire.tags)),
        groups=frozenset(map(Digest.from_bytes, wire.groups)),
        tickets=tickets,
        name=wire.name,
        badges=wire.badges,
        streams=frozenset(wire.streams),
    )


@dataclass(frozen=True, slots=True, repr=False)
class SignedPeerEntry:
    """A peer entry with a verified signature.

    Only `PeerEntry.sign` and `decode` create instances, so the signature is always valid.

    Attributes:
        entry: The decoded entry.
        raw: The encoded entry and its signature, as sent to peers.
    """

    entry: PeerEntry = field(compare=False)
    raw: bytes

    @classmethod
    def decode(cls, raw: bytes) -> SignedPeerEntry:
        """Decode an entry and verify its signature.

        Raises:
            CodecError: `raw` is malformed, exceeds a limit, or was not signed by the peer that it
                names.
        """
        signed, entry = _decode_signed(raw)
        if not verify(entry.peer, _ENTRY_CONTEXT + signed.entry, signed.signature):
            raise CodecError(f"an entry of {entry.peer.short} was not signed by that peer")
        return cls(entry, raw)

    @staticmethod
    def peek(raw: bytes) -> PeerEntry:
        """Decode an entry **without** verifying its signature.

        Verification costs about fifty times as much as decoding, and gossip delivers most entries
        more than once. Use this method only to discard stale entries, and call `decode` for the
        rest.

        Raises:
            CodecError: `raw` is malformed or exceeds a limit.
        """
        return _decode_signed(raw)[1]

    def __repr__(self) -> str:
        return f"SignedPeerEntry({self.entry.peer.short}, version={tuple(self.entry.version)})"


@lru_cache(maxsize=16)  # An entry arrives by several routes, and a long one is slow to decode.
def _decode_signed(raw: bytes) -> tuple[_WireSigned, PeerEntry]:
    signed = _wire_signed.decode(raw)
    return signed, _decode_entry(signed.entry)
