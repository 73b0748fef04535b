"""HMAC keys: one secret that signs and verifies."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from typing import Any, ClassVar, NoReturn, Self

from mosaik.errors import ConfigError
from mosaik.tickets.keys.base import SecretKeyMixin, SigningKey, VerifyingKey
from mosaik.tickets.keys.encoding import encode_base64url, jwk_bytes

__all__ = ["Hs256", "Hs384", "Hs512", "HsKey"]


class HsKey(SecretKeyMixin, VerifyingKey, SigningKey):
    """A secret that signs and verifies: **every node that verifies with it can make tickets, too**.

    Use it where all members trust each other, and `Es256` or `EdDsa` where only an issuer may let others
    in. Take the bytes from `random`, not from words: the fingerprint is known to others, and guessing is
    fast.

    Raises:
        ConfigError: not exactly as many bytes as the hash has, or all of them zero.
    """

    __slots__ = ("_secret",)

    kty: ClassVar[str] = "oct"
    _form: ClassVar[str] = "a secret"

    def _take(self, raw: bytes) -> bytes:
        if not any(raw):
            raise ConfigError(
                f"{self._name()} of zero bytes is no secret; use {self._name()}.random()"
            )
        self._secret = raw
        return raw

    @classmethod
    def random(cls, *, kid: str | None = None) -> Self:
        """A new key from the operating system's randomness."""
        return cls(os.urandom(cls._size), kid=kid)

    @property
    def verifies_with(self) -> bytes:
        """The secret."""
        return self._secret

    @property
    def signs_with(self) -> bytes:
        """The secret."""
        return self._secret

    def verifying_key(self) -> Self:
        """This key."""
        return self

    def reveal(self) -> bytes:
        """The secret bytes, to hand them to others over a channel you trust."""
        return self._secret

    def to_pem(self) -> NoReturn:
        """There is none.

        Raises:
            ConfigError: always.
        """
        raise ConfigError(f"{self._name()} has no PEM form; it is kept as a JWK")

    def to_jwk(self) -> dict[str, str]:
        """The members of the key's JWK, with the secret."""
        return {**self._jwk_head(), "k": encode_base64url(self._secret)}

    def _written(self) -> str:
        return json.dumps(self.to_jwk(), indent=2) + "\n"

    @classmethod
    def _of_pem(cls, text: str | bytes) -> NoReturn:
        raise ConfigError(
            f"{cls._name()} is kept as a JWK: "
            f'{{"kty": "oct", "alg": "{cls.algorithm}", "k": the secret in base64url}}'
        )

    @classmethod
    def _of_jwk(cls, members: Mapping[str, Any]) -> bytes:
        return jwk_bytes(cls._name(), members, "k", cls._size)


class Hs256(HsKey):
    """HMAC with SHA-256: 32 secret bytes. See `HsKey`."""

    __slots__ = ()
    algorithm: ClassVar[str] = "HS256"
    _size: ClassVar[int] = 32


class Hs384(HsKey):
    """HMAC with SHA-384: 48 secret bytes. See `HsKey`."""

    __slots__ = ()
    algorithm: ClassVar[str] = "HS384"
    _size: ClassVar[int] = 48


class Hs512(HsKey):
    """HMAC with SHA-512: 64 secret bytes. See `HsKey`."""

    __slots__ = ()
    algorithm: ClassVar[str] = "HS512"
    _size: ClassVar[int] = 64
