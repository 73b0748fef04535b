"""Start and control worker processes.

The commands that a worker accepts are the `do_` methods of
`mosaik.testing.storage.worker.server.WorkerLoop`.
"""

import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from threading import RLock
from typing import Any, BinaryIO, Final
from weakref import WeakKeyDictionary, finalize

import msgspec

from mosaik.storage.stacks import Line, format_stack
from mosaik.testing.storage.backend import BackendUnderTest
from mosaik.testing.storage.errors import NotVerifiable, RuleViolation
from mosaik.testing.storage.hangs import HANG_TIMEOUT
from mosaik.testing.storage.worker import MAX_PACKET_SIZE, require_linux
from mosaik.testing.storage.worker.launcher import Place
from mosaik.testing.storage.workload import Observation

#: Seconds that a hung worker has to record its stack.
_STACK_TIMEOUT: Final = 3.0
#: One level of a stack, as `faulthandler` writes it.
_DUMPED_LINE: Final = re.compile(r'File "(.*)", line (\d+) in (.*)')


class WorkerDied(RuleViolation):
    """A worker process exited unexpectedly. ``status`` is the exit status, or the negated signal number."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class WorkerTimeout(RuleViolation):
    """A worker process did not reply in time and was killed."""


class WorkerProcess:
    """A handle to a worker process, which opens and uses one store on command.

    ``status`` is the exit status or negated signal number, or None until the worker has been reaped.
    """

    def __init__(
        self,
        server: _ForkServerProcess,
        pid: int,
        channel: socket.socket,
        stack_file: BinaryIO,
        backend: BackendUnderTest,
    ) -> None:
        self._backend = backend
        self._server = server
        self._channel = channel
        self._stack_file = stack_file
        self.pid = pid
        self.status: int | None = None

    def send(self, name: str, *arguments: str | int) -> None:
        """Send a command without waiting. The caller must receive the replies."""
        # If the worker has exited, `receive` reports it.
        with suppress(BrokenPipeError, ConnectionResetError):
            self._channel.send(json.dumps([name, *arguments]).encode())

    def receive(self, timeout: float | None = None) -> str:
        """Return the next reply within `timeout` seconds, or an empty string if the worker has exited."""
        timeout = timeout or HANG_TIMEOUT
        self._channel.settimeout(timeout)
        try:
            return self._channel.recv(MAX_PACKET_SIZE).decode()
        except ConnectionResetError:
            return ""
        except TimeoutError:
            self._end_with_stack()
            raise WorkerTimeout(
                f"the worker process did not reply within {timeout:.0f} s{self.last_stack()}"
            ) from None

    def _end_with_stack(self) -> None:
        # The first handler also sees waiting coroutines. The second also runs in native code.
        for number in (signal.SIGUSR1, signal.SIGABRT):
            if self.status is None:
                os.kill(self.pid, number)
                self.wait_readable(_STACK_TIMEOUT)
        self.kill()

    def last_stack(self) -> str:
        """Return the store's stack, as text, from when the worker or its child crashed or hung."""
        text = os.pread(self._stack_file.fileno(), MAX_PACKET_SIZE, 0).decode(errors="replace")
        if not text.startswith("Fatal Python error"):
            return text
        found = reversed(_DUMPED_LINE.findall(text))
        return format_stack(Line(file, int(number), function) for file, number, function in found)

    def receive_until(self, *prefixes: str) -> list[str]:
        """Return all replies through the first that starts with a prefix."""
        lines: list[str] = []
        while not (lines and lines[-1].startswith(prefixes)):
            line = self.receive()
            if not line:
                raise self._exit_error(f"after {lines[-1]!r}" if lines else "before it replied")
            lines.append(line)
        return lines

    def request(self, name: str, *arguments: str | int) -> str:
        """Send a command and return its single reply, which may report an error."""
        self.send(name, *arguments)
        return self.receive_until("")[0]

    def call(self, name: str, *arguments: str | int) -> str:
        """Send a command that must succeed, and return its reply."""
        reply = self.request(name, *arguments)
        if reply.startswith(("refused", "untyped")):
            raise RuleViolation(f"{name}: {reply}")
        return reply

    def place(self, directory: Path) -> Place:
        """Return the arguments with which a command names the store for a directory."""
        return self._backend.place(directory)

    def open(self, directory: Path) -> None:
        self.call("open", *self.place(directory))

    def try_open(self, directory: Path) -> str:
        """Open the store for a directory, and return `opened` or the error. Do not wait for a lock."""
        return self.request("try_open", *self.place(directory))

    def try_step(self, seed: int | str, step: int) -> str:
        """Make commit number `step` of the test workload, and return the `ack` or `failed` reply."""
        self.send("run", seed, step, 1)
        return self.receive_until("ran")[-2]

    def run(self, seed: int | str, first: int, count: int) -> None:
        """Make `count` commits of the test workload, from number `first` on. All must be acknowledged."""
        self.send("run", seed, first, count)
        lines = self.receive_until("ran", "untyped")
        if f"ack {first + count - 1}" not in lines:
            failure = lines[-2] if lines[-1] == "ran" else lines[-1]
            raise RuleViolation(
                f"workload steps {first} to {first + count - 1} were not all "
                f"acknowledged: {failure}"
            )

    def read(self, seed: int | str, limit: int, directory: Path) -> Observation:
        """Read the store, and find which of the workload's commits up to `limit` its contents match.

        The store is opened first, unless the worker has it open.
        """
        reply = self.request("read", seed, limit, *self.place(directory))
        return msgspec.json.decode(reply.removeprefix("read "), type=Observation)

    def intercept(self, *names: str) -> int:
        """Make the worker's system calls with these names wait until this process allows or fails them.

        Return the descriptor of the seccomp listener through which that is done.
        """
        self.send("intercept", *names)
        self._channel.settimeout(HANG_TIMEOUT)
        reply, descriptors, _, _ = socket.recv_fds(self._channel, MAX_PACKET_SIZE, 1)
        if not descriptors:
            reason = reply.decode().removeprefix("untyped ")
            raise NotVerifiable(f"faults cannot be injected here: {reason}")
        return descriptors[0]

    def wait_readable(self, seconds: float) -> None:
        """Wait at most `seconds` for a reply, without receiving it."""
        select.select([self._channel], [], [], seconds)

    def drain(self) -> list[str]:
        """Return the remaining replies to a `run` command, until it finishes or the worker has exited."""
        lines: list[str] = []
        while line := self.receive():
            lines.append(line)
            if line == "ran":
                break
        return lines

    def _exit_error(self, when: str) -> WorkerDied:
        """Reap a worker that exited unexpectedly, and return the error to raise."""
        status = self.wait()
        how = signal.Signals(-status).name if status < 0 else f"status {status}"
        return WorkerDied(status, f"the worker process died with {how} {when}{self.last_stack()}")

    def server_pids(self) -> list[int]:
        """Return the processes of the server that the worker has started, if any."""
        found: list[int] = []
        for name in filter(str.isdigit, os.listdir("/proc") if self._backend.server else ()):
            with suppress(ProcessLookupError):
                if os.getpgid(int(name)) == self.pid != int(name):
                    found.append(int(name))
        return found

    def limit_file_size(self, size: int | None) -> None:
        """Let the worker and its server grow no file beyond `size` bytes. None lifts the limit."""
        import resource  # Windows lacks it.

        limit = resource.RLIM_INFINITY if size is None else size
        for pid in (self.pid, *self.server_pids()):
            resource.prlimit(pid, resource.RLIMIT_FSIZE, (limit, resource.RLIM_INFINITY))

    def kill(self) -> None:
        """Kill the worker and its server with SIGKILL. Replies that it already sent can still be received."""
        if self.status is None:
            # The pid cannot be reused before the fork server reaps it.
            os.killpg(self.pid, signal.SIGKILL)
            self.wait()

    def wait(self) -> int:
        """Wait for the worker to exit, and return `status`."""
        if self.status is None:
            self.status = int(self._server.request("wait", self.pid))
        return self.status

    def close(self) -> None:
        """Kill the worker if it is running, and close the socket."""
        self.kill()
        self._channel.close()
        self._stack_file.close()


