"""ECDSA keys on the curves P-256, P-384 and P-521 (RFC 7518 §3.4)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar, Self

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from mosaik.errors import ConfigError
from mosaik.tickets.keys.base import Key, SecretKeyMixin, SigningKey, VerifyingKey, restored
from mosaik.tickets.keys.encoding import (
    encode_base64url,
    encode_private_pem,
    encode_public_pem,
    jwk_bytes,
    pem_key,
)

__all__ = [
    "Es256",
    "Es256SigningKey",
    "Es384",
    "Es384SigningKey",
    "Es512",
    "Es512SigningKey",
    "EsSigningKey",
    "EsVerifyingKey",
]


class _EsKey(Key):
    """What both halves have in common."""

    __slots__ = ()

    kty: ClassVar[str] = "EC"
    _curve: ClassVar[ec.EllipticCurve]

    @classmethod
    def _coordinate(cls) -> int:
        """Bytes of a coordinate, and of a scalar."""
        return (cls._curve.key_size + 7) // 8

    @classmethod
    def _point_of_jwk(cls, members: Mapping[str, Any]) -> bytes:
        x, y = (jwk_bytes(cls._name(), members, name, cls._coordinate()) for name in ("x", "y"))
        try:
            point = ec.EllipticCurvePublicKey.from_encoded_point(cls._curve, b"\4" + x + y)
        except ValueError:
            raise ConfigError(
                f"{cls._name()}: x and y of the JWK are no point of {cls.crv}"
            ) from None
        return _compressed(point)


class EsVerifyingKey(VerifyingKey, _EsKey):
    """The public half: a point of the curve, in the compressed form of SEC 1 §2.3.3.

    Raises:
        ConfigError: the bytes are no compressed point of this curve.
    """

    __slots__ = ("_key",)

    secret: ClassVar[bool] = False
    _form: ClassVar[str] = "a compressed SEC1 point"

    def _take(self, raw: bytes) -> bytes:
        try:
            self._key = ec.EllipticCurvePublicKey.from_encoded_point(self._curve, raw)
        except ValueError:
            raise ConfigError(
                f"{self._name()}: the bytes are no compressed point of {self.crv}"
            ) from None
        return raw

    @property
    def verifies_with(self) -> ec.EllipticCurvePublicKey:
        """The point, as `cryptography` knows it."""
        return self._key

    def to_bytes(self) -> bytes:
        """The point in compressed form."""
        return _compressed(self._key)

    def to_pem(self) -> str:
        """The key as PEM (SubjectPublicKeyInfo)."""
        return encode_public_pem(self._key)

    def to_jwk(self) -> dict[str, str]:
        """The members of the key's JWK."""
        return {**self._jwk_head(), **_coordinates(self._key)}

    @classmethod
    def _of_pem(cls, text: str | bytes) -> bytes:
        key = pem_key(cls._name(), text)
        if isinstance(key, ec.EllipticCurvePrivateKey):
            raise ConfigError(
                f"{cls._name()}: this is a signing key; nodes that verify need only its verifying_key()"
            )
        if not isinstance(key, ec.EllipticCurvePublicKey) or key.curve.name != cls._curve.name:
            raise ConfigError(f"{cls._name()}: the PEM key is not of {cls.crv}")
        return _compressed(key)

    @classmethod
    def _of_jwk(cls, members: Mapping[str, Any]) -> bytes:
        if "d" in members:
            raise ConfigError(
                f"{cls._name()}: the JWK holds a signing key; take its member d away for those who verify"
            )
        return cls._point_of_jwk(members)

    def __reduce__(self) -> Any:
        return restored, (type(self), self.to_bytes(), self.kid)


