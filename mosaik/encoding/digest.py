"""`Digest`, the 32-byte identifier. Users import it from `mosaik.primitives.ids`."""

import os
from collections.abc import Callable
from typing import Final, Self

from blake3 import blake3

DIGEST_SIZE: Final = 32
#: The hexadecimal digits of an identifier that logs and tables show.
SHORT_LENGTH: Final = 10


class Digest(bytes):
    """A 32-byte identifier.

    It is a subclass of `bytes`, and hashes, sorts and compares like one.

    Args:
        value: 64 hexadecimal digits, which are parsed, or any other text or bytes, which are
            hashed.
    """

    __slots__ = ()

    def __new__(cls, value: str | bytes = bytes(DIGEST_SIZE)) -> Self:
        raw = value.encode() if isinstance(value, str) else bytes(value)
        if len(raw) == 2 * DIGEST_SIZE:
            try:
                return cls.from_bytes(bytes.fromhex(raw.decode("ascii")))
            except ValueError:
                pass
        return cls.hash(raw)

    @classmethod
    def from_bytes(cls, raw: bytes) -> Self:
        """Wrap 32 raw bytes without hashing them.

        Raises:
            ValueError: `raw` is not 32 bytes long.
        """
        if len(raw) != DIGEST_SIZE:
            raise ValueError(f"an identifier has {DIGEST_SIZE} bytes, not {len(raw)}")
        return bytes.__new__(cls, raw)

    @classmethod
    def hash(cls, *parts: bytes) -> Self:
        """Return the BLAKE3 hash of the concatenated parts."""
        hasher = blake3()
        for part in parts:
            hasher.update(part)
        return bytes.__new__(cls, hasher.digest())

    @classmethod
    def random(cls) -> Self:
        """Return 32 random bytes from the operating system."""
        return bytes.__new__(cls, os.urandom(DIGEST_SIZE))

    def derive(self, other: str | bytes) -> Self:
        """Derive a new identifier from this identifier and `other`, as `BLAKE3(self ‖ other)`."""
        return type(self).hash(self, other.encode() if isinstance(other, str) else other)

    @property
    def short(self) -> str:
        """The first five bytes in hexadecimal, as shown in logs and tables."""
        return short(self)

    def __reduce__(self) -> tuple[Callable[[bytes], Self], tuple[bytes]]:
        # By default pickle and copy call the constructor, which would hash the bytes again.
        return type(self).from_bytes, (bytes(self),)

    def __str__(self) -> str:
        return self.hex()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.hex()})"


def short(identifier: bytes) -> str:
    """Return the first five bytes of an identifier in hexadecimal, for logs and tables."""
    return identifier[: SHORT_LENGTH // 2].hex()


def describe_group(group: bytes, name: str = "") -> str:
    """Return how a message refers to a group: by its shortened id, and by its name if it has one."""
    return f"group {short(group)} ({name})" if name else f"group {short(group)}"
