"""The messages of the gossip protocol by which nodes discover each other."""

from collections.abc import Iterable, Iterator
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.encoding.digest import DIGEST_SIZE
from mosaik.errors import CodecError
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import (
    MAX_ENTRY_SIZE,
    SIGNATURE_SIZE,
    PeerVersion,
    SecretKey,
    verify,
)

PROTOCOL: Final = "mosaik/discovery/1"

#: Maximum bytes of entries in one message.
_BATCH: Final = 256 * 1024
_MAX_ENTRIES: Final = 4096
_CONTEXT: Final = b"mosaik departure 1\0"

_Raw = Annotated[bytes, Meta(max_length=MAX_ENTRY_SIZE + 128)]
_Id = Annotated[bytes, Meta(min_length=DIGEST_SIZE, max_length=DIGEST_SIZE)]
_Signature = Annotated[bytes, Meta(min_length=SIGNATURE_SIZE, max_length=SIGNATURE_SIZE)]
_Millis = Annotated[int, Meta(ge=0, le=2**53)]


class Entries(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A message with encoded, signed entries. They are part of a full catalog, or updates to it."""

    raws: Annotated[tuple[_Raw, ...], Meta(max_length=_MAX_ENTRIES)]


class CatalogEnd(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The marker that follows the last entry of a full catalog."""


class Pull(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A request for the receiver's full catalog."""


class DepartureMessage(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A message with an encoded `SignedDeparture`, in which a peer announces that it is leaving."""

    raw: Annotated[bytes, Meta(max_length=256)]


Message = Entries | CatalogEnd | Pull | DepartureMessage
codec: Final[Codec[Message]] = PlainCodec(Message, limit=_BATCH + 2 * MAX_ENTRY_SIZE)


def encode_batches(raws: Iterable[bytes]) -> Iterator[bytes]:
    """Encode entries as a sequence of `Entries` messages of bounded size."""
    batch: list[bytes] = []
    size = 0
    for raw in raws:
        if batch and (size + len(raw) > _BATCH or len(batch) == _MAX_ENTRIES):
            yield codec.encode(Entries(tuple(batch)))
            batch, size = [], 0
        batch.append(raw)
        size += len(raw)
    if batch:
        yield codec.encode(Entries(tuple(batch)))


class _Signed(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    network: _Id
    peer: _Id
    start_ms: _Millis
    update_ms: _Millis
    time_ms: _Millis
    signature: _Signature

    def signed_bytes(self) -> bytes:
        numbers = (self.start_ms, self.update_ms, self.time_ms)
        return b"".join(
            [_CONTEXT, self.network, self.peer, *(number.to_bytes(8, "big") for number in numbers)]
        )


_signed: Codec[_Signed] = PlainCodec(_Signed, limit=256)


class SignedDeparture(msgspec.Struct, frozen=True):
    """A peer's announcement that it is leaving the network, with a verified signature.

    The peer's entries up to ``version`` are invalid. ``time_ms`` counts from 1970.
    """

    network: Digest
    peer: PeerId
    version: PeerVersion
    time_ms: int
    raw: bytes

    @classmethod
    def sign(
        cls, secret: SecretKey, network: Digest, version: PeerVersion, time_ms: int
    ) -> SignedDeparture:
        unsigned = _Signed(network, secret.peer, *version, time_ms, bytes(SIGNATURE_SIZE))
        signature = secret.sign(unsigned.signed_bytes())
        raw = _signed.encode(msgspec.structs.replace(unsigned, signature=signature))
        return cls(network, secret.peer, version, time_ms, raw)

    @classmethod
    def decode(cls, raw: bytes) -> SignedDeparture:
        """Decode a departure. Raise `CodecError` unless it is valid and the departing peer has signed it."""
        signed = _signed.decode(raw)
        peer = PeerId.from_bytes(signed.peer)
        if not verify(peer, signed.signed_bytes(), signed.signature):
            raise CodecError(f"a departure of {peer.short} was not signed by that peer")
        version = PeerVersion(signed.start_ms, signed.update_ms)
        return cls(Digest.from_bytes(signed.network), peer, version, signed.time_ms, raw)
