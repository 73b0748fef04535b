"""How much memory this process has and may have. Where the system does not say, the result is None."""

import mmap
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

_CGROUPS: Final = Path("/sys/fs/cgroup")
#: The file with the limit, by the controller's name. That is empty in version 2.
_LIMIT_FILES: Final = {"": "memory.max", "memory": "memory.limit_in_bytes"}


def resident_bytes() -> int | None:
    """Return the resident size of this process, on Linux."""
    with suppress(OSError):
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * mmap.PAGESIZE
    return None


@cache
def memory_limit() -> int | None:
    """Return the bytes of physical memory, or the lowest limit of this process's control groups."""
    limits: list[int] = []
    if sys.platform != "win32":
        with suppress(OSError, ValueError):
            limits.append(os.sysconf("SC_PHYS_PAGES") * mmap.PAGESIZE)
            limits.extend(_cgroup_limits(Path("/proc/self/cgroup").read_text("utf-8")))
    return min(limits, default=None)


def _cgroup_limits(memberships: str) -> Iterator[int]:
    for line in memberships.splitlines():
        _, controller, name = line.split(":", 2)
        own = Path(name.lstrip("/"))
        for group in (own, *own.parents) if controller in _LIMIT_FILES else ():
            with suppress(OSError, ValueError):  # Without a limit, it reads "max".
                yield int((_CGROUPS / controller / group / _LIMIT_FILES[controller]).read_bytes())
