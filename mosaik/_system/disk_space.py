"""The space that files take and that a volume has left, and the errors of a full disk."""

import errno
import os
import shutil
import sys
from pathlib import Path
from typing import Final, NamedTuple

from mosaik._system.fs import exists

#: True if a file must be as long as its memory map.
MAPS_EXTEND_FILES: Final[bool] = os.name == "nt"
#: ERROR_HANDLE_DISK_FULL, ERROR_DISK_FULL and ERROR_DISK_QUOTA_EXCEEDED.
_WINDOWS_FULL: Final = (39, 112, 1295)


class Volume(NamedTuple):
    """The total and the available space of a file system, in bytes and in inodes.

    The numbers include only what this user may use. A number of inodes is 0 if it is unknown.
    """

    device: int
    size: int
    available: int
    inodes: int = 0
    available_inodes: int = 0


def measure_volume(directory: Path) -> Volume:
    """Return the size and free space of the file system that holds a directory, which need not exist yet."""
    existing = next((each for each in (directory, *directory.parents) if exists(each)), directory)
    space = shutil.disk_usage(existing)
    volume = Volume(existing.stat().st_dev, space.used + space.free, space.free)
    if sys.platform == "win32":
        return volume
    else:
        counts = os.statvfs(existing)
        return volume._replace(inodes=counts.f_files, available_inodes=counts.f_favail)


def allocated_size(path: Path) -> int:
    """Return the bytes of a file that take space on the disk."""
    if sys.platform == "win32":
        from mosaik._system import windows

        return windows.allocated_size(str(path))
    else:
        return path.stat().st_blocks * 512


def means_disk_full(code: int) -> bool:
    """Return True if the system's error code, as a C library passes it on, reports a full disk."""
    return code in (_WINDOWS_FULL if sys.platform == "win32" else (errno.ENOSPC, errno.EDQUOT))
