"""A node's secret key and data directory.

A durable store belongs to one peer id, so the key must survive restarts. It is kept in the data
directory, readable only by its owner, next to a `FileLock` that excludes a second process.
"""

import os
import secrets
import warnings
from contextlib import suppress
from pathlib import Path
from threading import RLock
from typing import Final, Self

from mosaik._system.file_lock import FileLock, LockHeld
from mosaik._system.files import open_file
from mosaik._system.fs import HeldDirectory, exists, make_private_directory
from mosaik._system.syncs import sync_output_directory, write_synced
from mosaik._util.given_paths import check_path
from mosaik._util.logging import get_logger
from mosaik._util.secret_file import read_secret_file
from mosaik._util.text_files import decode_text
from mosaik.errors import ConfigError
from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import SecretKey

_log: Final = get_logger("mosaik.network")

KEY_NAME: Final = "key"
LOCK_NAME: Final = "lock"
_MAX_FILE: Final = 64 * 1024


class Identity:
    """A node's secret key and, optionally, its locked data directory.

    `Network` creates it. If you call `in_directory` yourself, call `close` when the node stops.

    Attributes:
        secret: The node's secret key.
        data_dir: The directory for the node's files, or None.
        durable: Whether the node can have the same identity after a restart.
    """

    def __init__(
        self,
        secret: SecretKey,
        *,
        data_dir: Path | None = None,
        durable: bool = False,
        lock: DirectoryLock | None = None,
    ) -> None:
        self.secret: Final = secret
        self.data_dir: Final = data_dir
        self.durable: Final = durable
        self._lock = lock
        self._directory = HeldDirectory(lock.path.parent) if lock is not None else None
        self._key_file: Path | None = None
        self._mutex = RLock()

    @property
    def peer(self) -> PeerId:
        """The node's id."""
        return self.secret.peer

    @classmethod
    def in_directory(
        cls,
        path: str | os.PathLike[str],
        *,
        secret: SecretKey | None = None,
        allow_group_access: bool | None = None,
    ) -> Self:
        """Lock a data directory and read its key, creating both if needed. This call blocks.

        Args:
            path: The data directory.
            secret: A key that is stored elsewhere. If given, no key file is read or written.
            allow_group_access: Accept a key file that its group can access. None takes the value from
                `MOSAIK_NETWORK__ALLOW_GROUP_ACCESS`.

        Raises:
            ConfigError: The directory is in use or cannot be created, or its key file is corrupt
                or readable by other users.
        """
        check_path(path, "the data directory", is_data_dir=True)
        directory = Path(path).absolute()
        try:
            directory.parent.mkdir(parents=True, exist_ok=True)
            is_new = not exists(directory)
            make_private_directory(directory)
        except OSError as error:
            if isinstance(error, FileExistsError) and (link := Path(error.filename)).is_symlink():
                raise ConfigError(
                    f"the data directory {directory} is not there: {link} is a symbolic link to "
                    f"{link.readlink()}, which is not a directory; mount its volume or, for a new node, "
                    "create that directory"
                ) from error
            raise ConfigError(
                f"the data directory {directory} cannot be created: {error.strerror}; "
                "choose another data_dir or change the permissions"
            ) from None
        if is_new:
            _log.info("created the data directory %s, so this is a new node", directory.resolve())
        lock = DirectoryLock(directory / LOCK_NAME)
        key_file = directory / KEY_NAME if secret is None else None
        try:
            if secret is None:
                secret = _load_or_create_key(directory / KEY_NAME, allow_group_access)
            identity = cls(secret, data_dir=directory, durable=True, lock=lock)
        except BaseException:  # release the lock on any failure
            lock.release()
            raise
        if (
            key_file is not None and not key_file.is_symlink()
        ):  # A link keeps the key off this disk.
            identity._key_file = key_file
        return identity

    def restore_files(self) -> list[Path]:
        """Recreate the data directory's lock file and key file if they were deleted or replaced.

        Return the paths of the files that were recreated. This call blocks.

        Raises:
            OSError, ConfigError: The directory was moved, is in use or cannot be written.
        """
        with self._mutex:
            lock, directory, key_file = self._lock, self._directory, self._key_file
            if lock is None or directory is None:
                return []
            directory.restore()
            lost = [lock.path] if lock.restore() else []
            if key_file is not None and not _holds_key(key_file, self.secret):
                with suppress(FileNotFoundError):
                    key_file.rename(f"{key_file}-{secrets.token_hex(4)}.replaced")
                write_key_file(key_file, self.secret)
                lost.append(key_file)
            return lost

    def close(self) -> None:
        """Release the lock on the data directory."""
        if self._lock is not None:
            self._lock.release()
            self._lock = None
        self._directory = None  # It is closed once no thread uses it.

    def __repr__(self) -> str:
        return f"Identity(peer={self.peer.short}, data_dir={self.data_dir}, durable={self.durable})"


