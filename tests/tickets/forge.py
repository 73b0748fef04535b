"""Hand-made tokens with arbitrary content, independent of PyJWT and `JwtTicketBuilder`."""

import base64
import hashlib
import hmac
import json
from typing import Any

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey
from mosaik.tickets import (
    EdDsaSigningKey,
    Es256SigningKey,
    Es384SigningKey,
    Es512SigningKey,
    Hs256,
    Hs384,
    Hs512,
    SigningKey,
    Ticket,
    TicketValidator,
)

NOW = 1_800_000_000.0
PEER = SecretKey.from_bytes(bytes(range(32))).peer
OTHER = SecretKey.from_bytes(bytes(range(1, 33))).peer

HS = Hs256(bytes(range(100, 132)))
ES = Es256SigningKey(bytes(range(1, 33)))
ED = EdDsaSigningKey(bytes(range(2, 34)))
KEYS: list[SigningKey] = [
    HS,
    Hs384(bytes(range(48))),
    Hs512(bytes(range(64))),
    ES,
    Es384SigningKey(bytes(range(48))),
    Es512SigningKey(b"\0" + bytes(range(65))),
    ED,
]

_HASHES = {"256": hashes.SHA256(), "384": hashes.SHA384(), "512": hashes.SHA512()}


def entry(*tickets: Ticket) -> PeerEntry:
    return PeerEntry(
        network=Digest("net"), version=PeerVersion(1, 1), peer=PEER, tickets=tuple(sorted(tickets))
    )


def accepted(validator: TicketValidator, data: bytes, now: float = NOW) -> bool:
    """Return True if the ticket is accepted and unexpired. A rejection is raised."""
    return not validator.validate(data, entry(), now).is_expired(now)


def b64(raw: bytes) -> bytes:
    return base64.urlsafe_b64encode(raw).rstrip(b"=")


def claims(**changes: Any) -> dict[str, Any]:
    """Return the claims of a valid ticket with changes applied. None removes a claim."""
    members = {"sub": PEER.hex(), "iss": "issuer", "exp": int(NOW) + 60, **changes}
    return {name: value for name, value in members.items() if value is not None}


def mac(secret: bytes, algorithm: str, signed: bytes) -> bytes:
    return hmac.digest(secret, signed, f"sha{algorithm[2:]}")


def signature(key: SigningKey, signed: bytes) -> bytes:
    """Sign bytes as in RFC 7515, appendix A."""
    secret = key.material
    if isinstance(secret, bytes):
        return hmac.new(secret, signed, getattr(hashlib, f"sha{key.algorithm[2:]}")).digest()
    if isinstance(secret, ec.EllipticCurvePrivateKey):
        r, s = decode_dss_signature(secret.sign(signed, ec.ECDSA(_HASHES[key.algorithm[2:]])))
        size = (secret.curve.key_size + 7) // 8
        return r.to_bytes(size, "big") + s.to_bytes(size, "big")
    result: bytes = secret.sign(signed)
    return result


def forged(
    key: SigningKey,
    payload: dict[str, Any] | bytes | str | None = None,
    header: dict[str, Any] | bytes | str | None = None,
    **head: Any,
) -> bytes:
    """Return a correctly signed token with any header and payload."""
    members = claims() if payload is None else payload
    header = {"alg": key.algorithm, "typ": "JWT", **head} if header is None else header
    signed = b64(_written(header)) + b"." + b64(_written(members))
    return signed + b"." + b64(signature(key, signed))


def _written(value: dict[str, Any] | bytes | str) -> bytes:
    if isinstance(value, bytes):
        return value
    return (value if isinstance(value, str) else json.dumps(value)).encode()