class EsSigningKey(SecretKeyMixin, SigningKey, _EsKey):
    """The secret half: a scalar, big-endian.

    Raises:
        ConfigError: the scalar is zero or not below the order of the curve.
    """

    __slots__ = ("_key",)

    _form: ClassVar[str] = "a scalar"

    def _take(self, raw: bytes) -> bytes:
        try:
            self._key = ec.derive_private_key(int.from_bytes(raw, "big"), self._curve)
        except ValueError:
            raise ConfigError(
                f"{self._name()}: the scalar is zero, or not below the order of {self.crv}"
            ) from None
        return _compressed(self._key.public_key())

    @classmethod
    def random(cls, *, kid: str | None = None) -> Self:
        """A new key from the operating system's randomness."""
        return cls(cls._scalar(ec.generate_private_key(cls._curve)), kid=kid)

    @property
    def signs_with(self) -> ec.EllipticCurvePrivateKey:
        """The key, as `cryptography` knows it."""
        return self._key

    def reveal(self) -> bytes:
        """The scalar, to keep it somewhere safe."""
        return self._scalar(self._key)

    def to_pem(self) -> str:
        """The key as PEM (PKCS 8, not encrypted): a secret."""
        return encode_private_pem(self._key)

    def to_jwk(self) -> dict[str, str]:
        """The members of the key's JWK, with the secret ``d``."""
        point = _coordinates(self._key.public_key())
        return {**self._jwk_head(), **point, "d": encode_base64url(self.reveal())}

    @classmethod
    def _of_pem(cls, text: str | bytes) -> bytes:
        key = pem_key(cls._name(), text)
        if isinstance(key, ec.EllipticCurvePublicKey):
            raise ConfigError(f"{cls._name()}: this is a verifying key, which cannot sign")
        if not isinstance(key, ec.EllipticCurvePrivateKey) or key.curve.name != cls._curve.name:
            raise ConfigError(f"{cls._name()}: the PEM key is not of {cls.crv}")
        return cls._scalar(key)

    @classmethod
    def _of_jwk(cls, members: Mapping[str, Any]) -> bytes:
        if "d" not in members:
            raise ConfigError(f"{cls._name()}: the JWK holds a verifying key, which cannot sign")
        scalar = jwk_bytes(cls._name(), members, "d", cls._coordinate())
        if {"x", "y"} & members.keys():
            point = cls._point_of_jwk(members)
            if _compressed(cls(scalar)._key.public_key()) != point:
                raise ConfigError(f"{cls._name()}: d of the JWK does not belong to its x and y")
        return scalar

    @classmethod
    def _scalar(cls, key: ec.EllipticCurvePrivateKey) -> bytes:
        return key.private_numbers().private_value.to_bytes(cls._coordinate(), "big")


class _P256(_EsKey):
    __slots__ = ()
    algorithm: ClassVar[str] = "ES256"
    crv: ClassVar[str | None] = "P-256"
    _curve: ClassVar[ec.EllipticCurve] = ec.SECP256R1()


class _P384(_EsKey):
    __slots__ = ()
    algorithm: ClassVar[str] = "ES384"
    crv: ClassVar[str | None] = "P-384"
    _curve: ClassVar[ec.EllipticCurve] = ec.SECP384R1()


class _P521(_EsKey):
    __slots__ = ()
    algorithm: ClassVar[str] = "ES512"
    crv: ClassVar[str | None] = "P-521"
    _curve: ClassVar[ec.EllipticCurve] = ec.SECP521R1()


class Es256(EsVerifyingKey, _P256):
    """Verifies ECDSA on P-256 with SHA-256: a compressed point of 33 bytes. See `EsVerifyingKey`."""

    __slots__ = ()
    _size: ClassVar[int] = 33


class Es384(EsVerifyingKey, _P384):
    """Verifies ECDSA on P-384 with SHA-384: a compressed point of 49 bytes. See `EsVerifyingKey`."""

    __slots__ = ()
    _size: ClassVar[int] = 49


class Es512(EsVerifyingKey, _P521):
    """Verifies ECDSA on P-521 with SHA-512: a compressed point of 67 bytes. See `EsVerifyingKey`."""

    __slots__ = ()
    _size: ClassVar[int] = 67


class Es256SigningKey(EsSigningKey, _P256):
    """Signs for `Es256`: a scalar of 32 bytes. See `EsSigningKey`."""

    __slots__ = ()
    _size: ClassVar[int] = 32

    def verifying_key(self) -> Es256:
        """The public half."""
        return Es256(_compressed(self._key.public_key()), kid=self.kid)


class Es384SigningKey(EsSigningKey, _P384):
    """Signs for `Es384`: a scalar of 48 bytes. See `EsSigningKey`."""

    __slots__ = ()
    _size: ClassVar[int] = 48

    def verifying_key(self) -> Es384:
        """The public half."""
        return Es384(_compressed(self._key.public_key()), kid=self.kid)


class Es512SigningKey(EsSigningKey, _P521):
    """Signs for `Es512`: a scalar of 66 bytes. See `EsSigningKey`."""

    __slots__ = ()
    _size: ClassVar[int] = 66

    def verifying_key(self) -> Es512:
        """The public half."""
        return Es512(_compressed(self._key.public_key()), kid=self.kid)


def _compressed(key: ec.EllipticCurvePublicKey) -> bytes:
    return key.public_bytes(serialization.Encoding.X962, serialization.PublicFormat.CompressedPoint)


def _coordinates(key: ec.EllipticCurvePublicKey) -> dict[str, str]:
    numbers = key.public_numbers()
    size = (key.curve.key_size + 7) // 8
    return {
        name: encode_base64url(getattr(numbers, name).to_bytes(size, "big")) for name in ("x", "y")
    }
