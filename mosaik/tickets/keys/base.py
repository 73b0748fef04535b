"""Base classes of the keys that sign and verify tickets.

Each key belongs to exactly one algorithm, so a token can never choose how a key is used. A key is
created from raw bytes, hexadecimal digits or, except for HMAC, PEM.

The input may be a secret, so errors never quote it and are not chained to errors that do.
"""

import re
from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any, ClassVar, Final, NoReturn, Self

import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from mosaik._util.secret_file import write_new_file
from mosaik.errors import ConfigError
from mosaik.primitives.ids import Digest

#: Maximum size of a PEM text, in bytes.
MAX_KEY_TEXT: Final = 16 * 1024
#: The name of a key file in error messages.
FILE_KIND: Final = "ticket key"
_FINGERPRINT: Final = b"mosaik ticket key fingerprint 1"
_PEM_KEY: Final = re.compile(rb"-----BEGIN [A-Z ]*KEY-----")
#: The supported ECDSA curves, by their names in RFC 7518.
CURVES: Final[dict[str | None, ec.EllipticCurve]] = {
    "P-256": ec.SECP256R1(),
    "P-384": ec.SECP384R1(),
    "P-521": ec.SECP521R1(),
}


class Key(ABC):
    """A ticket key of one algorithm, created from its raw form of exactly the required size.

    Attributes:
        fingerprint: A hash that identifies the key and its algorithm without revealing the key. A
            signing key and its verifying key have the same fingerprint.
        material: The key as PyJWT accepts it: a `cryptography` key object, or bytes for HMAC.

    Raises:
        ConfigError: `raw` is not a valid key.
    """

    __slots__ = ("fingerprint", "material")

    #: The `alg` value in a token's header (RFC 7518 §3.1, RFC 8037 §3.1).
    algorithm: ClassVar[str]
    #: The curve, as RFC 7518 and RFC 8037 name it. HMAC has none.
    crv: ClassVar[str | None] = None
    #: Whether the key can sign and must therefore be kept secret.
    is_secret: ClassVar[bool] = False
    #: Size and description of the raw form.
    _size: ClassVar[int]
    _form: ClassVar[str]

    def __init__(self, raw: bytes) -> None:
        name = type(self).__name__
        untyped: Any = raw
        if not isinstance(untyped, bytes):
            raise ConfigError(
                f"{name} takes {self._size} bytes, not {type(raw).__name__}; "
                "use hex() or pem() for other forms"
            )
        if len(raw) != self._size:
            raise ConfigError(f"{name} takes {self._form} of {self._size} bytes, not {len(raw)}")
        if self.is_secret and not any(raw):
            raise ConfigError(f"{name}: an all-zero key is not secret; use {name}.random()")
        self.material: Final[Any] = self._decode(bytes(raw))
        identity = msgspec.msgpack.encode((self.algorithm, self._fingerprint_input()))
        self.fingerprint: Final = Digest.hash(_FINGERPRINT, identity)

    @classmethod
    def hex(cls, text: str) -> Self:
        """Create a key from its raw form in hexadecimal digits.

        Raises:
            ConfigError: The text is not hexadecimal, or is not a valid key.
        """
        try:
            raw = bytes.fromhex(str.strip(text))
        except (TypeError, ValueError):
            raise ConfigError(
                f"{cls.__name__}.hex takes a string with an even number of hexadecimal digits"
            ) from None
        return cls(raw)

    @classmethod
    def pem(cls, text: str | bytes) -> Self:
        """Create a key from PEM: SubjectPublicKeyInfo to verify, PKCS 8 or SEC 1 to sign.

        Raises:
            ConfigError: The text is not PEM, is encrypted, or holds a different type of key.
        """
        name = cls.__name__
        if cls.crv is None:
            raise ConfigError(f"{name} has no PEM form; use {name}.hex()")
        material, curve, is_secret = parse_pem(name, text)
        if curve != cls.crv:
            raise ConfigError(f"{name}: the PEM key is not on curve {cls.crv}")
        if is_secret and not cls.is_secret:
            raise ConfigError(f"{name}: this is a signing key; give nodes only its verifying_key()")
        if cls.is_secret and not is_secret:
            raise ConfigError(f"{name}: this is a verifying key, which cannot sign")
        return cls(cls._encode(material))

    def write_file(self, path: str | Path) -> None:
        """Write the key to a new PEM file, for `load_verifying_key` or `load_signing_key`. This call blocks.

        The file's mode is 0600 for a secret key and 0644 for a public key.

        Raises:
            ConfigError: The file exists or cannot be created, or this is an HMAC key.
        """
        text = self.to_pem()
        write_new_file(path, FILE_KIND, text.encode(), mode=0o600 if self.is_secret else 0o644)

    @abstractmethod
    def to_pem(self) -> str:
        """Return the key as PEM."""

    @classmethod
    @abstractmethod
    def _decode(cls, raw: bytes) -> Any:
        """Convert a raw form of the right size to key material, or raise `ConfigError`."""

    @classmethod
    @abstractmethod
    def _encode(cls, material: Any) -> bytes:
        """Convert key material to the raw form."""

    @abstractmethod
    def _fingerprint_input(self) -> bytes:
        """Return the raw form of the verifying key."""

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, Key)
            and type(self) is type(other)
            and self.fingerprint == other.fingerprint
        )

    def __hash__(self) -> int:
        return hash(self.fingerprint)

    def __repr__(self) -> str:
        return f"{type(self).__name__}(fingerprint={self.fingerprint.short})"


