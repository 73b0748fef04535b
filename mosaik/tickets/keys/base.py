"""Keys that sign tickets and keys that verify them: what all of them have in common.

A key knows its one algorithm, and a token is never asked for it. Keys are made from exactly as many bytes
as their algorithm has, or from PEM, JWK or a file; whatever else is given is a `ConfigError`.

============= ============== ====================== =============================================
algorithm     verifies       signs                  raw form
============= ============== ====================== =============================================
HS256/384/512 ``Hs256`` …    the same key           32, 48 or 64 secret bytes
ES256/384/512 ``Es256`` …    ``Es256SigningKey`` …  compressed SEC1 point; big-endian scalar
EdDSA         ``EdDsa``      ``EdDsaSigningKey``    32 bytes of Ed25519 each
============= ============== ====================== =============================================
"""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections.abc import Mapping
from pathlib import Path
from typing import Any, ClassVar, Final, NoReturn, Self

from mosaik._util.secret_file import KeyFile, write_new_file
from mosaik.errors import ConfigError
from mosaik.primitives.ids import Digest
from mosaik.tickets.keys.encoding import MAX_KEY_TEXT, jwk_members, unhex
from mosaik.tickets.strict_json import encode_tlv

__all__ = [
    "FILE_KIND",
    "MAX_KID",
    "Key",
    "SecretKeyMixin",
    "SigningKey",
    "VerifyingKey",
    "restored",
]

#: The longest key id, in characters.
MAX_KID: Final = 128
#: What error messages call a file of a key.
FILE_KIND: Final = "ticket key"
_FINGERPRINT: Final = b"mosaik ticket key fingerprint 1"


