"""Key files and their permissions.

By default a secret must belong to the user of this process and be accessible to that user only. With
``allow_group_access`` the file's group is trusted too, which is how Kubernetes shares volumes and secrets
with a pod (``fsGroup``). A secret that is accessible to all users is refused in both cases.

On Windows, the access control list may name only the user, the system and the administrators.
"""

import contextlib
import os
import stat
from codecs import BOM_UTF16
from pathlib import Path
from shlex import quote
from typing import Final

import msgspec

from mosaik._system.files import open_file
from mosaik._system.permissions import ListedAccess, ModeAccess, read_access
from mosaik._system.syncs import sync_output_directory, write_synced
from mosaik._util.given_paths import check_path, refuse_secret
from mosaik._util.text_files import decode_text, iter_text
from mosaik.errors import ConfigError

_VARIABLE: Final = "MOSAIK_NETWORK__ALLOW_GROUP_ACCESS"
#: The start of a credential as text, in any format and in that of this release.
CREDENTIAL_PREFIX: Final = "mosaik-credential-"
CREDENTIAL_MARK: Final = f"{CREDENTIAL_PREFIX}1."
#: The bytes of a file in which that mark is sought.
_MAX_PEEK: Final = 4096
_HINT: Final = (
    "; or, if the file's group is trusted (as with fsGroup in Kubernetes), set allow_group_access "
    f"({_VARIABLE}=true)"
)


class KeyFile:
    """The content and permissions of a key file, read through one descriptor so that they match.

    `content` is the file's text in UTF-8, however it was saved. The constructor and the checks raise
    `ConfigError`.

    Args:
        what: The kind of key, for error messages, such as `"group key"`.
        limit: The maximum size of `content` in bytes.
        allow_group_access: Whether the file's group is trusted. None takes the value from
            ``MOSAIK_NETWORK__ALLOW_GROUP_ACCESS``, and is False if that is not set.
    """

    def __init__(
        self, path: str | Path, what: str, *, limit: int, allow_group_access: bool | None = None
    ) -> None:
        check_path(path, f"the {what} file")
        self._path = Path(path)
        self._name = f"the {what} file {path}"
        self._argument = quote(str(self._path))
        most = 2 * limit + len(BOM_UTF16)
        try:
            with self._path.open("rb") as file:
                self._access: Final = read_access(file.fileno())
                saved = file.read(most + 1)
        except (OSError, ValueError) as error:  # ValueError: a null byte in the path
            # A program may have joined the key to a directory.
            refuse_secret(self._path.name, f"the {what} file", base=self._path.parent)
            reason = getattr(error, "strerror", None) or error
            raise ConfigError(f"{self._name} cannot be read: {reason}") from None
        try:
            self.content: Final = (
                saved if len(saved) > most else decode_text(saved, self._name).encode()
            )
        except ConfigError as error:
            raise ConfigError(
                f"{error}. Restore a corrupt file from a copy, and convert DER to PEM"
            ) from None
        if len(self.content) > limit:
            raise ConfigError(f"{self._name} is longer than {limit} bytes")
        self._allowed = _from_environment() if allow_group_access is None else allow_group_access

    def require_private(self) -> None:
        """Check that the file is safe for a secret: no other user owns it, or can read or write it."""
        access = self._access
        if isinstance(access, ListedAccess):
            self._refuse_accounts(access.readers | access.writers, "read")
            return
        if access.mode & stat.S_IRWXO:
            mode = 640 if self._allowed else 600
            raise ConfigError(
                f"{self._name} can be read by others (mode {access.mode:04o}); run: chmod {mode} "
                f"{self._argument}, and replace the key if it may have been seen. allow_group_access permits "
                "access by the file's group only: mount a Kubernetes secret with defaultMode 0440"
            )
        if access.owner != access.this_user and not (self._allowed and access.is_shared):
            raise ConfigError(
                f"{self._name} belongs to user {access.owner}, not to {access.this_user}; run as its owner, "
                f"or make a copy of your own{_owner_hint(access)}"
            )
        if access.mode & stat.S_IRWXG and not self._allowed:
            raise ConfigError(
                f"{self._name} can be read by others in its group (mode {access.mode:04o}); "
                f"run: chmod 600 {self._argument}{_HINT}"
            )

    def require_trusted(self) -> None:
        """Check that the file is safe for a trusted public key: only this user and root can write it."""
        access = self._access
        if isinstance(access, ListedAccess):
            self._refuse_accounts(access.writers, "written")
            return
        if access.owner not in (access.this_user, 0) and not (self._allowed and access.is_shared):
            raise ConfigError(
                f"{self._name} belongs to user {access.owner}, who can put another key there; make a "
                f"copy of your own{_owner_hint(access)}"
            )
        writable = (
            f"{self._name} has mode {access.mode:04o}, so others can put another key there; "
            f"run: chmod go-w {self._argument}"
        )
        if access.mode & stat.S_IWOTH:
            raise ConfigError(writable)
        if access.mode & stat.S_IWGRP and not self._allowed:
            raise ConfigError(writable + _HINT)

    def _refuse_accounts(self, others: frozenset[str], verb: str) -> None:
        if others:
            user = f"*{self._access.this_user}"
            steps = (f"/setowner {user}", "/reset", f"/inheritance:r /grant:r {user}:F")
            commands = ", then ".join(f'icacls "{self._path}" {step}' for step in steps)
            raise ConfigError(
                f"{self._name} can be {verb} by others ({', '.join(sorted(others))}); run: {commands}"
            )


def _owner_hint(access: ModeAccess) -> str:
    if access.is_shared:
        return _HINT
    return "; allow_group_access accepts another user's file only if a group of this process can read it"


def _from_environment() -> bool:
    value = os.environ.get(_VARIABLE, "false")
    try:
        return msgspec.convert(value, bool, strict=False)
    except msgspec.ValidationError as error:
        raise ConfigError(f"{_VARIABLE} is {value!r}; set it to true or false") from error


def read_secret_file(
    path: str | Path, what: str, *, limit: int, allow_group_access: bool | None = None
) -> bytes:
    """Read a file that only its owner can access, or also its group with `allow_group_access`."""
    file = KeyFile(path, what, limit=limit, allow_group_access=allow_group_access)
    file.require_private()
    return file.content


def holds_credential(path: str | Path) -> bool | None:
    """Return True if a key file holds a client's credential, False if not, or None if it cannot be read.

    A pipe gives None too, because reading would empty it.
    """
    with contextlib.suppress(OSError, ValueError):
        if os.path.isfile(path):
            with open(path, "rb") as file:
                start = "".join(iter_text([file.read(_MAX_PEEK)], errors="replace"))
            return start.lstrip().startswith(CREDENTIAL_PREFIX)
    return None


def write_new_file(path: str | Path, what: str, content: bytes, *, mode: int = 0o600) -> None:
    """Create a file durably, or raise `ConfigError` and leave no new file behind. This call blocks."""
    check_path(path, f"the {what} file")
    try:
        descriptor = open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        try:
            with write_synced(descriptor) as file:
                file.write(content)
            sync_output_directory(Path(path).parent)
        except BaseException:
            # A partial key would look corrupt and would block the next attempt.
            with contextlib.suppress(OSError):
                os.unlink(path)
            raise
    except FileExistsError as error:
        raise ConfigError(
            f"the {what} file {path} cannot be created: it exists, and a key is never overwritten"
        ) from error
    except (OSError, ValueError) as error:
        raise ConfigError(f"the {what} file {path} cannot be created: {error}") from error