class _ForkServerProcess:
    def __init__(self, **environment: str) -> None:
        self._channel, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "mosaik.testing.storage.worker.server"],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
                # Pass on `sys.path`, so that workers can import whatever this process can.
                env={
                    **os.environ,
                    **environment,
                    "PYTHONDONTWRITEBYTECODE": "1",
                    "PYTHONPATH": os.pathsep.join(filter(None, sys.path)),
                },
            )

    def request(self, name: str, *arguments: Any, descriptors: Sequence[int] = ()) -> Any:
        packet = json.dumps([name, *arguments]).encode()
        socket.send_fds(self._channel, [packet], descriptors)
        reply = self._channel.recv(MAX_PACKET_SIZE)
        if not reply:
            raise RuntimeError(f"the fork server exited with status {self._process.wait()}")
        return json.loads(reply)

    def fork(self, backend: BackendUnderTest) -> WorkerProcess:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        stack_file = tempfile.TemporaryFile()  # noqa: SIM115  # the handle closes it
        with theirs:
            pid = self.request("fork", descriptors=[theirs.fileno(), stack_file.fileno()])
        return WorkerProcess(self, pid, ours, stack_file, backend)

    def close(self) -> None:
        self._channel.close()
        self._process.wait()


_servers: Final[WeakKeyDictionary[BackendUnderTest, _ForkServerProcess]] = WeakKeyDictionary()
_lock: Final = RLock()


def start_worker(backend: BackendUnderTest) -> WorkerProcess:
    """Start a worker that has imported the backend but has not opened a store."""
    require_linux()
    with _lock:
        server = _servers.get(backend)
        if server is None:
            server = _start_warm_server(backend)
            _servers[backend] = server
            finalize(backend, server.close)  # This also runs at interpreter exit.
        return server.fork(backend)


@contextmanager
def new_interpreter(backend: BackendUnderTest, hash_seed: int) -> Generator[WorkerProcess]:
    """Start a worker that shares no interpreter with any other worker, and kill it after the block."""
    require_linux()
    with (
        closing(_ForkServerProcess(PYTHONHASHSEED=str(hash_seed))) as server,
        closing(server.fork(backend)) as worker,
    ):
        yield worker


def _start_warm_server(backend: BackendUnderTest) -> _ForkServerProcess:
    """Start the process from which workers are forked, and let it import every module that the backend uses.

    Forking is unsafe in a process with threads. If the imports start a thread, return a fresh process
    instead, whose workers import the modules themselves.
    """
    server = _ForkServerProcess()
    with tempfile.TemporaryDirectory(prefix="mosaik-kit-") as scratch:
        directory = Path(scratch).resolve()
        scheme = backend.url(directory).partition(":")[0]
        worker = server.fork(backend)
        try:
            worker.try_open(directory)
            worker.send("run", 0, 1, 2)
            worker.receive_until("ran", "refused", "untyped")
            worker.request("close")
            modules = worker.request("modules").split()[1:]
        except RuleViolation:
            modules = []  # The rules will report a store that crashes its process.
        finally:
            worker.close()
            backend.remove(directory)
    if server.request("import", scheme, *modules) == 1:
        return server
    server.close()
    return _ForkServerProcess()
