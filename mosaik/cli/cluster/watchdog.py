"""The process that kills the command of ``mosaik lock`` when that process ends or is killed.

It reads the id of the command's session from standard input, and kills the session when the input ends.
It runs as a script, and imports only the standard library so that it starts quickly.
"""

import os
import signal
import sys
from contextlib import suppress


def signal_session(session: int, signum: int) -> None:
    """Send a signal to every process group of a session. Without ``/proc``, only the first is found."""
    _signal_group(session, signum)
    groups: set[int] = set()
    with suppress(OSError):
        for name in filter(str.isdecimal, os.listdir("/proc")):
            with suppress(OSError):
                if os.getsid(int(name)) == session:
                    groups.add(os.getpgid(int(name)))
    for group in groups - {session}:
        _signal_group(group, signum)


def _signal_group(group: int, signum: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(group, signum)


if __name__ == "__main__" and (received := sys.stdin.read()):
    signal_session(int(received), signal.SIGKILL)