def _load_or_create_key(path: Path, allow_group_access: bool | None) -> SecretKey:
    if exists(path) or path.is_symlink():
        return read_key_file(path, allow_group_access=allow_group_access)
    for leftover in path.parent.glob(f".{path.name}.*"):  # from a killed start; safe under the lock
        leftover.unlink(missing_ok=True)
    secret = SecretKey.generate()
    write_key_file(path, secret)
    return secret


def _holds_key(path: Path, secret: SecretKey) -> bool:
    try:
        with path.open("rb") as file:
            return bytes.fromhex(decode_text(file.read(_MAX_FILE), path)) == secret.reveal()
    except FileNotFoundError, ValueError, ConfigError:
        return False


def read_key_file(path: Path, *, allow_group_access: bool | None = None) -> SecretKey:
    """Read a secret key from a file of 64 hexadecimal digits."""
    text = read_secret_file(path, "key", limit=_MAX_FILE, allow_group_access=allow_group_access)
    try:
        return SecretKey.from_bytes(bytes.fromhex(text.decode("ascii").strip()))
    except ValueError as error:
        raise ConfigError(
            f"the key file {path} does not hold 64 hexadecimal digits; restore it from a copy, or "
            "remove it to start as a new node"
        ) from error


def write_key_file(path: Path, secret: SecretKey) -> None:
    """Atomically create a key file. It has mode 0600 from the start."""
    check_path(path, "the key file")
    # The name is random because a killed process with the same pid may have left its temporary
    # file.
    temporary = path.with_name(f".{path.name}.{os.getpid()}.{secrets.token_hex(8)}")
    try:
        descriptor = open_file(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with write_synced(descriptor) as file:
            file.write(secret.reveal().hex().encode() + b"\n")
        os.link(temporary, path)  # unlike rename, link fails if the key exists
        try:
            sync_output_directory(path.parent)
        except OSError:
            path.unlink()  # The error says that no key was written.
            raise
    except FileExistsError as error:
        raise ConfigError(f"{path} exists; a key is never overwritten") from error
    except OSError as error:
        raise ConfigError(f"the key file {path} cannot be written: {error.strerror}") from error
    finally:
        temporary.unlink(missing_ok=True)


class DirectoryLock(FileLock):
    """A lock that excludes other processes, and other nodes in this process, from a data directory."""

    def __init__(self, path: Path) -> None:
        try:
            super().__init__(path)
        except LockHeld as error:
            remedy = "close its other Network" if error.holder.is_self else "stop it"
            raise ConfigError(
                f"the data directory {path.parent} is in use by {error.holder}; "
                f"{remedy}, or give this node another data_dir"
            ) from error.with_traceback(None)
        except OSError as error:
            raise ConfigError(
                f"the data directory {path.parent} cannot be locked: {error.strerror}; the node must be able "
                "to write there"
            ) from error

    def __del__(self) -> None:
        if self._descriptor >= 0:
            warnings.warn(f"the lock {self.path} was not released", ResourceWarning, stacklevel=2)
            self.release()
