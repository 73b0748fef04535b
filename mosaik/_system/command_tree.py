"""Runs a command as a child process that behaves as if this process's parent had started it directly.

Theory of operation
-------------------
The command takes over what this process has inherited: descriptors, ignored signals, and the init system's
sockets. This process then lets go of the descriptors, so that closing one has its usual effect.

Without a terminal, the command has a session of its own, as in any `ProcessTree`, and gets only the signals
that are forwarded.

In a terminal, it stays in this process's group, which is the shell's job. So the kernel gives it the
keyboard and the terminal's signals, also in a pipeline or a script. Three things follow from that:

* A signal to the job reaches both processes, and must not be forwarded too. The signal does not tell where
  it was sent. So the `watchdog` stays in the job as well, and is asked whether it got the signal.
* The shell watches this process, not the command. So this process stops itself when the command has
  stopped, and only then: the command may ignore Ctrl-Z, or first restore the terminal.
* The session holds other programs. So the tree is found by descent, and not by session.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import Final

from mosaik._system.process_tree import ProcessTree
from mosaik._system.signals import OTHER_SIGNALS, STOP_SIGNALS

if sys.platform == "win32":
    FORWARDED_SIGNALS: Final[tuple[int, ...]] = (*STOP_SIGNALS, *OTHER_SIGNALS)

    class CommandTree(ProcessTree):
        """A command's process and its descendants. `close` kills the processes that remain."""

        def spawn_command(
            self, command: Sequence[str], environ: Mapping[str, str]
        ) -> subprocess.Popen[bytes]:
            return self.spawn(command, environ)

        def signal_command(self, signum: int) -> None:
            """Send a signal to the command's own process but not to its children, as an init system does.

            Without a terminal, SIGINT goes to the command's whole process group, as Ctrl-C would.
            """

        def forward(self, signum: int) -> None:
            """Do nothing, because the console has sent its signal to the command too."""

        def wait(self, process: subprocess.Popen[bytes], on_stop: Callable[[int], None]) -> int:
            return process.wait()

    def imitate_signal(signum: int) -> None:
        """Do nothing, because no signal stops or kills a command on Windows."""

