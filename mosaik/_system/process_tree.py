"""Runs a command so that all its processes end when this process does, even if this process is killed.

On POSIX, the command gets a session of its own, and a `watchdog` process kills that session when its pipe
from this process closes. On Windows, the command is put into a job object, whose processes the kernel kills
when the last handle of the job is closed.
"""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from mosaik._system.descriptors import track_socket
from mosaik._system.signals import STOP_SIGNALS, on_signals

if sys.platform == "win32":
    from mosaik._system.windows_processes import CREATE_SUSPENDED, Job, set_suspended

    class ProcessTree:
        """A command's process and its descendants. `close` kills the processes that remain."""

        def __init__(self) -> None:
            self._job: Final = Job()

        def start(
            self, command: Sequence[str], environ: Mapping[str, str]
        ) -> subprocess.Popen[bytes]:
            """Start the command.

            The command shares this console, so it receives Ctrl-C directly and decides itself whether to
            exit.
            """
            on_signals(asyncio.get_running_loop(), STOP_SIGNALS, lambda: None)
            return self.spawn(command, environ)

        def spawn(
            self,
            command: Sequence[str],
            environ: Mapping[str, str],
            *,
            cwd: str | None = None,
            stdio: int | None = None,
        ) -> subprocess.Popen[bytes]:
            """Start the command without handling any signals. ``stdio`` is used as its stdin and stdout."""
            # It must start no child before it is in the job.
            process = subprocess.Popen(
                command,
                env=environ,
                cwd=cwd,
                stdin=stdio,
                stdout=stdio,
                creationflags=CREATE_SUSPENDED,
            )
            try:
                self._job.add(process.pid)
                set_suspended(process.pid, suspended=False)
            except OSError:
                process.kill()
                process.wait()
                raise
            return process

        def spawn_worker(self, command: Sequence[str]) -> subprocess.Popen[bytes]:
            """Start a command with pipes as its stdin and stdout. It must stay idle until it gets input."""
            return self.spawn(command, os.environ, stdio=subprocess.PIPE)

        def is_running(self) -> bool:
            """Return False, because `terminate` leaves no process to wait for."""
            return False

        def terminate(self) -> None:
            """Kill the processes, because Windows cannot ask them to exit."""
            self.kill()

        def kill(self) -> None:
            self._job.kill()

        def close(self) -> None:
            self._job.close()

else:
    from mosaik._system import watchdog
    from mosaik._system.signals import HANGUP_SIGNALS, OTHER_SIGNALS

    _FORWARDED: Final = (*STOP_SIGNALS, *HANGUP_SIGNALS, *OTHER_SIGNALS)

    class ProcessTree:
        """A command's process and its descendants. `close` kills the processes that remain."""

        def __init__(self) -> None:
            script = [sys.executable, "-I", "-S", watchdog.__file__]
            self._watchdog: Final = self._start_watchdog(script)
            self._session: int | None = None

        def _start_watchdog(self, script: Sequence[str]) -> subprocess.Popen[bytes]:
            return subprocess.Popen(
                script, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, start_new_session=True
            )

        def start(
            self, command: Sequence[str], environ: Mapping[str, str]
        ) -> subprocess.Popen[bytes]:
            """Start the command, and forward this process's signals to it."""
            loop = asyncio.get_running_loop()
            for signum in _FORWARDED:
                # An ignored signal stays ignored, as under nohup. The command inherits that.
                if signal.getsignal(signum) is not signal.SIG_IGN:
                    loop.add_signal_handler(signum, self._forward, signum)
            # Ctrl-Z would suspend this process, but not the command.
            loop.add_signal_handler(signal.SIGTSTP, lambda: None)
            return self.spawn(command, environ)

        def spawn(
            self,
            command: Sequence[str],
            environ: Mapping[str, str],
            *,
            cwd: str | None = None,
            stdio: int | None = None,
        ) -> subprocess.Popen[bytes]:
            """Start the command without forwarding signals to it. ``stdio`` is its stdin and stdout."""
            assert self._watchdog.stdin is not None
            pipe = self._watchdog.stdin.fileno()
            # The command registers itself, because this process may be killed right after the fork.
            process = subprocess.Popen(
                command,
                env=environ,
                cwd=cwd,
                stdin=stdio,
                stdout=stdio,
                start_new_session=True,
                preexec_fn=lambda: os.write(pipe, b"%d\n" % os.getpid()),  # noqa: PLW1509 - takes no lock
            )
            self._session = process.pid
            return process

        def spawn_worker(self, command: Sequence[str]) -> subprocess.Popen[bytes]:
            """Start a command with pipes as its stdin and stdout. It must stay idle until it gets input.

            The watchdog learns of the command only after the start, and cannot kill it before. In return, and
            unlike `spawn`, this runs no Python code after the fork, so a node with threads can use it.
            """
            assert self._watchdog.stdin is not None
            pipe = self._watchdog.stdin.fileno()
            track_socket(pipe)  # The copy in a forked child would hide the end of this process.
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
            )
            self._session = process.pid
            os.write(pipe, b"%d\n" % process.pid)
            return process

        def _forward(self, signum: int) -> None:
            if self._session is not None:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(self._session, signum)

        def is_running(self) -> bool:
            """Return True if a process remains after `terminate`."""
            assert self._session is not None
            return bool(watchdog.groups_of(self._session))

        def terminate(self) -> None:
            self._signal_all(signal.SIGTERM)

        def kill(self) -> None:
            self._signal_all(signal.SIGKILL)

        def _signal_all(self, signum: int) -> None:
            assert self._session is not None
            watchdog.signal_session(self._session, signum)

        def close(self) -> None:
            self._watchdog.communicate()
