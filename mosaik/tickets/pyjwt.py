"""PyJWT, which makes and verifies signatures; loaded when the first of them is.

Only its lower half is used, JSON Web *Signature*: whose key and algorithm count, and what the claims mean
and at what time, is decided here, by the configured key and the node's clock.
"""

from __future__ import annotations

from functools import cache
from importlib import metadata
from typing import TYPE_CHECKING, Any, Final

from mosaik.errors import ConfigError
from mosaik.tickets.keys.base import SigningKey, VerifyingKey

if TYPE_CHECKING:
    from jwt import PyJWS
    from jwt.types import SigOptions

__all__ = ["require_pyjwt", "signed_token", "verified_payload"]

#: Older ones let a JWK pass as an HMAC secret, and had no limit for unencoded payloads.
_OLDEST: Final = (2, 13)


@cache
def require_pyjwt() -> None:
    """Makes sure, without loading it, that PyJWT can be loaded.

    Raises:
        ConfigError: it is not installed, or too old.
    """
    install = "run: pip install 'mosaik-raft[jwt]'"
    try:
        version = metadata.version("pyjwt")
    except metadata.PackageNotFoundError:
        raise ConfigError(
            f"JSON Web Tokens need PyJWT, which is not installed; {install}"
        ) from None
    numbers = tuple(int(part) for part in version.split(".")[:2] if part.isdecimal())
    if numbers < _OLDEST:
        oldest = ".".join(map(str, _OLDEST))
        raise ConfigError(f"JSON Web Tokens need PyJWT {oldest} or newer, not {version}; {install}")


@cache
def _jws(algorithm: str) -> PyJWS:
    require_pyjwt()
    from jwt import PyJWS

    # One object for each algorithm, that knows no other: not "none", and not HMAC for public keys.
    options: SigOptions = {"verify_signature": True, "enforce_minimum_key_length": True}
    return PyJWS(algorithms=[algorithm], options=options)


def verified_payload(token: str, key: VerifyingKey) -> bytes | None:
    """The payload of a token that this key verifies with its own algorithm; None if it does not."""
    jws = _jws(key.algorithm)
    from jwt import PyJWTError

    try:
        payload: bytes = jws.decode(token, key.verifies_with, algorithms=[key.algorithm])
    except (PyJWTError, ValueError):
        return None
    return payload


def signed_token(payload: bytes, key: SigningKey, header: dict[str, Any]) -> str:
    """The payload as a token with this header, to which ``alg`` is added.

    Raises:
        ConfigError: PyJWT is missing or too old, or does not take the key.
    """
    jws = _jws(key.algorithm)
    from jwt import PyJWTError

    try:
        return jws.encode(payload, key.signs_with, algorithm=key.algorithm, headers=header)
    except PyJWTError as error:
        raise ConfigError(f"{key!r} cannot sign: {error}") from error
