"""The key classes of HMAC, RSA and ECDSA (RFC 7518 §3) and of Ed25519 (RFC 8037), and their detection."""

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, Generic, NoReturn, Self, TypeVar

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_der_public_key,
)

from mosaik._util.secret_file import KeyFile
from mosaik.errors import ConfigError
from mosaik.tickets.keys.base import (
    CURVES,
    FILE_KIND,
    MAX_KEY_TEXT,
    Key,
    SigningKey,
    VerifyingKey,
    parse_jwk,
    parse_key_file,
    parse_pem,
)
from mosaik.tickets.token import quote

#: The field prime and the curve constant of Ed25519 (RFC 8032 §5.1).
_P: Final = 2**255 - 19
_D: Final = -121665 * pow(121666, -1, _P) % _P
#: The y coordinates of the eight points of order 1, 2, 4 and 8.
_ORDER_8_Y: Final = 0x05FC536D880238B13933C6D305ACDFD5F098EFF289F4C345B027B2C28F95E826
_SMALL_ORDER_Y: Final = (1, _P - 1, 0, _ORDER_8_Y, _P - _ORDER_8_Y)
#: RFC 7518 §3.3 sets the minimum. The maximum bounds the time that a forged ticket costs.
_MIN_RSA_BITS: Final = 2048
_MAX_RSA_BITS: Final = 8192


class HsKey(VerifyingKey, SigningKey):
    """A shared secret. **Every node that can verify tickets with it can also issue them.**

    Use it when all members trust each other. Use `Es256` or `EdDsa` when only an issuer may admit
    peers. Generate the key with `random`, not from a password: peers can learn the fingerprint and
    test guesses against it quickly.

    Raises:
        ConfigError: The size differs from that of the hash, or all bytes are zero.
    """

    __slots__ = ()
    kty = "oct"
    _form = "a secret"
    _invalid_jwk = "'k' of the JWK is missing or is not base64url"

    @classmethod
    def random(cls, *, kid: str | None = None) -> Self:
        return cls(os.urandom(cls._size), kid=kid)

    def verifying_key(self) -> Self:
        """Return this key, which also verifies."""
        return self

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
    def _encode(cls, material: bytes) -> bytes:
        return material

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


def _public_bytes(material: ec.EllipticCurvePublicKey | Ed25519PublicKey) -> bytes:
    if isinstance(material, Ed25519PublicKey):
        return material.public_bytes_raw()
    return material.public_bytes(Encoding.X962, PublicFormat.CompressedPoint)


class PublicKey(VerifyingKey):
    """The public half of an ECDSA, Ed25519 or RSA key pair."""

    __slots__ = ()
    kty = "EC"
    _form = "a compressed SEC1 point"
    _invalid_jwk = "the JWK's public key is not a point of its curve"

    def to_bytes(self) -> bytes:
        """Return the key as the raw bytes that the constructor takes."""
        return self._encode(self.material)

    def to_pem(self) -> str:
        """Return the key as SubjectPublicKeyInfo PEM."""
        pem: bytes = self.material.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        return pem.decode("ascii")

    @classmethod
    def _decode(cls, raw: bytes) -> Any:
        try:
            return ec.EllipticCurvePublicKey.from_encoded_point(CURVES[cls.crv], raw)
        except ValueError:
            raise ConfigError(
                f"{cls.__name__}: the bytes are not a compressed point of {cls.crv}"
            ) from None

    @classmethod
    def _encode(cls, material: Any) -> bytes:
        return _public_bytes(material)

    def _fingerprint_input(self) -> bytes:
        return self.to_bytes()

    def __reduce__(self) -> Any:
        return partial(type(self), kid=self.kid), (self.to_bytes(),)


V = TypeVar("V", bound=PublicKey)


