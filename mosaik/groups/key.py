"""The group key: the one secret that members share, and how its possession is proven."""

from __future__ import annotations

import hashlib
import hmac
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final, Protocol, Self, runtime_checkable

from mosaik._util.secret_file import read_secret_file, write_new_file
from mosaik.errors import ConfigError
from mosaik.primitives.ids import DIGEST_SIZE, Digest, PeerId

__all__ = ["GroupKey", "HasSignature"]

_FINGERPRINT: Final = b"mosaik group key fingerprint 1"
_PROOF: Final = b"mosaik group key proof 1"
_SALT: Final = b"mosaik group key passphrase 1\0"
#: scrypt's cost: 32 MiB and about a tenth of a second for each guess (RFC 7914 §2).
_SCRYPT_N: Final = 2**15
_SCRYPT_MEMORY: Final = 64 * 1024 * 1024
_MAX_FILE: Final = 4096
_WRITTEN: Final = re.compile(rb"[0-9a-fA-F]{64}")


@runtime_checkable
class HasSignature(Protocol):
    """Anything with a signature that two nodes agree on, as a ticket validator has."""

    @property
    def signature(self) -> bytes | Callable[[], bytes]:
        """Names its kind and all that changes its meaning. An attribute or a method."""
        ...


class GroupKey:
    """A 32-byte secret. Whoever knows it may bond with the group's members.

    ``repr`` and ``str`` never show the secret. `reveal` returns it, and `from_secret` takes that text. A
    pickle contains the secret, so that a key can be passed to a worker process; protect it like the key.
    """

    __slots__ = ("_secret", "fingerprint")

    def __init__(self, secret: bytes) -> None:
        if len(secret) != DIGEST_SIZE:
            raise ConfigError(f"a group key has {DIGEST_SIZE} bytes, not {len(secret)}")
        if not any(secret):
            raise ConfigError("a group key of 32 zero bytes is no secret; use GroupKey.generate()")
        self._secret = bytes(secret)
        self.fingerprint: Final = Digest.hash(_FINGERPRINT, self._secret)
        """Names the key without giving it away; goes into the group's id."""

    @classmethod
    def generate(cls) -> Self:
        """A new random key. Hand `reveal`'s text to the other members over a channel you trust."""
        return cls(os.urandom(DIGEST_SIZE))

    @classmethod
    def from_secret(cls, secret: str | bytes) -> Self:
        """The key that `reveal` showed, or a key from any other secret that nobody can guess.

        64 hex digits are taken as they are; anything else is hashed once. A word that a person could
        think of belongs into `from_passphrase`: a group's id is public, and guessing is fast here.

        Raises:
            ConfigError: it is empty.
        """
        if not secret:
            raise ConfigError("a group key needs a secret; GroupKey.generate() makes one")
        return cls(Digest(secret))

    @classmethod
    def from_passphrase(cls, passphrase: str, *, salt: str = "") -> Self:
        """A key from words that a person remembers, made slow to guess with scrypt.

        It takes about a tenth of a second and blocks: call it before the event loop has work to do.

        Args:
            passphrase: the words; equal words and salt make equal keys.
            salt: anything that tells this group from others with the same words, such as its name.

        Raises:
            ConfigError: the passphrase is empty.
        """
        if not passphrase:
            raise ConfigError("an empty passphrase is no secret")
        derived = hashlib.scrypt(
            passphrase.encode(),
            salt=_SALT + salt.encode(),
            n=_SCRYPT_N,
            r=8,
            p=1,
            maxmem=_SCRYPT_MEMORY,
            dklen=DIGEST_SIZE,
        )
        return cls(derived)

    @classmethod
    def from_validator(cls, validator: HasSignature) -> Self:
        """A key that everybody derives who is configured with the same validator.

        It keeps groups with different validators apart, and no more: **it is no secret** unless the
        validator was made from one.

        * With keys that only verify (`Es256`, `EdDsa`) and names of issuers, all that it is made of is
          public, so anybody can compute it. Who may bond is then decided by tickets alone.
        * With a key that signs, too (`Hs256`), it is as secret as that key; but whoever holds the validator
          can make himself any ticket, so the tickets add nothing to it.
        * With a key set, the keys do not enter: the key stays when they are exchanged.
        * A validator's signature is kept beside the log, and commands for operators show it. Whoever has
          seen it can compute the key.

        So always call `require_ticket` with the same validator, and where a stranger must not even get as
        far as showing a ticket, use a key of `generate` instead.
        """
        member = validator.signature
        signature = member() if callable(member) else member
        return cls(Digest.hash(b"mosaik group key validator 1", bytes(signature)))

    @classmethod
    def from_file(cls, path: str | Path, *, allow_group_access: bool | None = None) -> Self:
        """The key in a file that `write_file` or ``mosaik key generate`` made: 64 hex digits.

        White space around them is ignored. Anything else is refused: what was cut short would be another key,
        and easier to guess.

        Args:
            path: the file.
            allow_group_access: accept a file that its group can access. None takes the value from
                ``MOSAIK_NETWORK__ALLOW_GROUP_ACCESS``.

        Raises:
            ConfigError: it cannot be read, is another user's, holds no key, or others may read it.
        """
        text = read_secret_file(
            path, "group key", limit=_MAX_FILE, allow_group_access=allow_group_access
        ).strip()
        if _WRITTEN.fullmatch(text) is None:
            raise ConfigError(
                f"the group key file {path} does not hold {2 * DIGEST_SIZE} hexadecimal digits; copy it from "
                "another member again, or write a key of your own with GroupKey.write_file"
            )
        return cls.from_secret(text)

    def write_file(self, path: str | Path) -> None:
        """Writes the secret to a new file that `from_file` reads, readable by its owner alone.

        Raises:
            ConfigError: the file exists, or cannot be made.
        """
        write_new_file(path, "group key", f"{self.reveal()}\n".encode())

    def reveal(self) -> str:
        """The secret as 64 hex digits, to store it or hand it to another member."""
        return self._secret.hex()

    def proof(
        self,
        *,
        binding: bytes,
        initiator: PeerId,
        acceptor: PeerId,
        by_initiator: bool,
        network: bytes,
        group: bytes,
    ) -> bytes:
        """What only a holder of this key can say, and only on this link.

        An HMAC-SHA256 over fields of fixed width, so no two sets of them read alike. ``binding`` is
        fresh for each link, and the role keeps a proof from being sent back to who made it.
        """
        fields = (binding, initiator, acceptor, network, group)
        if any(len(field) != DIGEST_SIZE for field in fields):
            raise ConfigError("every field of a group key proof has 32 bytes")
        role = b"\1" if by_initiator else b"\2"
        return hmac.digest(self._secret, b"".join((_PROOF, role, *fields)), "sha256")

    def __eq__(self, other: object) -> bool:
        return isinstance(other, GroupKey) and hmac.compare_digest(self._secret, other._secret)

    def __hash__(self) -> int:
        return hash(self.fingerprint)

    def __repr__(self) -> str:
        return f"GroupKey(fingerprint={self.fingerprint.short})"

    def __reduce__(self) -> tuple[type[Self], tuple[bytes]]:
        return type(self), (self._secret,)
