"""Text encodings of keys and tokens: base64url, PEM and the JSON envelope of a JWK.

The input may be a secret, so errors never quote it and are not chained to errors that do.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from mosaik.errors import ConfigError
from mosaik.tickets.strict_json import parse_strict_object

#: Maximum size of a PEM or JWK text, in bytes.
MAX_KEY_TEXT: Final = 16 * 1024
_PEM_KEY: Final = re.compile(rb"-----BEGIN [A-Z ]*KEY-----")


def encode_base64url(raw: bytes) -> str:
    """Encode bytes as base64url without padding (RFC 7515 §2)."""
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode("ascii")


def decode_base64url(text: str) -> bytes:
    """Decode base64url, accepting only the text that `encode_base64url` produces.

    Raises:
        ValueError: The text has padding, a foreign character or non-zero trailing bits.
    """
    with suppress(ValueError):
        raw = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
        if encode_base64url(raw) == text:
            return raw
    raise ValueError("not base64url in canonical, unpadded form")


def parse_pem(name: str, text: object) -> Any:
    """Return the `cryptography` key in a PEM text. `name` prefixes error messages.

    Raises:
        ConfigError: The text does not hold exactly one unencrypted key.
    """
    raw = _to_bytes(name, "PEM text", text)
    if len(_PEM_KEY.findall(raw)) > 1:  # `cryptography` would silently use the first
        raise ConfigError(f"{name}: the PEM text holds several keys; put each in its own file")
    try:
        if is_private_pem(raw):
            return serialization.load_pem_private_key(raw, password=None)
        return serialization.load_pem_public_key(raw)
    except TypeError:
        raise ConfigError(
            f"{name}: the PEM key is encrypted; decrypt it with: openssl pkey -in FILE"
        ) from None
    except (ValueError, UnsupportedAlgorithm):
        raise ConfigError(
            f"{name}: not a valid PEM key of a supported type; PEM starts with -----BEGIN"
        ) from None


def is_private_pem(raw: bytes) -> bool:
    """Return True if a PEM text is labelled as a private key."""
    return b"PRIVATE KEY-----" in raw


def encode_public_pem(key: Any) -> str:
    """Encode a `cryptography` public key as SubjectPublicKeyInfo PEM."""
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    pem: bytes = key.public_bytes(serialization.Encoding.PEM, form)
    return pem.decode("ascii")


def encode_private_pem(key: Any) -> str:
    """Encode a `cryptography` private key as unencrypted PKCS 8 PEM."""
    form, encryption = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    pem: bytes = key.private_bytes(serialization.Encoding.PEM, form, encryption)
    return pem.decode("ascii")


def parse_jwk(name: str, value: str | bytes | Mapping[str, Any]) -> dict[str, Any]:
    """Return the members of a JSON Web Key (RFC 7517). `name` prefixes error messages.

    Raises:
        ConfigError: The value is not a strict JSON object, is a key set, or is not a signature key.
    """
    if isinstance(value, Mapping):
        members = dict(value)
    else:
        raw = _to_bytes(name, "JWK", value)
        try:
            members = parse_strict_object(raw)
        except ValueError as error:
            raise ConfigError(f"{name}: invalid JWK: {error}") from None
    if "keys" in members:
        raise ConfigError(f"{name}: this is a JWK set; pass one of its keys")
    if members.get("use", "sig") != "sig":
        raise ConfigError(f"{name}: the JWK is not a signature key; its use must be sig")
    return members


def _to_bytes(name: str, form: str, text: object) -> bytes:
    raw = text.encode(errors="replace") if isinstance(text, str) else text
    if not isinstance(raw, bytes):
        raise ConfigError(f"{name}: expected a {form}, not {type(text).__name__}")
    if len(raw) > MAX_KEY_TEXT:
        raise ConfigError(f"{name}: a {form} has at most {MAX_KEY_TEXT} bytes, not {len(raw)}")
    return raw