else:
    import resource

    from mosaik._system import watchdog
    from mosaik._system.inheritance import (
        at_start,
        inherited_descriptors,
        release_descriptors,
        without_coerced_locale,
    )

    #: The signals that programs send to each other, except SIGHUP.
    FORWARDED_SIGNALS: Final[tuple[int, ...]] = (
        *STOP_SIGNALS,
        *OTHER_SIGNALS,
        signal.SIGALRM,
        signal.SIGCONT,
        signal.SIGTSTP,
        signal.SIGTTIN,
        signal.SIGTTOU,
        *range(getattr(signal, "SIGRTMIN", signal.NSIG), signal.NSIG),
    )

    class CommandTree(ProcessTree):
        """A command's process and its descendants. `close` kills the processes that remain."""

        def __init__(self) -> None:
            self._shares_job: Final = at_start().had_terminal
            self._pid: int
            super().__init__()

        def _start_watchdog(self, script: Sequence[str]) -> subprocess.Popen[bytes]:
            if not self._shares_job:
                return super()._start_watchdog(script)
            return subprocess.Popen(
                [*script, watchdog.IN_JOB],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                bufsize=0,
                # The signals wait until it has its handlers.
                preexec_fn=lambda: signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals()),  # noqa: PLW1509 - takes no lock
            )

        def spawn_command(
            self, command: Sequence[str], environ: Mapping[str, str]
        ) -> subprocess.Popen[bytes]:
            """Start the command, and give it the file descriptors that this process has inherited.

            No signal is forwarded automatically. The caller does that with `forward`.
            """
            assert self._watchdog.stdin is not None
            pipe = self._watchdog.stdin.fileno()
            descriptors = inherited_descriptors()
            variables = without_coerced_locale(environ)
            has_sockets = variables.get("LISTEN_PID") == str(os.getpid())
            signal.signal(
                signal.SIGCHLD, signal.SIG_DFL
            )  # If it is ignored, exit statuses are lost.

            def prepare() -> None:
                os.write(pipe, b"%d\n" % os.getpid())
                # `Popen` would fix the environment before the fork, when the id is not yet known.
                os.environ.clear()
                os.environ.update(variables)
                if has_sockets:
                    os.environ["LISTEN_PID"] = str(os.getpid())
                    os.environ.pop("LISTEN_PIDFDID", None)  # It is optional, and names the parent.
                _restore_signals()

            process = subprocess.Popen(
                command,
                close_fds=False,
                start_new_session=not self._shares_job,
                preexec_fn=prepare,  # noqa: PLW1509 - takes no lock that another thread uses
            )
            self._pid = process.pid
            self._session = None if self._shares_job else process.pid
            release_descriptors(descriptors)
            return process

        def signal_command(self, signum: int) -> None:
            """Signal the command alone, as an init system does.

            Without a terminal, SIGINT goes to its group, in place of Ctrl-C.
            """
            send = os.killpg if signum == signal.SIGINT and not self._shares_job else os.kill
            with suppress(ProcessLookupError, PermissionError):
                send(self._pid, signum)

        def forward(self, signum: int) -> None:
            """Pass on a signal that this process has got, unless the command has got it too."""
            if not (self._shares_job and self._has_reached_command(signum)):
                self.signal_command(signum)

        def _has_reached_command(self, signum: int) -> bool:
            assert self._watchdog.stdin is not None
            assert self._watchdog.stdout is not None
            try:
                self._watchdog.stdin.write(b"%d\n" % signum)
                was_sent_to_job = self._watchdog.stdout.read(1) == watchdog.RECEIVED
                return was_sent_to_job and os.getpgid(self._pid) == os.getpgrp()
            except OSError:  # One of the two has exited.
                return False

        def wait(self, process: subprocess.Popen[bytes], on_stop: Callable[[int], None]) -> int:
            """Like `Popen.wait`. In a terminal, call ``on_stop`` with each signal that stops the command."""
            with suppress(ChildProcessError):  # `Popen.terminate` has taken the status.
                while self._shares_job:
                    _, status = os.waitpid(process.pid, os.WUNTRACED)
                    if not os.WIFSTOPPED(status):
                        process.returncode = returncode = os.waitstatus_to_exitcode(status)
                        return returncode
                    on_stop(os.WSTOPSIG(status))
            return process.wait()

        def is_running(self) -> bool:
            return bool(self._processes_in_job()) if self._shares_job else super().is_running()

        def _signal_all(self, signum: int) -> None:
            if self._shares_job:
                watchdog.signal_processes(self._processes_in_job(), signum)
            else:
                super()._signal_all(signum)

        def _processes_in_job(self) -> set[int]:
            """Return the ids of this process's descendants in the terminal's session, except the watchdog.

            These are the command, its descendants, and the orphans that this process has adopted. The other
            children of this process have sessions of their own.
            """
            return watchdog.descendants_in_session(os.getpid()) - {self._watchdog.pid}

    def _restore_signals() -> None:
        for signum in at_start().ignored_signals:
            signal.signal(signum, signal.SIG_IGN)
        for signum in signal.valid_signals():
            if callable(signal.getsignal(signum)):  # Before ``exec``, a handler would swallow it.
                signal.signal(signum, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, [])

    def imitate_signal(signum: int) -> None:
        """Suspend or kill this process with the signal that has suspended or killed the command.

        Call this on the main thread. It returns when the process is continued. In PID 1, which is immune to
        the signal, it returns at once.
        """
        if signum in (signal.SIGKILL, signal.SIGSTOP):
            signal.raise_signal(signum)
            return
        with ExitStack() as undo:
            # A core dump of this process would overwrite the command's.
            limits = resource.getrlimit(resource.RLIMIT_CORE)
            resource.setrlimit(resource.RLIMIT_CORE, (0, limits[1]))
            undo.callback(resource.setrlimit, resource.RLIMIT_CORE, limits)
            undo.callback(signal.signal, signum, signal.signal(signum, signal.SIG_DFL))
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signum])
            signal.raise_signal(signum)
