"""How keys and tokens are written: base64url, hexadecimal digits, PEM and JWK.

Errors never show what was read, and are not chained to errors that keep it: it may be a secret.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from typing import Any, Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from mosaik.errors import ConfigError
from mosaik.tickets.strict_json import parse_strict_object

__all__ = [
    "MAX_KEY_TEXT",
    "encode_base64url",
    "jwk_bytes",
    "jwk_members",
    "pem_key",
    "encode_private_pem",
    "encode_public_pem",
    "decode_base64url",
    "unhex",
]

#: The longest written key, in bytes.
MAX_KEY_TEXT: Final = 16 * 1024

_BASE64URL: Final = re.compile(r"[A-Za-z0-9_-]*", re.ASCII)


def encode_base64url(raw: bytes) -> str:
    """The bytes in base64url without padding (RFC 7515 §2)."""
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode("ascii")


def decode_base64url(text: str) -> bytes:
    """The bytes that `encode_base64url` wrote, and nothing else: each has one text only.

    Raises:
        ValueError: it is not that text of any bytes.
    """
    if not _BASE64URL.fullmatch(text):
        raise ValueError("it is not base64url without padding")
    try:
        raw = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
    except ValueError:
        raise ValueError("it is not base64url: of no whole number of bytes") from None
    if encode_base64url(raw) != text:
        raise ValueError("it is not base64url: its last bits are not zero")
    return raw


def unhex(what: str, text: str) -> bytes:
    """The bytes in hexadecimal digits.

    Raises:
        ConfigError: it is something else.
    """
    untyped: Any = text
    if not isinstance(untyped, str):
        raise ConfigError(f"{what}.hex takes text, not {type(untyped).__name__}")
    try:
        return bytes.fromhex(untyped.strip())
    except ValueError:
        raise ConfigError(f"{what}.hex takes an even number of hexadecimal digits") from None


_PEM_KEY: Final = re.compile(rb"-----BEGIN [A-Z ]*KEY-----")


def pem_key(what: str, text: str | bytes) -> Any:
    """The public or private key in a PEM text, as `cryptography` knows it.

    Raises:
        ConfigError: it is none, is encrypted, or of an unknown kind.
    """
    untyped: Any = text
    if not isinstance(untyped, str | bytes):
        raise ConfigError(f"{what}.pem takes a PEM text, not {type(untyped).__name__}")
    raw = untyped.encode(errors="replace") if isinstance(untyped, str) else untyped
    if len(raw) > MAX_KEY_TEXT:
        raise ConfigError(f"{what}: a PEM key has at most {MAX_KEY_TEXT} bytes, not {len(raw)}")
    if len(_PEM_KEY.findall(raw)) > 1:
        raise ConfigError(
            f"{what}: there are several keys in one PEM text; give each a file of its own"
        )
    if b"-----BEGIN " not in raw:
        raise ConfigError(f"{what}: this is no PEM text, which starts with -----BEGIN")
    try:
        if b"PRIVATE KEY-----" in raw:
            return serialization.load_pem_private_key(raw, password=None)
        return serialization.load_pem_public_key(raw)
    except TypeError:
        raise ConfigError(
            f"{what}: the PEM key is encrypted; decrypt it with: openssl pkey -in FILE"
        ) from None
    except (ValueError, UnsupportedAlgorithm):
        raise ConfigError(
            f"{what}: the PEM text is damaged, or of a kind of key that is not known here"
        ) from None


def encode_public_pem(key: Any) -> str:
    """A public key of `cryptography`'s as PEM (SubjectPublicKeyInfo)."""
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    pem: bytes = key.public_bytes(serialization.Encoding.PEM, form)
    return pem.decode("ascii")


def encode_private_pem(key: Any) -> str:
    """A private key of `cryptography`'s as PEM (PKCS 8, not encrypted)."""
    pem: bytes = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    return pem.decode("ascii")


def jwk_members(what: str, value: str | bytes | Mapping[str, Any]) -> dict[str, Any]:
    """The members of a JSON Web Key (RFC 7517).

    Raises:
        ConfigError: it is not a JSON object, a name stands twice in it, or it is not there to sign.
    """
    untyped: Any = value
    if isinstance(untyped, Mapping):
        members: dict[str, Any] = dict(value)  # type: ignore[arg-type]  # a mapping, as was just asked
    elif isinstance(untyped, str | bytes):
        raw = untyped.encode(errors="replace") if isinstance(untyped, str) else untyped
        if len(raw) > MAX_KEY_TEXT:
            raise ConfigError(f"{what}: a JWK has at most {MAX_KEY_TEXT} bytes, not {len(raw)}")
        try:
            members = parse_strict_object(raw)
        except ValueError as error:
            raise ConfigError(f"{what}: this is no JWK: {error}") from None
    else:
        raise ConfigError(f"{what}.jwk takes JSON or a mapping, not {type(untyped).__name__}")
    if "keys" in members:
        raise ConfigError(f"{what}: this is a set of JWKs; give one of its keys")
    if members.get("use", "sig") != "sig":
        raise ConfigError(f"{what}: the JWK is not for signatures, its use is not sig")
    return members


def jwk_bytes(what: str, members: Mapping[str, Any], name: str, size: int) -> bytes:
    """The bytes of one member of a JWK.

    Raises:
        ConfigError: it is missing, not base64url, or has not this many bytes.
    """
    text = members.get(name)
    if not isinstance(text, str):
        raise ConfigError(f"{what}: the JWK has no text {name!r}")
    try:
        raw = decode_base64url(text)
    except ValueError as error:
        raise ConfigError(f"{what}: {name!r} of the JWK: {error}") from None
    if len(raw) != size:
        raise ConfigError(f"{what}: {name!r} of the JWK has {size} bytes, not {len(raw)}")
    return raw
