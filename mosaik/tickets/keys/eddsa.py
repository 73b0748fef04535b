"""Ed25519 keys (RFC 8032, RFC 8037)."""

from __future__ import annotations

from typing import Final, Self

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from mosaik.errors import ConfigError
from mosaik.tickets.keys.asymmetric import AsymmetricSigningKey, AsymmetricVerifyingKey

#: The field prime and the curve constant (RFC 8032 §5.1).
_P: Final = 2**255 - 19
_D: Final = -121665 * pow(121666, -1, _P) % _P
#: The y coordinates of the eight points of order 1, 2, 4 and 8.
_ORDER_8_Y: Final = 0x05FC536D880238B13933C6D305ACDFD5F098EFF289F4C345B027B2C28F95E826
_SMALL_ORDER_Y: Final = (1, _P - 1, 0, _ORDER_8_Y, _P - _ORDER_8_Y)


class EdDsa(AsymmetricVerifyingKey):
    """A verifying key for Ed25519: a public key of 32 bytes.

    Raises:
        ConfigError: The bytes are not a point of the curve, or are a point of small order, for which
            signatures can be forged.
    """

    __slots__ = ()
    algorithm, kty, crv = "EdDSA", "OKP", "Ed25519"
    _size, _form = 32, "a public key"

    @classmethod
    def _decode(cls, raw: bytes) -> Ed25519PublicKey:
        # `cryptography` accepts any 32 bytes. A point exists if x² is a square (RFC 8032 §5.1.3).
        y = int.from_bytes(raw, "little") & (2**255 - 1)
        x_squared = (y * y - 1) * pow(_D * y * y + 1, -1, _P)
        if y >= _P or pow(x_squared, (_P - 1) // 2, _P) not in (0, 1):
            raise ConfigError(f"{cls.__name__}: the bytes are not a point of Ed25519")
        if y in _SMALL_ORDER_Y:
            raise ConfigError(f"{cls.__name__}: the point has small order, which allows forgery")
        return Ed25519PublicKey.from_public_bytes(raw)

    @staticmethod
    def encode(material: Ed25519PublicKey) -> bytes:
        """Return the 32 bytes of the public key."""
        return material.public_bytes_raw()


class EdDsaSigningKey(AsymmetricSigningKey[EdDsa]):
    """The signing key for `EdDsa`: any 32 bytes that are not all zero."""

    __slots__ = ()
    algorithm, kty, crv = "EdDSA", "OKP", "Ed25519"
    _size, _form = 32, "a private key"
    _verifying_class = EdDsa

    @classmethod
    def random(cls, *, kid: str | None = None) -> Self:
        """Generate a key from the operating system's random source."""
        return cls(cls._encode(Ed25519PrivateKey.generate()), kid=kid)

    @classmethod
    def _decode(cls, raw: bytes) -> Ed25519PrivateKey:
        return Ed25519PrivateKey.from_private_bytes(raw)

    @classmethod
    def _encode(cls, material: Ed25519PrivateKey) -> bytes:
        return material.private_bytes_raw()
