"""Encryption at rest: the keys, and the encryption of single messages and of long streams.

The only files that this module accesses are the key files.

Theory of operation
-------------------
An encrypted message is ``salt (24) ‖ ciphertext ‖ tag (16)``. It is encrypted with AES-256-GCM under a subkey
of its own, which HKDF-SHA256 expands from the key and the random salt. No subkey is used twice, so the nonce
is constant, and GCM's limit of 2**32 random nonces per key does not apply. No counter is used, so a crash, a
restored disk or a rewritten index cannot repeat a nonce. The associated data says where the message belongs.

An encrypted stream is a series of such messages of `BLOCK_SIZE` bytes each, and a shorter last one that may
be empty. The associated data includes each block's number, so a reordered or truncated stream fails
authentication.

A message does not name its key. Whatever holds messages names the keys by `EncryptionKey.id`, and the reader
checks these first. A message that then fails authentication is corrupt, and not a sign of a wrong key.
"""

import os
import re
import ssl
from collections.abc import AsyncGenerator, AsyncIterable, Generator, Iterable
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple, Self

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from mosaik._util.loops import run_in_thread
from mosaik._util.secret_file import read_secret_file, write_new_file
from mosaik.errors import ConfigError, StorageMismatch

#: The number of bytes by which a message is longer than its plaintext.
OVERHEAD: Final = 40
#: The number of plaintext bytes in each block of a stream but the last.
BLOCK_SIZE: Final = 256 * 1024
#: The start of a key file. It keeps other keys from being used by mistake.
FILE_PREFIX: Final = b"mosaik-encryption-key:"
_KEY_SIZE: Final = 32
_SALT_SIZE: Final = 24
_NONCE: Final = bytes(12)


class EncryptionKey:
    """The key that encrypts one node's logs, snapshots and backups. Without it, they cannot be read.

    It is independent of the group key, and never leaves the node. Each node may have its own.

    Args:
        secret: 32 random bytes, for example from a key management service. Not a password.

    Attributes:
        id: 16 hex digits that name the key in stores, file names and errors. They are not secret.

    Raises:
        ConfigError: ``secret`` is not 32 bytes.
    """

    def __init__(self, secret: bytes) -> None:
        if type(secret) is not bytes or len(secret) != _KEY_SIZE:
            raise ConfigError("an encryption key is 32 random bytes; use EncryptionKey.generate()")
        self._secret: Final = secret
        self.id: Final = self._expand(b"mosaik key id")[:8].hex()

    @classmethod
    def generate(cls) -> Self:
        """Return a new random key. Save it with `write_file` before a node uses it."""
        return cls(os.urandom(_KEY_SIZE))

    @classmethod
    def from_file(cls, path: str | Path, *, allow_group_access: bool | None = None) -> Self:
        """Read a key from a file that only its owner can access, or also its group if that is allowed.

        Raises:
            ConfigError: The file is unreadable, accessible to others, or holds no encryption key.
        """
        content = read_secret_file(
            path, "encryption key", limit=64 * 1024, allow_group_access=allow_group_access
        )
        if not (found := re.fullmatch(FILE_PREFIX + b"([0-9a-f]{64})", content.strip())):
            raise ConfigError(
                f"{path} holds no encryption key; create one with "
                "`mosaik key generate PATH --kind encryption`"
            )
        return cls(bytes.fromhex(found[1].decode()))

    def write_file(self, path: str | Path) -> None:
        """Write the key to a new file with mode 0600.

        Raises:
            ConfigError: The file exists or cannot be created.
        """
        write_new_file(path, "encryption key", FILE_PREFIX + self._secret.hex().encode() + b"\n")

    def encrypt(self, plaintext: bytes, context: bytes) -> bytes:
        """Encrypt ``plaintext``. The result can be decrypted only with this key and the same ``context``.

        ``context`` says where the data belongs. It is authenticated, but is not part of the result.
        """
        # Unlike `os.urandom`, this keeps the interpreter lock, for which a busy loop would compete.
        salt = ssl.RAND_bytes(_SALT_SIZE)
        return salt + self._cipher(salt).encrypt(_NONCE, plaintext, context)

    def decrypt(self, message: bytes, context: bytes) -> bytes | None:
        """Return the plaintext of a message, or None if it fails authentication."""
        with suppress(InvalidTag):
            return self._cipher(message[:_SALT_SIZE]).decrypt(_NONCE, message[_SALT_SIZE:], context)
        return None

    def _cipher(self, salt: bytes) -> AESGCM:
        return AESGCM(self._expand(b"mosaik message " + salt))

    def _expand(self, info: bytes) -> bytes:
        return HKDFExpand(SHA256(), _KEY_SIZE, info).derive(self._secret)

    def __repr__(self) -> str:
        return f"EncryptionKey({self.id})"


