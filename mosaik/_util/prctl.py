"""Linux's options of a process; see prctl(2)."""

import ctypes
from contextlib import suppress
from typing import Final

PARENT_DEATH_SIGNAL: Final = 1
CHILD_SUBREAPER: Final = 36
NO_NEW_PRIVS: Final = 38
PTRACER: Final = 0x59616D61


def prctl(option: int, value: int) -> None:
    """Set an option of this process, if the system has it."""
    with suppress(OSError, AttributeError):
        ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))
