"""Processes that can be killed, limited and traced, for rules that need one that dies.

See `mosaik.testing.storage.worker.server` for what a worker can be told.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from threading import RLock
from typing import Any, Final
from weakref import WeakKeyDictionary, finalize

import msgspec

from mosaik.testing.storage.backend import BackendUnderTest
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.worker import MAX_PACKET_SIZE
from mosaik.testing.storage.workload import Observation

__all__ = ["WorkerDied", "WorkerProcess", "WorkerTimeout", "start_worker"]

#: Seconds in which a worker answers, or is taken to hang.
REPLY_TIMEOUT: Final = 20.0


class WorkerDied(RuleViolation):
    """A worker died of something that it was not told to die of.

    Attributes:
        status: its exit status, or minus the signal.
    """

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class WorkerTimeout(RuleViolation):
    """A worker did not answer in time; it was killed."""


class WorkerProcess:
    """A process with a store, opened or not; see `mosaik.testing.storage.worker.server.Worker`.

    Attributes:
        pid: its process id.
        status: how it ended, once it has been waited for: an exit status, or minus a signal.
    """

    def __init__(self, server: _ForkServerProcess, pid: int, channel: socket.socket) -> None:
        self._server = server
        self._channel = channel
        self.pid = pid
        self.status: int | None = None

    def send(self, name: str, *arguments: str | int) -> None:
        """Gives it something to do; an answer has to be received."""
        with suppress(BrokenPipeError, ConnectionResetError):  # it has ended, as will be seen
            self._channel.send(json.dumps([name, *arguments]).encode())

    def receive(self, timeout: float = REPLY_TIMEOUT) -> str:
        """The next thing it says; empty when it has ended.

        Raises:
            Silent: it says nothing.
        """
        self._channel.settimeout(timeout)
        try:
            return self._channel.recv(MAX_PACKET_SIZE).decode()
        except ConnectionResetError:
            return ""
        except TimeoutError as error:
            self.kill()
            raise WorkerTimeout(f"a process said nothing for {timeout:.0f} s") from error

    def receive_until(self, *prefixes: str, timeout: float = REPLY_TIMEOUT) -> list[str]:
        """What it says up to and including the first thing that begins with one of these.

        Raises:
            Ended: it ended before.
            Silent: it says nothing.
        """
        lines: list[str] = []
        while not (lines and lines[-1].startswith(prefixes)):
            line = self.receive(timeout)
            if not line:
                raise self._exit_error(f"after {lines[-1]!r}" if lines else "at once")
            lines.append(line)
        return lines

    def request(self, name: str, *arguments: str | int, timeout: float = REPLY_TIMEOUT) -> str:
        """Gives it something to do and waits for the one answer."""
        self.send(name, *arguments)
        return self.receive_until("", timeout=timeout)[0]

    def call(self, name: str, *arguments: str | int) -> str:
        """Gives it something that has to succeed.

        Raises:
            Broken: the store refused.
        """
        reply = self.request(name, *arguments)
        if reply.startswith(("refused", "untyped")):
            raise RuleViolation(f"{name}: {reply}")
        return reply

    def run(self, seed: int | str, first: int, count: int) -> None:
        """Writes steps of a history, all of which have to be acknowledged.

        Raises:
            Broken: one was not.
        """
        self.send("run", seed, first, count)
        lines = self.receive_until("ran", "untyped")
        if f"ack {first + count - 1}" not in lines:
            raise RuleViolation(
                f"of the steps {first} to {first + count - 1} of a history: {lines[-2:]}"
            )

    def read(
        self, seed: int | str, limit: int, url: str, directory: Path, timeout: float = REPLY_TIMEOUT
    ) -> Observation:
        """What the store holds, opened by this worker unless it has it open."""
        reply = self.request("read", seed, limit, url, str(directory), timeout=timeout)
        return msgspec.json.decode(reply.removeprefix("read "), type=Observation)

    def wait_readable(self, seconds: float) -> None:
        """Waits until it says something, but no longer than this."""
        select.select([self._channel], [], [], seconds)

    def drain(self) -> list[str]:
        """All that it still says of the steps that it writes: to their end, or to its own."""
        lines: list[str] = []
        while line := self.receive():
            lines.append(line)
            if line == "ran":
                break
        return lines

    def _exit_error(self, when: str) -> WorkerDied:
        """The error of a worker that has ended by itself."""
        status = self.wait()
        how = signal.Signals(-status).name if status < 0 else f"status {status}"
        return WorkerDied(status, f"the process ended with {how} {when}")

    def kill(self) -> None:
        """SIGKILL, and waits for the end. What it said before can still be read."""
        if self.status is None:
            os.kill(
                self.pid, signal.SIGKILL
            )  # it is the server's child, so its id is not used again
            self.wait()

    def wait(self) -> int:
        """Waits for its end."""
        if self.status is None:
            self.status = int(self._server.request("wait", self.pid))
        return self.status

    def close(self) -> None:
        """Ends it, if it has not ended."""
        self.kill()
        self._channel.close()


class _ForkServerProcess:
    """The process of `mosaik.testing.storage.worker.server`, which forks workers."""

    def __init__(self) -> None:
        self._channel, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "mosaik.testing.storage.worker.server"],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
                # It finds what this process finds, however it came to be on the path.
                env={
                    **os.environ,
                    "PYTHONDONTWRITEBYTECODE": "1",
                    "PYTHONPATH": os.pathsep.join(filter(None, sys.path)),
                },
            )

    def request(self, name: str, *arguments: Any, descriptors: Sequence[int] = ()) -> Any:
        packet = json.dumps([name, *arguments]).encode()
        socket.send_fds(self._channel, [packet], descriptors)
        reply = self._channel.recv(MAX_PACKET_SIZE)
        if not reply:
            raise RuntimeError(f"the server of forks ended with status {self._process.wait()}")
        return json.loads(reply)

    def fork(self) -> WorkerProcess:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            pid = self.request("fork", descriptors=[theirs.fileno()])
        return WorkerProcess(self, pid, ours)

    def close(self) -> None:
        self._channel.close()
        self._process.wait()


_servers: Final[WeakKeyDictionary[BackendUnderTest, _ForkServerProcess]] = WeakKeyDictionary()
_lock: Final = RLock()


def start_worker(backend: BackendUnderTest) -> WorkerProcess:
    """A worker that has loaded what the subject's backend needs, and has opened nothing."""
    with _lock:
        server = _servers.get(backend)
        if server is None:
            server = _start_warm_server(backend)
            _servers[backend] = server
            finalize(backend, server.close)  # at the latest when this process ends
        return server.fork()


def _start_warm_server(backend: BackendUnderTest) -> _ForkServerProcess:
    """A server that has imported whatever a use of the store imports, unless that starts threads: a
    process with threads cannot be forked, so its workers then import for themselves."""
    server = _ForkServerProcess()
    with tempfile.TemporaryDirectory(prefix="mosaik-kit-") as scratch:
        directory = Path(scratch).resolve()
        url = backend.url(directory)
        scheme = url.partition(":")[0]
        worker = server.fork()
        try:
            worker.request("open", url, str(directory))
            worker.send("run", 0, 1, 2)
            worker.receive_until("ran", "refused", "untyped")
            worker.request("close")
            modules = worker.request("modules").split()[1:]
        except RuleViolation:
            modules = []  # a store that kills its process is the rules' business
        finally:
            worker.close()
            backend.remove(directory)
    if server.request("import", scheme, *modules) == 1:
        return server
    server.close()
    return _ForkServerProcess()
