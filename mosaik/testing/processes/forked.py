"""Starting a node as a fork of a template, which is a process that has already imported mosaik.

Theory of operation
-------------------
Importing mosaik takes most of a node's CPU time in a short test. A template (`template.py`) pays for it once.
It never imports the application, reads no configuration and opens no store, so its nodes do all that afresh.
The test process sends it a node's arguments and standard streams. The template forks, replies with the node's
process id, and later with its exit status. The test process sends signals to the node directly.

A fork keeps the hash seed of its template. So a template runs one node at a time, and a cluster never takes a
template that was the latest one of any of its nodes. A cluster of three nodes therefore needs four templates.

A fork also keeps whatever the template inherited, or read at its start. Nothing of that is patched up in the
node. Instead, a template is used only while the `_conditions` under which it was started still hold.

A template exits if it finds that forking is unsafe. After that, as after any other failure of a template,
`fork_node` returns None, and the caller starts a new interpreter.

The kernel kills a template when the thread that started it ends, and a node when its template ends. So even a
SIGKILL of the test process leaves nothing behind.

The fork server of the conformance kit (`mosaik.testing.storage.worker.server`) cannot stand in for a
template. It runs many workers at once with one hash seed, imports the code under test, and reports an exit
only when it is asked.
"""

import asyncio
import atexit
import json
import os
import re
import socket
import subprocess
import sys
import sysconfig
import threading
import weakref
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from io import FileIO
from pathlib import Path
from typing import IO, Final

import mosaik
from mosaik._system.forks import ForkSafeLock, in_forked_child
from mosaik._system.processes import Signals

#: pytest changes this variable for each test. It is the only one that is set after the fork.
_TEST_VARIABLE: Final = "PYTEST_CURRENT_TEST"
#: The prefixes of the variables of coverage.py and pytest-cov, which must see a node's imports too.
_COVERAGE_PREFIXES: Final = ("COVERAGE_", "COV_CORE_")
#: The lines of a thread's status in /proc that describe what its children inherit.
_INHERITED: Final = re.compile(
    rb"^(?:Umask|Uid|Gid|Groups|NSpgid|SigBlk|SigIgn|Cap|NoNewPrivs|Seccomp|Cpus_allowed).*",
    re.MULTILINE,
)
#: The number of idle templates that are kept. Each takes about 70 MB.
_MAX_IDLE: Final = 8
#: Seconds after which a template that has not forked is given up.
_FORK_TIMEOUT: Final = 30.0
#: The maximum size of a reply, in bytes. A reply is a number in decimal digits.
_MAX_REPLY: Final = 16


class _Template:
    """The test process's handle of a template."""

    def __init__(self, conditions: object, environ: Mapping[str, str]) -> None:
        self.conditions: Final = conditions
        self.channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self.channel.setblocking(False)
        program = [sys.executable, "-m", f"{__package__}.template"]
        with theirs:
            self.process: Final = subprocess.Popen(  # noqa: S603 - mosaik's own program
                [*program, str(os.getpid()), mosaik.__file__],
                stdin=theirs.fileno(),
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                env=environ,
            )
        # The node's `sys.stdout` is created in the template, and must be that of a pipe.
        assert self.process.stdout is not None
        self.process.stdout.close()
        _templates.add(self)

    def end(self) -> None:
        """Kill the template, and thereby its node."""
        _templates.discard(self)
        self.channel.close()
        self.process.kill()
        self.process.wait()


_templates: Final[set[_Template]] = set()
#: The templates without a node, beginning with the one that has been idle the longest.
_idle: Final[list[_Template]] = []
_idle_lock: Final = ForkSafeLock()
#: The latest template of each node, by the cluster's directory and the name of the node's log file.
_latest: Final = defaultdict[Path, dict[str, _Template]](dict)
#: The conditions under which a template has failed. Another attempt would only waste an import.
_refused: Final[set[object]] = set()


@atexit.register
def _end_templates() -> None:
    for template in list(_templates):
        template.end()


def _forget_templates() -> None:
    """Leave the templates to the parent, in a fork of the test process."""
    for template in _templates:
        template.channel.close()
        template.process.returncode = 0  # Otherwise its finalizer warns that it is still running.
    _templates.clear()
    _idle.clear()


in_forked_child(_forget_templates)


def _take_template(conditions: object, environ: Mapping[str, str], log: Path) -> _Template:
    with _idle_lock:
        latest = _latest[log.parent]
        suitable = (
            each
            for each in _idle
            if each.conditions == conditions
            and each not in latest.values()
            and each.process.poll() is None
        )
        if template := next(suitable, None):
            _idle.remove(template)
        latest[log.name] = template or _Template(conditions, environ)
        return latest[log.name]


def _return_template(template: _Template) -> None:
    with _idle_lock:
        _idle.append(template)
        if len(_idle) > _MAX_IDLE:
            _idle.pop(0).end()


class _OutputProtocol(asyncio.StreamReaderProtocol):
    """Closes the pipe at its end. With the base class, uvloop keeps it open, unlike asyncio's own loop."""

    def eof_received(self) -> bool:
        super().eof_received()
        return False


