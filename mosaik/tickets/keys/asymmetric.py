"""PEM and JWK handling shared by the ECDSA and EdDSA keys."""

from __future__ import annotations

from abc import abstractmethod
from contextlib import suppress
from functools import partial
from typing import Any, Final, Generic, TypeVar

from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from mosaik.errors import ConfigError
from mosaik.tickets.keys.base import SigningKey, VerifyingKey
from mosaik.tickets.keys.encoding import (
    decode_base64url,
    encode_private_pem,
    encode_public_pem,
    parse_pem,
)
from mosaik.tickets.pyjwt import decode_jwk

#: The supported ECDSA curves, by their names in a JWK.
CURVES: Final[dict[str | None, ec.EllipticCurve]] = {
    "P-256": ec.SECP256R1(),
    "P-384": ec.SECP384R1(),
    "P-521": ec.SECP521R1(),
}
_PRIVATE_TYPES: Final = (ec.EllipticCurvePrivateKey, ed25519.Ed25519PrivateKey)


def curve_name(material: object) -> str | None:
    """Return the JWK name of a `cryptography` key's curve, or None if it is not supported."""
    if isinstance(material, ec.EllipticCurvePublicKey | ec.EllipticCurvePrivateKey):
        return next((crv for crv, each in CURVES.items() if each.name == material.curve.name), None)
    is_ed25519 = isinstance(material, ed25519.Ed25519PublicKey | ed25519.Ed25519PrivateKey)
    return "Ed25519" if is_ed25519 else None


class AsymmetricVerifyingKey(VerifyingKey):
    """The public half of a key pair."""

    __slots__ = ()

    @staticmethod
    @abstractmethod
    def encode(material: Any) -> bytes:
        """Convert a `cryptography` public key to the raw form."""

    def to_bytes(self) -> bytes:
        """Return the key in raw form."""
        return self.encode(self.material)

    def to_pem(self) -> str:
        """Return the key as SubjectPublicKeyInfo PEM."""
        return encode_public_pem(self.material)

    @classmethod
    def _raw_from_pem(cls, text: str | bytes) -> bytes:
        material = parse_pem(cls.__name__, text)
        if curve_name(material) != cls.crv:
            raise ConfigError(f"{cls.__name__}: the PEM key is not on curve {cls.crv}")
        if isinstance(material, _PRIVATE_TYPES):
            raise ConfigError(
                f"{cls.__name__}: this is a signing key; give nodes only its verifying_key()"
            )
        return cls.encode(material)

    @classmethod
    def _raw_from_jwk(cls, members: dict[str, Any]) -> bytes:
        if "d" in members:
            raise ConfigError(
                f"{cls.__name__}: the JWK holds a signing key; remove its member d to verify with it"
            )
        problem = f"{cls.__name__}: the JWK's public key is not a point of {cls.crv}"
        return cls.encode(decode_jwk(members, cls.algorithm, problem))

    def _fingerprint_input(self) -> bytes:
        return self.to_bytes()

    def __reduce__(self) -> Any:
        return partial(type(self), kid=self.kid), (self.to_bytes(),)


V = TypeVar("V", bound=AsymmetricVerifyingKey)


class AsymmetricSigningKey(SigningKey, Generic[V]):
    """The private half of a key pair whose public half has type `V`."""

    __slots__ = ()

    _verifying_class: type[V]

    @classmethod
    @abstractmethod
    def _encode(cls, material: Any) -> bytes:
        """Convert a `cryptography` private key to the raw form."""

    def reveal(self) -> bytes:
        """Return the secret key in raw form."""
        return self._encode(self.material)

    def verifying_key(self) -> V:
        """Return the public half, with the same `kid`."""
        return self._verifying_class(self._fingerprint_input(), kid=self.kid)

    def to_pem(self) -> str:
        """Return the secret key as unencrypted PKCS 8 PEM."""
        return encode_private_pem(self.material)

    @classmethod
    def _raw_from_pem(cls, text: str | bytes) -> bytes:
        material = parse_pem(cls.__name__, text)
        if curve_name(material) != cls.crv:
            raise ConfigError(f"{cls.__name__}: the PEM key is not on curve {cls.crv}")
        if not isinstance(material, _PRIVATE_TYPES):
            raise ConfigError(f"{cls.__name__}: this is a verifying key, which cannot sign")
        return cls._encode(material)

    @classmethod
    def _raw_from_jwk(cls, members: dict[str, Any]) -> bytes:
        if "d" not in members:
            raise ConfigError(f"{cls.__name__}: the JWK holds a verifying key, which cannot sign")
        if not {"x", "y"} & members.keys():  # PyJWT requires them, but d alone determines the key
            with suppress(TypeError, ValueError):
                return decode_base64url(members["d"])
        problem = f"{cls.__name__}: the JWK is malformed, or d does not belong to its public key"
        return cls._encode(decode_jwk(members, cls.algorithm, problem))

    def _fingerprint_input(self) -> bytes:
        return self._verifying_class.encode(self.material.public_key())