class PrivateKey(SigningKey, Generic[V]):
    """The private half of a key pair whose public half has type `V`."""

    __slots__ = ()
    kty = "EC"
    _form = "a private key"
    _invalid_jwk = "the JWK is incomplete or malformed, or d does not belong to its public key"
    _verifying_class: type[V]

    @classmethod
    def random(cls, *, kid: str | None = None) -> Self:
        curve = CURVES.get(cls.crv)
        material = Ed25519PrivateKey.generate() if curve is None else ec.generate_private_key(curve)
        return cls(cls._encode(material), kid=kid)

    def verifying_key(self) -> V:
        """Return the public half, with the same `kid`."""
        return self._verifying_class(self._fingerprint_input(), kid=self.kid)

    def to_pem(self) -> str:
        """Return the secret key as unencrypted PKCS 8 PEM."""
        pem: bytes = self.material.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        return pem.decode("ascii")

    @classmethod
    def _decode(cls, raw: bytes) -> Any:
        if cls.crv not in CURVES:
            return Ed25519PrivateKey.from_private_bytes(raw)
        try:
            return ec.derive_private_key(int.from_bytes(raw, "big"), CURVES[cls.crv])
        except ValueError:
            raise ConfigError(
                f"{cls.__name__}: the scalar is not below the order of {cls.crv}"
            ) from None

    @classmethod
    def _encode(cls, material: ec.EllipticCurvePrivateKey | Ed25519PrivateKey) -> bytes:
        if isinstance(material, Ed25519PrivateKey):
            return material.private_bytes_raw()
        return material.private_numbers().private_value.to_bytes(cls._size, "big")

    def _fingerprint_input(self) -> bytes:
        return _public_bytes(self.material.public_key())


class Es256(PublicKey):
    """A verifying key for ECDSA on P-256 with SHA-256: a compressed point of 33 bytes."""

    __slots__ = ()
    algorithm, crv, _size = "ES256", "P-256", 33


class Es384(PublicKey):
    """A verifying key for ECDSA on P-384 with SHA-384: a compressed point of 49 bytes."""

    __slots__ = ()
    algorithm, crv, _size = "ES384", "P-384", 49


class Es512(PublicKey):
    """A verifying key for ECDSA on P-521 with SHA-512: a compressed point of 67 bytes."""

    __slots__ = ()
    algorithm, crv, _size = "ES512", "P-521", 67


class Es256SigningKey(PrivateKey[Es256]):
    """The signing key for `Es256`: a big-endian scalar of 32 bytes."""

    __slots__ = ()
    algorithm, crv, _size = "ES256", "P-256", 32
    _verifying_class = Es256


class Es384SigningKey(PrivateKey[Es384]):
    """The signing key for `Es384`: a big-endian scalar of 48 bytes."""

    __slots__ = ()
    algorithm, crv, _size = "ES384", "P-384", 48
    _verifying_class = Es384


class Es512SigningKey(PrivateKey[Es512]):
    """The signing key for `Es512`: a big-endian scalar of 66 bytes."""

    __slots__ = ()
    algorithm, crv, _size = "ES512", "P-521", 66
    _verifying_class = Es512


class EdDsa(PublicKey):
    """A verifying key for Ed25519: a public key of 32 bytes.

    Tokens and JSON Web Keys may name its algorithm `EdDSA` or `Ed25519` (RFC 9864). mosaik writes `EdDSA`.

    Raises:
        ConfigError: The bytes are not a point of the curve, or are a point of small order, for which
            signatures can be forged.
    """

    __slots__ = ()
    algorithm, crv = "EdDSA", "Ed25519"
    kty = "OKP"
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


class EdDsaSigningKey(PrivateKey[EdDsa]):
    """The signing key for `EdDsa`: any 32 bytes that are not all zero."""

    __slots__ = ()
    algorithm, crv = "EdDSA", "Ed25519"
    kty = "OKP"
    _size = 32
    _verifying_class = EdDsa


