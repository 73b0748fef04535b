"""HMAC keys (RFC 7518 §3.2): one secret that both signs and verifies."""

from __future__ import annotations

import os
from typing import Any, NoReturn, Self

from mosaik.errors import ConfigError
from mosaik.tickets.keys.base import SigningKey, VerifyingKey
from mosaik.tickets.pyjwt import decode_jwk


class HsKey(VerifyingKey, SigningKey):
    """A shared secret. **Every node that can verify tickets with it can also issue them.**

    Use it when all members trust each other. Use `Es256` or `EdDsa` when only an issuer may admit
    peers. Generate the key with `random`, not from a password: peers can learn the fingerprint and
    test guesses against it quickly.

    Raises:
        ConfigError: The size differs from that of the hash, or all bytes are zero.
    """

    __slots__ = ()
    kty, _form = "oct", "a secret"

    @classmethod
    def random(cls, *, kid: str | None = None) -> Self:
        """Generate a key from the operating system's random source."""
        return cls(os.urandom(cls._size), kid=kid)

    def verifying_key(self) -> Self:
        """Return this key, which also verifies."""
        return self

    def reveal(self) -> bytes:
        """Return the secret bytes. Share them only over a trusted channel."""
        return bytes(self.material)

    def to_pem(self) -> NoReturn:
        """Raise `ConfigError`, because HMAC keys have no PEM form."""
        raise ConfigError(f"{type(self).__name__} has no PEM form; store it as a JWK")

    @classmethod
    def _decode(cls, raw: bytes) -> bytes:
        return raw

    @classmethod
    def _raw_from_pem(cls, text: str | bytes) -> NoReturn:
        raise ConfigError(
            f"{cls.__name__} has no PEM form; store it as a JWK: "
            f'{{"kty": "oct", "alg": "{cls.algorithm}", "k": the secret in base64url}}'
        )

    @classmethod
    def _raw_from_jwk(cls, members: dict[str, Any]) -> bytes:
        problem = f"{cls.__name__}: 'k' of the JWK is missing or is not base64url"
        return bytes(decode_jwk(members, cls.algorithm, problem))

    def _fingerprint_input(self) -> bytes:
        return self.reveal()


class Hs256(HsKey):
    """A key for HMAC with SHA-256: 32 secret bytes. See `HsKey`."""

    __slots__ = ()
    algorithm, _size = "HS256", 32


class Hs384(HsKey):
    """A key for HMAC with SHA-384: 48 secret bytes. See `HsKey`."""

    __slots__ = ()
    algorithm, _size = "HS384", 48


class Hs512(HsKey):
    """A key for HMAC with SHA-512: 64 secret bytes. See `HsKey`."""

    __slots__ = ()
    algorithm, _size = "HS512", 64