class VerifyingKey(Key):
    """A key that verifies token signatures."""

    __slots__ = ()


class SigningKey(Key):
    """A key that signs tokens. It cannot be pickled, so it does not leave the process by accident."""

    __slots__ = ()

    is_secret = True

    @classmethod
    @abstractmethod
    def random(cls) -> Self:
        """Generate a key from the operating system's random source."""

    def reveal(self) -> bytes:
        """Return the secret key in raw form. Share it only over a trusted channel."""
        return self._encode(self.material)

    @abstractmethod
    def verifying_key(self) -> VerifyingKey:
        """Return the key that verifies this key's signatures."""

    def __copy__(self) -> Self:
        return self

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"{type(self).__name__} is secret and is not pickled; use write_file() or reveal()"
        )


def parse_pem(name: str, text: object) -> tuple[Any, str | None, bool]:
    """Return the one key in a PEM text, its curve if that is supported, and whether it is secret."""
    raw = text.encode(errors="replace") if isinstance(text, str) else text
    if not isinstance(raw, bytes):
        raise ConfigError(f"{name}: expected a PEM text, not {type(text).__name__}")
    if len(raw) > MAX_KEY_TEXT:
        raise ConfigError(f"{name}: a PEM text has at most {MAX_KEY_TEXT} bytes, not {len(raw)}")
    if len(_PEM_KEY.findall(raw)) > 1:  # `cryptography` would silently use the first
        raise ConfigError(f"{name}: the PEM text holds several keys; put each in its own file")
    is_secret = b"PRIVATE KEY-----" in raw
    try:
        if is_secret:
            material: Any = serialization.load_pem_private_key(raw, password=None)
        else:
            material = serialization.load_pem_public_key(raw)
    except TypeError:
        raise ConfigError(
            f"{name}: the PEM key is encrypted; decrypt it with: openssl pkey -in FILE"
        ) from None
    except (ValueError, UnsupportedAlgorithm):
        raise ConfigError(
            f"{name}: not a valid PEM key of a supported type; PEM starts with -----BEGIN"
        ) from None
    return material, _curve_name(material), is_secret


def _curve_name(material: object) -> str | None:
    if isinstance(material, ec.EllipticCurvePublicKey | ec.EllipticCurvePrivateKey):
        return next((crv for crv, each in CURVES.items() if each.name == material.curve.name), None)
    is_ed25519 = isinstance(material, ed25519.Ed25519PublicKey | ed25519.Ed25519PrivateKey)
    return "Ed25519" if is_ed25519 else None
