"""The space that files take, and the errors of a full disk. `shutil.disk_usage` gives the free space."""

import errno
import os
import sys
from pathlib import Path
from typing import Final

#: True if a file must be as long as its memory map.
MAPS_EXTEND_FILES: Final[bool] = os.name == "nt"
#: ERROR_HANDLE_DISK_FULL, ERROR_DISK_FULL and ERROR_DISK_QUOTA_EXCEEDED.
_WINDOWS_FULL: Final = (39, 112, 1295)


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
