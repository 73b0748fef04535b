"""Finds out whether a file system loses its files at a reboot, or when its container is replaced.

Only Linux reports the type of a file system. On other systems, and for an unknown type, the file system is
assumed to be a durable disk.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

#: With the value 1, every file system counts as a disk. It is for trials and tests, whose data need not last.
ASSUME_DISK_VARIABLE: Final = "MOSAIK_ASSUME_DISK"

_MOUNTS: Final = Path("/proc/self/mountinfo")
_EPHEMERAL: Final = {
    **dict.fromkeys((b"tmpfs", b"devtmpfs", b"rootfs"), "tmpfs"),
    b"ramfs": "ramfs",
    **dict.fromkeys((b"overlay", b"fuse.fuse-overlayfs", b"aufs"), "a container's own layer"),
}


def ephemeral_file_system(directory: Path) -> str:
    """Return a name such as "tmpfs" if a directory's file system is not durable, or else an empty string."""
    if os.environ.get(ASSUME_DISK_VARIABLE) == "1":
        return ""
    if sys.platform == "linux":
        with suppress(OSError):
            return _EPHEMERAL.get(_type_of(directory), "")
    return ""


if sys.platform == "linux":

    def _type_of(directory: Path) -> bytes:
        mounts = _MOUNTS.read_bytes().splitlines()
        # The device identifies the mount despite links and mounts that hide each other. It must be that of
        # a directory, because a file of an overlay may report the device of the disk below it.
        device = directory.stat().st_dev
        number = b"%d:%d" % (os.major(device), os.minor(device))
        for line in mounts:
            mount, _, file_system = line.partition(b" - ")
            if mount.split(b" ")[2:3] == [number]:
                return file_system.partition(b" ")[0]
        return b""
