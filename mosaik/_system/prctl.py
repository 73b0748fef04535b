"""Linux's options of a process; see prctl(2)."""

import ctypes
import sys
from typing import Final

IS_LINUX: Final[bool] = sys.platform == "linux"

PARENT_DEATH_SIGNAL: Final = 1
CHILD_SUBREAPER: Final = 36
NO_NEW_PRIVS: Final = 38
PTRACER: Final = 0x59616D61


def prctl(option: int, value: int) -> bool:
    """Set an option of this process. Return False if the system lacks or refuses it."""
    call = getattr(ctypes.CDLL(None), "prctl", None) if IS_LINUX else None
    return call is not None and not call(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))
