"""Who can access a file: by its mode, or on Windows by its access control list."""

import os
import stat
import sys
from typing import Final, NamedTuple

if sys.platform == "win32":
    from mosaik._system import windows

#: The system and the administrators, who can take over any file, and the placeholder for its owner.
_TRUSTED: Final = ("S-1-5-18", "S-1-5-32-544", "S-1-3-4")
#: FILE_READ_DATA and GENERIC_READ.
_READ: Final = 0x8000_0001
#: FILE_WRITE_DATA, FILE_APPEND_DATA, WRITE_DAC, WRITE_OWNER, GENERIC_ALL and GENERIC_WRITE.
_WRITE: Final = 0x500C_0006


class ModeAccess(NamedTuple):
    """A file's mode and owner. ``is_shared`` is True if a group of this process can read it."""

    mode: int
    owner: int
    this_user: int
    is_shared: bool


class ListedAccess(NamedTuple):
    """The SIDs that can read or write a file, apart from this user and the administrators."""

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
