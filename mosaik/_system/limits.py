"""The limit on a process's open files."""

import os
import sys
from contextlib import suppress
from errno import EMFILE
from typing import Final

#: macOS reports no hard limit, but may refuse a soft limit above this one (OPEN_MAX).
_MACOS_MAX: Final = 10240


def open_files_limit() -> int:
    """Return how many files and sockets this process may have open, or `sys.maxsize` for no limit."""
    if sys.platform != "win32":
        import resource

        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        if limit != resource.RLIM_INFINITY:
            return limit
    return sys.maxsize


def count_open_files() -> int | None:
    """Return how many files and sockets this process has open, or None if the system does not list them."""
    try:
        if sys.platform == "linux":
            # Since Linux 6.2, the directory's size is that number.
            return os.stat("/proc/self/fd").st_size or len(os.listdir("/proc/self/fd"))
        return len(os.listdir("/dev/fd")) if sys.platform == "darwin" else None
    except OSError as error:
        return open_files_limit() if error.errno == EMFILE else None


def raise_open_files_limit() -> None:
    """Raise the limit as far as the system allows."""
    if sys.platform != "win32":
        import resource

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        for wanted in (hard, max(soft, _MACOS_MAX)):
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                return