class ForkedNode:
    """A forked node, with the members of `asyncio.subprocess.Process` that `Process` uses."""

    def __init__(
        self,
        template: _Template,
        pid: int,
        stdin: asyncio.StreamWriter,
        stdout: asyncio.StreamReader,
    ) -> None:
        self.pid: Final = pid
        self.stdin: Final = stdin
        self.stdout: Final = stdout
        self.returncode: int | None = None
        self._template: Final = template
        self._exited: Final = asyncio.Event()
        # If the event loop is closed first, the exit status is never read, and the template is never idle.
        self._on_abandoned: Final = weakref.finalize(self, template.end)
        asyncio.get_running_loop().add_reader(template.channel.fileno(), self._read_status)

    def _read_status(self) -> None:
        self._on_abandoned.detach()
        channel = self._template.channel
        asyncio.get_running_loop().remove_reader(channel.fileno())
        if status := channel.recv(_MAX_REPLY):
            self.returncode = int(status)
            _return_template(self._template)
        else:  # The template was killed, so the kernel kills its node.
            self.returncode = -Signals.SIGKILL
            self._template.end()
        self._exited.set()

    async def wait(self) -> int:
        """Wait for the node to exit, and return its exit status."""
        await self._exited.wait()
        assert self.returncode is not None
        return self.returncode


async def fork_node(
    command: Sequence[str], environ: Mapping[str, str], log: IO[bytes], limit: int
) -> ForkedNode | None:
    """Start a node as a fork of a template, or return None if it needs a new interpreter.

    Args:
        command: The command that would start the node in a new interpreter.
        environ: All its environment variables.
        log: The file for its standard error. The nodes whose logs share a directory are one cluster.
        limit: The maximum length of a line of its output, in bytes.
    """
    is_plain = list(command[:4]) == [sys.executable, "-m", "mosaik", "node"]
    if not is_plain or any(name.startswith(_COVERAGE_PREFIXES) for name in environ):
        return None
    lasting = {name: value for name, value in environ.items() if name != _TEST_VARIABLE}
    conditions = _conditions(lasting)
    if conditions is None or conditions in _refused:
        return None
    request = json.dumps([command[3:], dict(environ.items() - lasting.items())]).encode()
    template = _take_template(conditions, lasting, Path(log.name))
    try:
        return await _fork(template, request, log, limit)
    except OSError, EOFError:
        _refused.add(conditions)
        return None


def _conditions(environ: Mapping[str, str]) -> object | None:
    """Return what a new interpreter would inherit or read at its start, or None if that is unknown."""
    if sys.platform == "linux":
        with suppress(OSError):
            return (
                sys.executable,
                frozenset(environ.items()),
                os.getcwd(),
                Path().stat().st_ino,  # The directory may have been replaced.
                # This time changes when a package is installed.
                Path(sysconfig.get_path("purelib")).stat().st_mtime_ns,
                threading.current_thread(),  # A template ends with its thread.
                os.getpriority(os.PRIO_PROCESS, 0),
                Path("/proc/self/limits").read_bytes(),
                *_INHERITED.findall(Path("/proc/thread-self/status").read_bytes()),
            )
    return None


async def _fork(template: _Template, request: bytes, log: IO[bytes], limit: int) -> ForkedNode:
    """Have a template fork a node, and connect the node's standard input and output to the event loop.

    Raises:
        EOFError: The template has exited.
        OSError: The template has exited or hangs, or this process has run out of descriptors.
    """
    loop = asyncio.get_running_loop()
    with ExitStack() as undo, ExitStack() as theirs:
        undo.callback(template.end)
        their_input, our_input = _pipe(theirs, undo)
        our_output, their_output = _pipe(undo, theirs)
        if sys.platform == "linux":
            streams = [each.fileno() for each in (their_input, their_output, log)]
            socket.send_fds(template.channel, [request], streams)
        async with asyncio.timeout(_FORK_TIMEOUT):
            pid = await loop.sock_recv(template.channel, _MAX_REPLY)
        if not pid:
            raise EOFError
        stdout = asyncio.StreamReader(limit)
        reading, _ = await loop.connect_read_pipe(lambda: _OutputProtocol(stdout), our_output)
        undo.callback(reading.close)
        # Only this protocol lets a `StreamWriter` wait until it is closed.
        protocol = asyncio.StreamReaderProtocol(asyncio.StreamReader())
        writing, _ = await loop.connect_write_pipe(lambda: protocol, our_input)
        undo.pop_all()
    return ForkedNode(
        template, int(pid), asyncio.StreamWriter(writing, protocol, None, loop), stdout
    )


def _pipe(reader: ExitStack, writer: ExitStack) -> tuple[IO[bytes], IO[bytes]]:
    """Return the two ends of a new pipe, each of which is closed by its own stack."""
    read, write = os.pipe()
    return reader.enter_context(FileIO(read, "r")), writer.enter_context(FileIO(write, "w"))
