"""Helpers for Unix users and the files that they own.

On Unix, a file that root creates can lock other users out. Windows has no such root user.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path


def is_root() -> bool:
    if sys.platform == "win32":
        return False
    else:
        return os.geteuid() == 0


def user_name(user: int) -> str:
    """Return a user's name, or the number in the form that sudo accepts."""
    if sys.platform != "win32":
        import pwd

        with suppress(KeyError):  # A container knows few of the host's users.
            return pwd.getpwuid(user).pw_name
    return f"#{user}"


def copy_owner(original: os.stat_result, target: int | Path) -> None:
    """Give a file the owner and the group of another."""
    if sys.platform != "win32":
        os.chown(target, original.st_uid, original.st_gid)