class Rs256(PublicKey):
    """A verifying key for RSASSA-PKCS1-v1_5 with SHA-256: a SubjectPublicKeyInfo in DER.

    It verifies the tickets of an identity provider. mosaik does not sign with RSA.

    Raises:
        ConfigError: The bytes are not an RSA public key of 2,048 to 8,192 bits.
    """

    __slots__ = ()
    algorithm, _size = "RS256", 0
    kty = "RSA"
    _invalid_jwk = "'n' or 'e' of the JWK is missing or invalid"

    @classmethod
    def _decode(cls, raw: bytes) -> rsa.RSAPublicKey:
        invalid = f"{cls.__name__}: not a valid RSA public key; the raw form is DER"
        try:
            parsed = load_der_public_key(raw)
            if not isinstance(parsed, rsa.RSAPublicKey):
                raise ConfigError(invalid)
            # This checks the exponent. With an exponent of 1, anyone could sign.
            key = parsed.public_numbers().public_key()
        except ValueError, UnsupportedAlgorithm:
            raise ConfigError(invalid) from None
        if not _MIN_RSA_BITS <= key.key_size <= _MAX_RSA_BITS:
            raise ConfigError(
                f"{cls.__name__}: the key has {key.key_size} bits; give the issuer a key of "
                f"{_MIN_RSA_BITS} to {_MAX_RSA_BITS} bits"
            )
        return key

    @classmethod
    def _encode(cls, material: rsa.RSAPublicKey) -> bytes:
        return material.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


_HMAC: Final = (Hs256, Hs384, Hs512)
_VERIFYING: Final[Sequence[type[VerifyingKey]]] = (*_HMAC, Es256, Es384, Es512, EdDsa, Rs256)
_SIGNING: Final[Sequence[type[SigningKey]]] = (
    *_HMAC,
    Es256SigningKey,
    Es384SigningKey,
    Es512SigningKey,
    EdDsaSigningKey,
)


def load_verifying_key(path: str | Path, *, allow_group_access: bool | None = None) -> VerifyingKey:
    """Read a verifying key of any supported algorithm from a PEM or JWK file. This call blocks.

    Args:
        path: The file.
        allow_group_access: Accept a file that its group can access. None takes the value from
            `MOSAIK_NETWORK__ALLOW_GROUP_ACCESS`.

    Raises:
        ConfigError: The file is unreadable or holds no supported key; other users can read a secret
            key or modify a public one; or the file holds the private half of a key pair, which a
            verifying node should not have.
    """
    return _load(path, _VERIFYING, allow_group_access)


def load_signing_key(path: str | Path, *, allow_group_access: bool | None = None) -> SigningKey:
    """Read a signing key of any supported algorithm from a PEM or JWK file. This call blocks.

    The arguments are those of `load_verifying_key`.

    Raises:
        ConfigError: The file is unreadable, holds no supported signing key, or is readable by other
            users.
    """
    return _load(path, _SIGNING, allow_group_access)


def _load[K: Key](
    path: str | Path, classes: Sequence[type[K]], allow_group_access: bool | None
) -> K:
    file = KeyFile(path, FILE_KIND, limit=MAX_KEY_TEXT, allow_group_access=allow_group_access)
    name = f"the {FILE_KIND} file {path}"
    content = file.content.strip()
    if content.startswith(b"{"):
        members = parse_jwk(name, content)
        kind = members.get("alg" if members.get("kty") == "oct" else "crv")
        if members.get("kty") == Rs256.kty:  # Some providers state no alg.
            kind = members.get("alg", Rs256.algorithm)
        is_secret = bool({"k", "d"} & members.keys())
    else:
        _, kind, is_secret = parse_pem(name, content)
    if is_secret:  # report an exposed secret even if the key is unusable here
        file.require_private()
    else:
        file.require_trusted()
    for key_class in classes:
        if kind == (key_class.crv or key_class.algorithm):
            return parse_key_file(key_class, path, content)
    supported = ", ".join(each.algorithm for each in classes)
    if isinstance(kind, str):
        raise ConfigError(
            f"{name} holds an unsupported type of key, {quote(kind)}; use {supported}"
        )
    raise ConfigError(
        f"{name} holds an unsupported type of key; use {supported}. "
        "A JWK must state kty, and also crv for a curve or alg for HMAC"
    )
