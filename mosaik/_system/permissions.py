"""Who can access a file: by its mode, or on Windows by its access control list."""

import os
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

if sys.platform == "win32":
    from mosaik._system import windows

#: The system and the administrators, who can take over any file, and the placeholder for its owner.
_TRUSTED: Final = ("S-1-5-18", "S-1-5-32-544", "S-1-3-4")
#: FILE_READ_DATA and GENERIC_READ.
_READ: Final = 0x8000_0001
#: FILE_WRITE_DATA, FILE_APPEND_DATA, WRITE_DAC, WRITE_OWNER, GENERIC_ALL and GENERIC_WRITE.
_WRITE: Final = 0x500C_0006
_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO


class ModeAccess(NamedTuple):
    """Who can access a file on POSIX: its mode, its owner's user id, and the user id of this process.

    ``is_shared`` is True if the file's Unix group may read it, and this process belongs to that group.
    """

    mode: int
    owner: int
    this_user: int
    is_shared: bool


class ListedAccess(NamedTuple):
    """Who can access a file on Windows, as security identifiers (SIDs) from its access control list.

    ``readers`` and ``writers`` leave out this user, the system and the administrators.
    """

    readers: frozenset[str]
    writers: frozenset[str]
    this_user: str


def read_access(descriptor: int) -> ModeAccess | ListedAccess:
    """Return who can access an open file. Entries that deny access are ignored, to be safe."""
    if sys.platform == "win32":
        owner, grants = windows.read_access(descriptor)
        grants.append((owner, _WRITE))  # An owner can change the list.
        user = windows.this_user()
        others = [(sid, mask) for sid, mask in grants if sid not in (user, *_TRUSTED)]
        readers = frozenset(sid for sid, mask in others if mask & _READ)
        writers = frozenset(sid for sid, mask in others if mask & _WRITE)
        return ListedAccess(readers, writers, user)
    else:
        status = os.fstat(descriptor)
        mode = stat.S_IMODE(status.st_mode)
        is_shared = bool(mode & stat.S_IRGRP) and status.st_gid in {os.getegid(), *os.getgroups()}
        return ModeAccess(mode, status.st_uid, os.geteuid(), is_shared)


def is_private(path: Path) -> bool:
    """Return True if a file's mode gives other users no access. On Windows, always return True."""
    return sys.platform == "win32" or not path.stat().st_mode & _OTHERS


def make_private(path: Path) -> bool:
    """Remove a file's permissions for its group and for other users. Return True if it is now private."""
    with suppress(
        OSError
    ):  # Only the owner may change it, and some file systems ignore the change.
        mode = path.stat().st_mode
        # A sticky directory, such as /tmp, is meant to be shared.
        if not (is_private(path) or mode & stat.S_ISVTX):
            path.chmod(stat.S_IMODE(mode) & ~_OTHERS)
        return is_private(path)
    return False
