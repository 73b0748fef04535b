"""Starting and signalling child processes, and ending a child with its parent."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from enum import IntEnum
from threading import Thread, current_thread, get_ident, main_thread
from typing import Any, Final

from mosaik._system.prctl import PARENT_DEATH_SIGNAL, prctl

#: Whether a process can handle the SIGTERM of another. On Windows, it is killed.
HAS_SIGTERM: Final[bool] = sys.platform != "win32"
#: Whether a selector event loop can run child processes, and wakes up for a signal.
SELECTOR_RUNS_PROCESSES: Final[bool] = sys.platform != "win32"
#: Seconds between two looks at the parent, where no event tells of its exit.
_PARENT_CHECK_INTERVAL: Final = 0.2

if sys.platform == "win32":
    from mosaik._system.windows_processes import set_suspended, wait_for_exit

    class Signals(IntEnum):
        """The signals that `send_signal` imitates, with Linux's numbers."""

        SIGKILL = 9
        SIGTERM = 15
        SIGCONT = 18
        SIGSTOP = 19

    def send_signal(pid: int, signum: int) -> None:
        """Suspend, resume or kill a process. If it is killed, the signal's number is its exit status."""
        try:
            if signum in {Signals.SIGSTOP, Signals.SIGCONT}:
                # Windows counts suspensions, but one SIGCONT undoes any number of SIGSTOP.
                set_suspended(pid, suspended=False)
                if signum == Signals.SIGSTOP:
                    set_suspended(pid, suspended=True)
            else:
                os.kill(pid, signum)
        except OSError as error:  # For a child that has exited, Windows reports "access denied".
            raise ProcessLookupError(f"process {pid} has exited") from error

else:
    Signals = signal.Signals

    def send_signal(pid: int, signum: int) -> None:
        os.kill(pid, signum)


@contextmanager
def interruptible(handler: Callable[[], None]) -> Generator[Callable[[], None]]:
    """Yield a function that other threads can call to make this thread run ``handler``, even while it waits.

    The function sends this thread SIGUSR1. It does nothing on Windows, or if this is not the main thread.
    """
    if sys.platform != "win32" and current_thread() is main_thread():
        thread = get_ident()
        previous = signal.signal(signal.SIGUSR1, lambda _number, _frame: handler())
        try:
            yield lambda: signal.pthread_kill(thread, signal.SIGUSR1)
        finally:
            signal.signal(signal.SIGUSR1, previous or signal.SIG_DFL)
    else:
        yield lambda: None


async def start_process(
    command: Sequence[str], environ: Mapping[str, str], *, detached: bool = False, **options: Any
) -> asyncio.subprocess.Process:
    """Like `asyncio.create_subprocess_exec`. Ctrl-C does not reach a ``detached`` process."""
    if sys.platform == "win32":
        options["creationflags"] = subprocess.CREATE_NEW_PROCESS_GROUP if detached else 0
        if command[0] == sys.executable and sys.prefix != sys.base_prefix:
            # A virtual environment's python.exe only launches the interpreter, so its pid is the
            # wrong one to suspend. `multiprocessing` bypasses it in the same way.
            options["executable"] = vars(sys)["_base_executable"]
            environ = {**environ, "__PYVENV_LAUNCHER__": sys.executable}
    else:
        options["start_new_session"] = detached
    return await asyncio.create_subprocess_exec(*command, env=environ, **options)


def is_killed_by(pid: int, signum: int) -> bool:
    """Return True if a process neither handles, ignores nor blocks a signal.

    Only Linux reports that, so on other systems the result is False.
    """
    return _masks_contain(pid, signum, b"SigCgt:", b"SigIgn:", b"SigBlk:") is False


def ignores_signal(pid: int, signum: int) -> bool:
    """Return True if a process ignores a signal. Except on Linux, that is unknown and the result is False."""
    return _masks_contain(pid, signum, b"SigIgn:") is True


def _masks_contain(pid: int, signum: int, *names: bytes) -> bool | None:
    """Return whether one of a process's signal masks has a signal, or None if they cannot be read."""
    with suppress(OSError), open(f"/proc/{pid}/status", "rb") as lines:
        if masks := [int(line.split()[1], 16) for line in lines if line.startswith(names)]:
            return any(mask & (1 << (signum - 1)) for mask in masks)
    return None


def exit_with_parent(parent: int) -> None:
    """End this process when its parent exits for any reason.

    Linux's kernel does that even to a process that is paused. Elsewhere, a thread does it.
    """
    if not prctl(PARENT_DEATH_SIGNAL, Signals.SIGKILL):
        Thread(target=_exit_after, args=[parent], name="mosaik-parent", daemon=True).start()
    elif os.getppid() != parent:  # the parent exited before the call
        sys.exit(1)


def _exit_after(parent: int) -> None:
    if sys.platform == "win32":
        with suppress(OSError):
            wait_for_exit(parent)
    else:
        while os.getppid() == parent:
            time.sleep(_PARENT_CHECK_INTERVAL)
    os._exit(1)
