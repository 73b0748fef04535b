"""ECDSA keys on the curves P-256, P-384 and P-521 (RFC 7518 §3.4)."""

from __future__ import annotations

from typing import Self, TypeVar

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from mosaik.errors import ConfigError
from mosaik.tickets.keys.asymmetric import CURVES, AsymmetricSigningKey, AsymmetricVerifyingKey


class _EsVerifyingKey(AsymmetricVerifyingKey):
    __slots__ = ()
    kty, _form = "EC", "a compressed SEC1 point"

    @classmethod
    def _decode(cls, raw: bytes) -> ec.EllipticCurvePublicKey:
        try:
            return ec.EllipticCurvePublicKey.from_encoded_point(CURVES[cls.crv], raw)
        except ValueError:
            raise ConfigError(
                f"{cls.__name__}: the bytes are not a compressed point of {cls.crv}"
            ) from None

    @staticmethod
    def encode(material: ec.EllipticCurvePublicKey) -> bytes:
        """Return the point in compressed form (SEC 1 §2.3.3)."""
        return material.public_bytes(Encoding.X962, PublicFormat.CompressedPoint)


V = TypeVar("V", bound=_EsVerifyingKey)


class _EsSigningKey(AsymmetricSigningKey[V]):
    __slots__ = ()
    kty, _form = "EC", "a scalar"

    @classmethod
    def random(cls, *, kid: str | None = None) -> Self:
        """Generate a key from the operating system's random source."""
        return cls(cls._encode(ec.generate_private_key(CURVES[cls.crv])), kid=kid)

    @classmethod
    def _decode(cls, raw: bytes) -> ec.EllipticCurvePrivateKey:
        try:
            return ec.derive_private_key(int.from_bytes(raw, "big"), CURVES[cls.crv])
        except ValueError:
            raise ConfigError(
                f"{cls.__name__}: the scalar is not below the order of {cls.crv}"
            ) from None

    @classmethod
    def _encode(cls, material: ec.EllipticCurvePrivateKey) -> bytes:
        return material.private_numbers().private_value.to_bytes(cls._size, "big")


class Es256(_EsVerifyingKey):
    """A verifying key for ECDSA on P-256 with SHA-256: a compressed point of 33 bytes."""

    __slots__ = ()
    algorithm, crv, _size = "ES256", "P-256", 33


class Es384(_EsVerifyingKey):
    """A verifying key for ECDSA on P-384 with SHA-384: a compressed point of 49 bytes."""

    __slots__ = ()
    algorithm, crv, _size = "ES384", "P-384", 49


class Es512(_EsVerifyingKey):
    """A verifying key for ECDSA on P-521 with SHA-512: a compressed point of 67 bytes."""

    __slots__ = ()
    algorithm, crv, _size = "ES512", "P-521", 67


class Es256SigningKey(_EsSigningKey[Es256]):
    """The signing key for `Es256`: a big-endian scalar of 32 bytes."""

    __slots__ = ()
    algorithm, crv, _size = "ES256", "P-256", 32
    _verifying_class = Es256


class Es384SigningKey(_EsSigningKey[Es384]):
    """The signing key for `Es384`: a big-endian scalar of 48 bytes."""

    __slots__ = ()
    algorithm, crv, _size = "ES384", "P-384", 48
    _verifying_class = Es384


class Es512SigningKey(_EsSigningKey[Es512]):
    """The signing key for `Es512`: a big-endian scalar of 66 bytes."""

    __slots__ = ()
    algorithm, crv, _size = "ES512", "P-521", 66
    _verifying_class = Es512