#: The first key encrypts, and all of them decrypt. Without any, nothing is encrypted.
Keys = tuple[EncryptionKey, ...]


def read_keys(paths: Iterable[str], allow_group_access: bool | None = None) -> Keys:
    """Read the keys in these files."""
    return tuple(EncryptionKey.from_file(p, allow_group_access=allow_group_access) for p in paths)


def require_key(keys: Keys, key_id: str, what: str, url: str = "") -> EncryptionKey:
    """Return the key with this id, or raise `StorageMismatch`. ``what`` names the encrypted data."""
    for key in keys:
        if key.id == key_id:
            return key
    given = f"only {', '.join(key.id for key in keys)}" if keys else "no key"
    raise StorageMismatch(
        f"{what} is encrypted with the key {key_id}, but {given} was given; name its file in [storage] "
        "encryption_key_file or previous_encryption_key_files, or with --encryption-key-file",
        part="encryption_key",
        url=url,
    )


class KeysInUse(NamedTuple):
    """The encryption keys with which stores are opened in the current context.

    With ``as_found``, an existing store keeps its encryption: an encrypted store is not moved to the first of
    the keys, and an unencrypted store is accepted although there are keys.
    """

    keys: Keys = ()
    as_found: bool = False


#: A context variable, so that the keys reach the framework without passing through a backend's plugin.
_in_use: Final = ContextVar("encryption keys", default=KeysInUse())  # noqa: B039  # It is immutable.
keys_in_use: Final = _in_use.get


@contextmanager
def using_keys(keys: Keys, *, as_found: bool = False) -> Generator[None]:
    """Use these encryption keys for the stores and backups that are opened inside the `with` block."""
    token = _in_use.set(KeysInUse(keys, as_found))
    try:
        yield
    finally:
        _in_use.reset(token)


def block_context(stream: bytes, number: int) -> bytes:
    """Return the associated data with which block ``number`` of the stream named ``stream`` is encrypted.

    It ties the block to its position, so that a block that was moved fails authentication.
    """
    return b"block" + number.to_bytes(8) + stream


async def encrypt_stream(
    key: EncryptionKey, stream: bytes, pieces: AsyncIterable[bytes]
) -> AsyncGenerator[bytes]:
    """Encrypt the bytes of ``pieces`` in blocks of `BLOCK_SIZE`, and yield each encrypted block.

    ``stream`` is a unique name for the data, which is authenticated with each block. The encryption runs on a
    thread, so that it does not block the event loop.
    """
    numbers = count()
    async for block in in_blocks(pieces, BLOCK_SIZE):
        yield await run_in_thread(partial(key.encrypt, block, block_context(stream, next(numbers))))


async def in_blocks(pieces: AsyncIterable[bytes], size: int) -> AsyncGenerator[bytes]:
    """Yield the same bytes in blocks of this size, and then a shorter block that may be empty."""
    pending = bytearray()
    async for piece in pieces:
        pending += piece
        while len(pending) >= size:
            yield bytes(pending[:size])
            del pending[:size]
    yield bytes(pending)
