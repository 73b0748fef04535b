"""The process that kills a `ProcessTree` on POSIX when its owner ends or is killed.

It reads the id of the command's session from standard input, and kills the session when the input ends.
It runs as a script, and imports only the standard library so that it starts quickly.
"""

import os
import signal
import sys
from contextlib import suppress

assert sys.platform != "win32"


def signal_session(session: int, signum: int) -> None:
    """Send a signal to every process group of a session."""
    _signal_group(session, signum)
    for group in groups_of(session) - {session}:
        _signal_group(group, signum)


def groups_of(session: int) -> set[int]:
    """Return the process groups of a session."""
    groups: set[int] = set()
    with suppress(OSError):
        for name in filter(str.isdecimal, _list_processes()):
            with suppress(OSError):
                if os.getsid(int(name)) == session:
                    groups.add(os.getpgid(int(name)))
    return groups


def _list_processes() -> list[str]:
    try:
        return os.listdir("/proc")
    except FileNotFoundError:
        import subprocess

        command = ["/bin/ps", "-A", "-o", "pid="]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.split()


def _signal_group(group: int, signum: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(group, signum)


if __name__ == "__main__":
    # An init system may send these to every process of a service.
    for ignored in ("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2"):
        signal.signal(signal.Signals[ignored], signal.SIG_IGN)
    if received := sys.stdin.read():
        signal_session(int(received), signal.SIGKILL)
