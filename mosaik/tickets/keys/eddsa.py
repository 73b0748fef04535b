"""Ed25519 keys (RFC 8032, RFC 8037)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar, Final, Self

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from mosaik.errors import ConfigError
from mosaik.tickets.keys.base import Key, SecretKeyMixin, SigningKey, VerifyingKey, restored
from mosaik.tickets.keys.encoding import (
    encode_base64url,
    encode_private_pem,
    encode_public_pem,
    jwk_bytes,
    pem_key,
)

__all__ = ["EdDsa", "EdDsaSigningKey"]

#: The field's prime and the curve's constant (RFC 8032 §5.1).
_P: Final = 2**255 - 19
_D: Final = -121665 * pow(121666, -1, _P) % _P


class _EdKey(Key):
    __slots__ = ()

    algorithm: ClassVar[str] = "EdDSA"
    kty: ClassVar[str] = "OKP"
    crv: ClassVar[str | None] = "Ed25519"
    _size: ClassVar[int] = 32


class EdDsa(VerifyingKey, _EdKey):
    """Verifies Ed25519 signatures: the 32 bytes of a public key.

    Raises:
        ConfigError: the bytes are no point of the curve, or one of the few for which anybody can make a
            signature.
    """

    __slots__ = ("_key",)

    secret: ClassVar[bool] = False
    _form: ClassVar[str] = "a public key"

    def _take(self, raw: bytes) -> bytes:
        _check_point(self._name(), raw)
        self._key = Ed25519PublicKey.from_public_bytes(raw)
        return raw

    @property
    def verifies_with(self) -> Ed25519PublicKey:
        """The key, as `cryptography` knows it."""
        return self._key

    def to_bytes(self) -> bytes:
        """The 32 bytes of the key."""
        return self._key.public_bytes_raw()

    def to_pem(self) -> str:
        """The key as PEM (SubjectPublicKeyInfo)."""
        return encode_public_pem(self._key)

    def to_jwk(self) -> dict[str, str]:
        """The members of the key's JWK."""
        return {**self._jwk_head(), "x": encode_base64url(self.to_bytes())}

    @classmethod
    def _of_pem(cls, text: str | bytes) -> bytes:
        key = pem_key(cls._name(), text)
        if isinstance(key, Ed25519PrivateKey):
            raise ConfigError(
                f"{cls._name()}: this is a signing key; nodes that verify need only its verifying_key()"
            )
        if not isinstance(key, Ed25519PublicKey):
            raise ConfigError(f"{cls._name()}: the PEM key is not of Ed25519")
        return key.public_bytes_raw()

    @classmethod
    def _of_jwk(cls, members: Mapping[str, Any]) -> bytes:
        if "d" in members:
            raise ConfigError(
                f"{cls._name()}: the JWK holds a signing key; take its member d away for those who verify"
            )
        return jwk_bytes(cls._name(), members, "x", cls._size)

    def __reduce__(self) -> Any:
        return restored, (type(self), self.to_bytes(), self.kid)


class EdDsaSigningKey(SecretKeyMixin, SigningKey, _EdKey):
    """Signs for `EdDsa`: the 32 bytes of a private key, any of which are one."""

    __slots__ = ("_key",)

    _form: ClassVar[str] = "a private key"

    def _take(self, raw: bytes) -> bytes:
        if not any(raw):
            raise ConfigError(
                f"{self._name()} of zero bytes is no secret; use {self._name()}.random()"
            )
        self._key = Ed25519PrivateKey.from_private_bytes(raw)
        return self._key.public_key().public_bytes_raw()

    @classmethod
    def random(cls, *, kid: str | None = None) -> Self:
        """A new key from the operating system's randomness."""
        return cls(Ed25519PrivateKey.generate().private_bytes_raw(), kid=kid)

    @property
    def signs_with(self) -> Ed25519PrivateKey:
        """The key, as `cryptography` knows it."""
        return self._key

    def verifying_key(self) -> EdDsa:
        """The public half."""
        return EdDsa(self._key.public_key().public_bytes_raw(), kid=self.kid)

    def reveal(self) -> bytes:
        """The 32 secret bytes, to keep them somewhere safe."""
        return self._key.private_bytes_raw()

    def to_pem(self) -> str:
        """The key as PEM (PKCS 8, not encrypted): a secret."""
        return encode_private_pem(self._key)

    def to_jwk(self) -> dict[str, str]:
        """The members of the key's JWK, with the secret ``d``."""
        public = encode_base64url(self._key.public_key().public_bytes_raw())
        return {**self._jwk_head(), "x": public, "d": encode_base64url(self.reveal())}

    @classmethod
    def _of_pem(cls, text: str | bytes) -> bytes:
        key = pem_key(cls._name(), text)
        if isinstance(key, Ed25519PublicKey):
            raise ConfigError(f"{cls._name()}: this is a verifying key, which cannot sign")
        if not isinstance(key, Ed25519PrivateKey):
            raise ConfigError(f"{cls._name()}: the PEM key is not of Ed25519")
        return key.private_bytes_raw()

    @classmethod
    def _of_jwk(cls, members: Mapping[str, Any]) -> bytes:
        if "d" not in members:
            raise ConfigError(f"{cls._name()}: the JWK holds a verifying key, which cannot sign")
        secret = jwk_bytes(cls._name(), members, "d", cls._size)
        if "x" in members:
            public = jwk_bytes(cls._name(), members, "x", cls._size)
            if cls(secret).verifying_key().to_bytes() != public:
                raise ConfigError(f"{cls._name()}: d of the JWK does not belong to its x")
        return secret


def _check_point(what: str, raw: bytes) -> None:
    """Refuses what `cryptography` takes for a key until a signature is verified, and some that it takes then.

    Bytes that are no point verify nothing, which is found out late. A point of small order verifies
    signatures that anybody can make; 32 zero bytes are such a point.
    """
    y = int.from_bytes(raw, "little") & (2**255 - 1)
    # RFC 8032 §5.1.3: x² = (y² - 1) / (d·y² + 1)
    square = (y * y - 1) * pow(_D * y * y + 1, -1, _P) % _P
    if y >= _P or pow(square, (_P - 1) // 2, _P) not in (0, 1):
        raise ConfigError(f"{what}: the bytes are no point of Ed25519")
    # The order of a point divides 8 if doubling it three times ends at the neutral element, y = 1. Of a
    # doubled point only x² and y are needed, and on this curve they are y' = (y² + x²) / (1 - d·x²·y²).
    for _ in range(3):
        product = _D * square * y * y
        y = (y * y + square) * pow(1 - product, -1, _P) % _P
        square = (y * y - 1) * pow(_D * y * y + 1, -1, _P) % _P
    if y == 1:
        raise ConfigError(f"{what}: a point of small order, for which anybody can make a signature")
