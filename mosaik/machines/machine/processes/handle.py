"""`ChildProcess`: the node's handle on a child process that runs tasks with ``process=True``."""

import asyncio
import os
import signal
import subprocess
import sys
from contextlib import suppress
from multiprocessing import current_process
from pathlib import Path
from typing import Any, Final

from mosaik._system.process_tree import ProcessTree
from mosaik._util.application import files_of_children, setup_calls
from mosaik._util.code_files import CodeFiles
from mosaik._util.threads import LastingExecutor
from mosaik.errors import CodecError, ConfigError
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.processes.messages import (
    GREETING,
    PROCESS_NAME,
    OtherRelease,
    Prepare,
    Raised,
    Returned,
    decode_without_imports,
    encode,
    read_frame,
    write_frame,
)

_PROGRAM: Final = (
    f"import sys; sys.path[:] = sys.argv[1:]; from {__package__}.child import main; main()"
)
#: Seconds in which a child may exit by itself, and so flush its logs and spans.
_EXIT_TIMEOUT: Final = 1.0
_MAX_LINE: Final = 1 << 16


class ChildProcess:
    """The node's handle on one child process. Its blocking calls run in order on one thread."""

    def __init__(self, files: CodeFiles) -> None:
        self._files: Final = files
        self._baseline_ns: Final = files.baseline.time_ns
        self._thread: Final = LastingExecutor(1, "mosaik-task-pipe", 2 * _EXIT_TIMEOUT)
        self._loop: Final = asyncio.get_running_loop()
        self._tree: ProcessTree | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._is_killed = False

    @property
    def is_usable(self) -> bool:
        """True if the process is alive, and the node still runs the code files that the child loaded."""
        is_alive = self._process is not None and self._process.poll() is None
        return is_alive and self._baseline_ns == self._files.baseline.time_ns

    async def start(self, definition: Definition) -> Any:
        """Start the child process and let it import the machine.

        Return `Returned` on success, `Raised` if the import failed, or `OtherRelease` if a code
        file differs from the node's code.
        """
        return await self._loop.run_in_executor(self._thread, self._start, definition)

    async def exchange(self, message: object) -> Any:
        """Send a message and return the reply. Raise `ChildProcessError` if the process ends instead."""
        return await self._loop.run_in_executor(self._thread, self._exchange, message)

    def kill(self) -> None:
        self._is_killed = True
        if self._process is not None:
            self._process.kill()

    def close(self) -> asyncio.Future[None]:
        """End the process and its descendants. The result need not be awaited."""
        return asyncio.shield(self._loop.run_in_executor(self._thread, self._close))

    def _start(self, definition: Definition) -> Any:
        preparation = _preparation(definition, self._files)
        try:
            reply = self._spawn(preparation)
        except ChildProcessError as error:
            reply = Raised.of(error)
        # The child cannot check the modules that it needs to get as far as its `ImportGuard`.
        if isinstance(reply, Raised) and (changed := self._files.scan()):
            release = self._files.release()
            if paths := [path for path in changed if not release.has(path)]:
                return OtherRelease(min(paths))
        if isinstance(reply, Returned) and reply.value != definition.description:
            raise ConfigError(
                f"{definition.name} has other calls or types in the task's process than in its node. "
                "Restart the node, and let no declaration depend on the process that imports it"
            )
        return reply

    def _spawn(self, preparation: Prepare) -> Any:
        command = [_interpreter(), "-c", _PROGRAM, *map(str, sys.path)]
        self._tree = ProcessTree()
        self._process = process = self._tree.spawn_worker(command)
        if self._is_killed:
            process.kill()
        assert process.stdout is not None
        while process.stdout.readline(_MAX_LINE) not in (GREETING, b""):
            pass
        return self._exchange(preparation)

    def _exchange(self, message: object) -> Any:
        process = self._process
        assert process is not None
        assert process.stdin is not None
        assert process.stdout is not None
        data = encode(message)
        try:
            write_frame(process.stdin, data)
            data = read_frame(process.stdout)
        except OSError, EOFError:
            self._close()
            raise ChildProcessError(_describe_exit(process.wait())) from None
        reply, files = decode_without_imports(data)
        files_of_children.update(files)
        if isinstance(reply, OtherRelease):  # A deploy must find that this file has changed.
            files_of_children.add(reply.path)
        return reply

    def _close(self) -> None:
        tree, self._tree = self._tree, None
        if tree is None:
            return
        if (process := self._process) is not None:
            for pipe in filter(None, (process.stdin, process.stdout)):
                with suppress(OSError):
                    pipe.close()
            with suppress(subprocess.TimeoutExpired):
                process.wait(_EXIT_TIMEOUT)
            tree.kill()
            process.wait()
        tree.close()


def _describe_exit(status: int) -> str:
    how = f"exited with status {status}"
    if status < 0:
        how = f"was ended by signal {-status} ({signal.strsignal(-status)})"
    return f"the task's process {how}"


def _interpreter() -> str:
    path = sys.executable
    if getattr(sys, "frozen", False) or not path or "uwsgi" in os.path.basename(path):
        raise ConfigError(
            f"a task with process=True needs a Python interpreter, and {path!r} is none. Run the "
            "member as `mosaik node`, or remove the option"
        )
    return path


def _preparation(definition: Definition, files: CodeFiles) -> Prepare:
    """Build the first message to a child, or raise `ConfigError` if it could not import the machine."""
    machine = definition.origin[0]
    refusal = ConfigError(
        f"a task with process=True must import {machine.__qualname__}. Define that at the top level "
        'of a file, and put what starts the program under `if __name__ == "__main__":`'
    )
    if current_process().name == PROCESS_NAME:  # Each child would start another.
        raise refusal
    script = None
    if machine.__module__ == "__main__":
        main = sys.modules["__main__"]
        path = Path(getattr(main, "__file__", ""))
        if not path.is_file() or b"__main__" not in path.read_bytes():
            raise refusal
        script = str(path), main.__package__
    try:
        origin = encode(definition.origin)
    except CodecError as error:
        raise refusal from error
    return Prepare(files.release(), sys.argv, encode(setup_calls), script, origin)
