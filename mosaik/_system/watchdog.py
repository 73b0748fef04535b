"""A helper process that kills a command and its descendants (a `ProcessTree`) when their parent ends.

It is used on POSIX, and works even if the parent is killed.

It reads the id of the command's session from standard input, and kills the session when the input ends.

With the argument `IN_JOB`, it shares a shell's job with the command; see `mosaik._system.command_tree`. It
then kills the command and its descendants instead. Each further line of its input is the number of a signal,
and it answers whether it has received that signal since it was last asked.

It runs as a script, and imports only the standard library so that it starts quickly.
"""

import os
import signal
import sys
from contextlib import suppress

assert sys.platform != "win32"

IN_JOB = "--in-job"
RECEIVED = b"y"
_NOT_RECEIVED = b"n"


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


def descendants_in_session(ancestor: int) -> set[int]:
    """Return the descendants of a process that run in this process's session."""
    parents: dict[int, int] = {}
    for pid in map(int, filter(str.isdecimal, _list_processes())):
        with suppress(OSError, ValueError):  # It has exited.
            if os.getsid(pid) == os.getsid(0):
                state, parent = _state_and_parent(pid)
                if not state.startswith(b"Z"):
                    parents[pid] = int(parent)
    found = {ancestor}
    while more := {pid for pid, parent in parents.items() if parent in found} - found:
        found |= more
    return found - {ancestor}


def signal_processes(pids: set[int], signum: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signum)


def _state_and_parent(pid: int) -> list[bytes]:
    if sys.platform == "linux":
        with open(f"/proc/{pid}/stat", "rb") as file:
            return file.read().rpartition(b")")[2].split()[:2]
    else:
        return _ps("-p", str(pid), "-o", "stat=", "-o", "ppid=")


def _list_processes() -> list[str]:
    try:
        return os.listdir("/proc")
    except FileNotFoundError:
        return [each.decode() for each in _ps("-A", "-o", "pid=")]


def _ps(*options: str) -> list[bytes]:
    import subprocess

    return subprocess.run(["/bin/ps", *options], capture_output=True, check=False).stdout.split()


def _signal_group(group: int, signum: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(group, signum)


def _watch_session() -> None:
    # An init system may send these to every process of a service.
    for ignored in ("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2"):
        signal.signal(signal.Signals[ignored], signal.SIG_IGN)
    if received := sys.stdin.read():
        signal_session(int(received), signal.SIGKILL)


def _watch_job() -> None:
    received: set[int] = set()
    for signum in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
        signal.signal(signum, lambda number, _frame: received.add(number))
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    if not (first_line := sys.stdin.readline()):
        return
    with suppress(BrokenPipeError):  # The owner was killed before it read the answer.
        for line in sys.stdin:
            answer = RECEIVED if int(line) in received else _NOT_RECEIVED
            received.discard(int(line))
            os.write(sys.stdout.fileno(), answer)
    command = int(first_line)
    with suppress(ProcessLookupError):
        if os.getsid(command) in (os.getsid(0), command):
            signal_processes({command, *descendants_in_session(command)}, signal.SIGKILL)


if __name__ == "__main__":
    if IN_JOB in sys.argv:
        _watch_job()
    else:
        _watch_session()
