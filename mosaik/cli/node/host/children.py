"""The handles with which ``mosaik node -- COMMAND`` (the supervisor) controls its child processes."""

import asyncio
import json
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from subprocess import PIPE, Popen
from threading import Thread
from typing import Any, Final

import msgspec

from mosaik._system.command_tree import CommandTree, imitate_signal
from mosaik._system.inheritance import without_sockets
from mosaik._system.process_tree import ProcessTree
from mosaik._util.logging import get_logger
from mosaik.cli.node.host.protocol import Launch, Notice, Request

_logger: Final = get_logger("mosaik.node")

#: Seconds between two looks at processes that were asked to exit. They need not be children of this one.
_POLL_INTERVAL: Final = 0.05
#: Seconds to wait for the last notices of a member that has exited. A descendant may hold its pipe.
_DRAIN_TIMEOUT: Final = 2.0


class Child:
    """A process with its descendants. They are all killed if the supervisor is.

    Attributes:
        exited: The exit status, as a shell reports it.
    """

    def __init__(self, tree: ProcessTree, spawn: Callable[[], Popen[bytes]]) -> None:
        self.tree: Final = tree
        try:
            self.process: Final = spawn()
        except OSError:
            self.tree.close()
            raise
        self._is_killed = False
        self._loop: Final = asyncio.get_running_loop()
        self.exited: Final[asyncio.Future[int]] = self._loop.create_future()
        Thread(target=self._report_exit, name="mosaik-child", daemon=True).start()

    def _wait(self) -> int:
        return self.process.wait()

    def _report_exit(self) -> None:
        status = self._wait()
        self._call_on_loop(self.exited.set_result, status if status >= 0 else 128 - status)

    def _call_on_loop(self, callback: Callable[[Any], None], argument: object) -> None:
        with suppress(RuntimeError):  # The loop is closed, and the supervisor is about to exit.
            self._loop.call_soon_threadsafe(callback, argument)

    async def terminate(self, timeout: float) -> None:
        """Ask the process to exit, and then ask its remaining descendants to exit.

        Any process that still runs after ``timeout`` seconds is killed.
        """
        if self._is_killed:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                self.process.terminate()
                await asyncio.wait([self.exited])
                self.tree.terminate()
                while self.tree.is_running():  # noqa: ASYNC110 - no event tells of it
                    await asyncio.sleep(_POLL_INTERVAL)
        await self.kill()

    async def kill(self) -> None:
        """Kill whatever still runs. A second call does nothing."""
        if not self._is_killed:
            self._is_killed = True
            self.tree.kill()
            self.tree.close()
        await asyncio.wait([self.exited])


class Command(Child):
    """The application's command. When it is suspended in a terminal, so is the supervisor.

    Attributes:
        fatal_signal: The signal that has killed it, if one has.
    """

    def __init__(self, command: Sequence[str], environ: Mapping[str, str]) -> None:
        self._tree: Final = CommandTree()
        self.fatal_signal: int | None = None
        super().__init__(self._tree, partial(self._tree.spawn_command, command, environ))

    def send_signal(self, signum: int) -> None:
        if not self.exited.done():
            self._tree.signal_command(signum)

    def forward(self, signum: int) -> None:
        """Pass on a signal that the supervisor has just got, unless the command has got it too."""
        if not self.exited.done():
            self._tree.forward(signum)

    def _wait(self) -> int:
        status = self._tree.wait(self.process, partial(self._call_on_loop, imitate_signal))
        self.fatal_signal = -status if status < 0 else None
        return status


class MemberProcess(Child):
    """The child process that runs the member under ``mosaik node -- COMMAND``.

    ``on_edit`` is called each time that the member reports an edit of its source files, under ``--reload``.

    Attributes:
        problems: The problems that the member reported in its last answer to `Request.RELOAD`.
    """

    def __init__(self, launch: Launch, on_edit: Callable[[], None]) -> None:
        # Without -P, the application's modules could hide those that mosaik imports.
        command = [sys.executable, "-P", "-m", "mosaik.cli.node.host.member"]
        environ = without_sockets(os.environ)
        tree = ProcessTree()
        super().__init__(
            tree, partial(tree.spawn, command, environ, cwd=launch.directory, stdio=PIPE)
        )
        assert self.process.stdin is not None
        self._input: Final = self.process.stdin
        self._on_edit: Final = on_edit
        self.problems: list[str] = []
        self._failure: Final[asyncio.Future[list[str]]] = self._loop.create_future()
        self._notices: Final = asyncio.Queue[str]()
        self.exited.add_done_callback(lambda _: self._on_exit())
        Thread(target=self._read, name="mosaik-notices", daemon=True).start()
        self._write(msgspec.json.encode(launch))

    def send(self, request: Request) -> None:
        self._write(request.encode())

    async def receive(self, *expected: Notice) -> Notice | None:
        """Wait until the member sends one of these notices and return it, or return None if it exits."""
        with suppress(asyncio.QueueShutDown):
            while not self.exited.done():
                if (notice := await self._notices.get()) in expected:
                    return Notice(notice)
        return None

    async def failure(self) -> str:
        """Return why the member has exited."""
        await asyncio.wait([self._failure], timeout=_DRAIN_TIMEOUT)
        if self._failure.done():
            return "\n".join(self._failure.result())
        return f"the new member has ended with status {self.exited.result()}"

    async def stop(self, timeout: float) -> None:
        """Ask the member to shut down, and kill it after ``timeout`` seconds, as an init system would."""
        self._close_input()
        await asyncio.wait([self.exited], timeout=timeout)
        if not self.exited.done():
            _logger.warning(
                "the member has not stopped within %g s, so it is killed; look for a command that "
                "does not return, or for a thread that lacks daemon=True",
                timeout,
            )
        await self.kill()

    def _write(self, line: bytes) -> None:
        if not self._input.closed:
            with suppress(OSError):  # The member has exited, which `exited` will tell.
                self._input.write(line + b"\n")
                self._input.flush()

    def _close_input(self) -> None:
        with suppress(OSError):
            self._input.close()

    def _read(self) -> None:
        assert self.process.stdout is not None
        with self.process.stdout as lines:
            for line in lines:
                if line.startswith(b'{"event"'):  # A `sitecustomize` may have printed something.
                    self._call_on_loop(self._on_notice, json.loads(line))

    def _on_notice(self, event: dict[str, Any]) -> None:
        notice = event["event"]
        if notice == Notice.EDITED:
            self._on_edit()
        elif notice == Notice.FAILED:
            self._failure.set_result(event["problems"])
        else:
            self.problems = event.get("problems", self.problems)
            with suppress(asyncio.QueueShutDown):  # A notice may be read after the member's exit.
                self._notices.put_nowait(notice)

    def _on_exit(self) -> None:
        self._close_input()
        self._notices.shutdown()