class Key(ABC):
    """What every key has.

    Args:
        raw: the key's bytes, exactly as many as its algorithm takes.
        kid: a name by which tokens say that this key signed them; None for none. A key with a name is not
            tried on tokens that name another one.

    Attributes:
        fingerprint: names the key and its algorithm without giving it away; equal for a signing key
            and its verifying key.
        kid: see above.

    Raises:
        ConfigError: the bytes are not such a key, or the name is not text of 1 to `MAX_KID` characters.
    """

    __slots__ = ("fingerprint", "kid")

    #: The name in a token's header (RFC 7518 §3.1, RFC 8037 §3.1).
    algorithm: ClassVar[str]
    #: Whether who has this key can sign with it.
    secret: ClassVar[bool]
    #: How a JWK names the kind of key, and for curves the curve.
    kty: ClassVar[str]
    crv: ClassVar[str | None] = None
    _size: ClassVar[int]
    _form: ClassVar[str]

    def __init__(self, raw: bytes, *, kid: str | None = None) -> None:
        untyped: Any = raw
        if not isinstance(untyped, bytes):
            raise ConfigError(
                f"{self._name()} takes {self._size} bytes, not {type(untyped).__name__}; "
                "hex(), pem(), jwk() and from_file() take other forms"
            )
        if len(untyped) != self._size:
            raise ConfigError(
                f"{self._name()} takes {self._form} of {self._size} bytes, not {len(untyped)}"
            )
        self.kid: Final = _checked_kid(kid)
        named_by = self._take(bytes(untyped))
        self.fingerprint: Final = Digest.hash(_FINGERPRINT, encode_tlv((self.algorithm, named_by)))

    @abstractmethod
    def _take(self, raw: bytes) -> bytes:
        """Keeps the key of the right size, and returns the bytes that its fingerprint is made of.

        Raises:
            ConfigError: it is not a key.
        """

    @classmethod
    def from_bytes(cls, raw: bytes, *, kid: str | None = None) -> Self:
        """The key with these bytes.

        Raises:
            ConfigError: they are not such a key.
        """
        return cls(raw, kid=kid)

    @classmethod
    def hex(cls, text: str, *, kid: str | None = None) -> Self:
        """The key whose bytes these hexadecimal digits are.

        Raises:
            ConfigError: they are not digits, or not such a key.
        """
        return cls(unhex(cls._name(), text), kid=kid)

    @classmethod
    def pem(cls, text: str | bytes, *, kid: str | None = None) -> Self:
        """The key in a PEM text: SubjectPublicKeyInfo for those that verify, PKCS 8 for those that sign.

        Raises:
            ConfigError: it is not PEM, of another kind or curve, or encrypted.
        """
        return cls(cls._of_pem(text), kid=kid)

    @classmethod
    def jwk(cls, value: str | bytes | Mapping[str, Any]) -> Self:
        """The key in a JSON Web Key (RFC 7517), which may carry a ``kid``.

        Raises:
            ConfigError: it is not a JWK, or one of another kind, curve, algorithm or use.
        """
        what = cls._name()
        members = jwk_members(what, value)
        for name, wanted in (("kty", cls.kty), ("crv", cls.crv)):
            if members.get(name) != wanted:
                raise ConfigError(f"{what} takes a JWK whose {name} is {wanted}")
        if members.get("alg", cls.algorithm) != cls.algorithm:
            raise ConfigError(f"{what} takes a JWK whose alg is {cls.algorithm}")
        return cls(cls._of_jwk(members), kid=members.get("kid"))

    @classmethod
    def from_file(cls, path: str | Path, *, allow_group_access: bool | None = None) -> Self:
        """The key in a file of PEM or JWK. Blocks.

        Args:
            path: the file.
            allow_group_access: accept a file that its group can access. None takes the value from
                ``MOSAIK_NETWORK__ALLOW_GROUP_ACCESS``.

        Raises:
            ConfigError: it cannot be read, holds another kind of key, a secret that others than its owner
                may read, or a key that others may change.
        """
        file = KeyFile(path, FILE_KIND, limit=MAX_KEY_TEXT, allow_group_access=allow_group_access)
        if cls.secret:
            file.require_private()
        else:
            file.require_trusted()
        return cls.from_content(path, file.content)

    @classmethod
    def from_content(cls, path: str | Path, content: bytes) -> Self:
        """The key in what was read from a file; errors name the file."""
        content = content.strip()
        try:
            return cls.jwk(content) if content.startswith(b"{") else cls.pem(content)
        except ConfigError as error:
            raise ConfigError(f"the {FILE_KIND} file {path}: {error}") from None

    def write_file(self, path: str | Path) -> None:
        """Writes a new file that `from_file` reads: PEM, or JWK where PEM has no room. Blocks.

        A key that signs is readable by its owner alone, one that only verifies by anybody.

        Raises:
            ConfigError: the file exists, or cannot be made.
        """
        mode = 0o600 if self.secret else 0o644
        write_new_file(path, FILE_KIND, self._written().encode(), mode=mode)

    def _written(self) -> str:
        # PEM has no place for the key's name.
        return self.to_pem() if self.kid is None else json.dumps(self.to_jwk(), indent=2) + "\n"

    @abstractmethod
    def to_pem(self) -> str:
        """The key as PEM."""

    @abstractmethod
    def to_jwk(self) -> dict[str, str]:
        """The members of the key's JWK."""

    def _jwk_head(self) -> dict[str, str]:
        head = {"kty": self.kty, "alg": self.algorithm}
        if self.crv is not None:
            head["crv"] = self.crv
        if self.kid is not None:
            head["kid"] = self.kid
        return head

    @classmethod
    @abstractmethod
    def _of_pem(cls, text: str | bytes) -> bytes:
        """The raw form of a key in PEM."""

    @classmethod
    @abstractmethod
    def _of_jwk(cls, members: Mapping[str, Any]) -> bytes:
        """The raw form of a key in a JWK of this kind."""

    @classmethod
    def _name(cls) -> str:
        return cls.__name__

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, Key)
            and type(self) is type(other)
            and (self.fingerprint, self.kid) == (other.fingerprint, other.kid)
        )

    def __hash__(self) -> int:
        return hash((self.fingerprint, self.kid))

    def __repr__(self) -> str:
        kid = "" if self.kid is None else f", kid={self.kid!r}"
        return f"{self._name()}(fingerprint={self.fingerprint.short}{kid})"


class VerifyingKey(Key):
    """A key that tells whether a token was signed by the one who may."""

    __slots__ = ()

    @property
    @abstractmethod
    def verifies_with(self) -> Any:
        """The key as PyJWT takes it."""


class SigningKey(Key):
    """A key that signs tokens."""

    __slots__ = ()

    @classmethod
    @abstractmethod
    def random(cls, *, kid: str | None = None) -> Self:
        """A new key from the operating system's randomness."""

    @abstractmethod
    def reveal(self) -> bytes:
        """The secret bytes, to keep them somewhere safe."""

    @property
    @abstractmethod
    def signs_with(self) -> Any:
        """The key as PyJWT takes it. A secret."""

    @abstractmethod
    def verifying_key(self) -> VerifyingKey:
        """The key that verifies what this one signed."""


class SecretKeyMixin:
    """Keeps a key from leaving the process by accident."""

    __slots__ = ()

    secret: ClassVar[bool] = True

    def __copy__(self) -> Self:
        return self

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"{type(self).__name__} is secret and is not pickled; use write_file() and from_file()"
        )


def restored(kind: type[VerifyingKey], raw: bytes, kid: str | None) -> VerifyingKey:
    """A pickled public key."""
    return kind(raw, kid=kid)


def _checked_kid(kid: Any) -> str | None:
    if kid is None:
        return None
    if not isinstance(kid, str) or not 1 <= len(kid) <= MAX_KID or not kid.isprintable():
        raise ConfigError(f"a key's kid is 1 to {MAX_KID} printable characters")
    return kid
