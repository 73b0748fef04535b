"""The main program of a child process, which runs a node's tasks with ``process=True``."""

import asyncio
import faulthandler
import os
import pickle
import signal
import sys
from collections.abc import Awaitable
from contextlib import suppress
from contextvars import copy_context
from inspect import isawaitable
from multiprocessing import current_process
from threading import Event, RLock
from types import ModuleType
from typing import Any, Final, NoReturn

from mosaik._system.descriptors import track_socket
from mosaik._system.signals import STOP_SIGNALS, reset_signals_after_fork
from mosaik._util.application import module_files
from mosaik._util.spans import enter_context
from mosaik._util.validation import Seconds
from mosaik.errors import GroupTerminated, MosaikError
from mosaik.machines.machine.base import bare_machine
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.processes.group_calls import GroupCalls
from mosaik.machines.machine.processes.imports import ImportGuard
from mosaik.machines.machine.processes.messages import (
    GREETING,
    MAIN_ALIAS,
    PROCESS_NAME,
    GroupCall,
    OtherRelease,
    Prepare,
    PurgeRequest,
    Raised,
    Returned,
    RunTask,
    encode,
    read_frame,
    write_frame,
)
from mosaik.machines.machine.tasks.run import with_group
from mosaik.primitives.idempotency_key import IdempotencyKey


class _Node:
    """The child process's connection to its parent, the node.

    The pipes arrive as standard input and output. They are moved to other file descriptors, so that a task's
    own reads and prints cannot disturb them.
    """

    def __init__(self) -> None:
        self._input: Final = os.fdopen(os.dup(0), "rb", closefd=False)
        self._output: Final = os.fdopen(os.dup(1), "wb", closefd=False)
        track_socket(self._output.fileno())  # The copy in a forked child would hide a crash.
        with open(os.devnull, "rb") as null:
            os.dup2(null.fileno(), 0)
        os.dup2(2, 1)
        sys.stdout = sys.stderr
        self._reported_files: set[str] = set()
        self._module_count = 0
        self._pid: Final = os.getpid()
        self._sending: Final = RLock()
        self._output.write(b"\n" + GREETING)
        self._output.flush()

    def receive(self) -> Any:
        return pickle.loads(read_frame(self._input))  # noqa: S301 - it comes from the parent

    def send(self, message: object) -> None:
        with self._sending:
            count = len(sys.modules)
            files = set[str]() if count == self._module_count else {*module_files()}
            write_frame(self._output, encode((message, files - self._reported_files)))
            self._reported_files |= files
            self._module_count = count

    def refuse_import(self, path: str) -> NoReturn:
        """Tell the node that a source file has changed since the node loaded it, and wait to be killed.

        An exception would not do, because the application could catch it.
        """
        if os.getpid() == self._pid:  # A fork has no pipes.
            with self._sending:
                self.send(OtherRelease(path))
                Event().wait()
        raise ImportError(f"{path} differs from the code that the node runs; deploy it", path=path)


class _Group:
    """The ``run.group`` that a task gets in a child process. It forwards each call to the node.

    Its methods block, except on the event loop of an ``async def`` task, where they return an
    awaitable.
    """

    def __init__(self, node: _Node, calls: GroupCalls, node_name: str) -> None:
        self.node_name: Final = node_name
        self.loop: asyncio.AbstractEventLoop | None = None
        self._node: _Node | None = node
        self._calls: Final = calls
        self._turn: Final = RLock()

    def query(
        self, query: object, consistency: object = None, *, timeout: Seconds | None = None
    ) -> Any:
        return self._call(self._calls.encode_query(query, consistency, timeout), query)

    def execute(
        self,
        command: object,
        *,
        timeout: Seconds | None = None,
        idempotency_key: IdempotencyKey | None = None,
    ) -> Any:
        return self._call(self._calls.encode_command(command, timeout, idempotency_key), command)

    def purge(self, *, backups: bool = False) -> Any:
        return self._call(PurgeRequest(bool(backups)), None)

    def detach(self) -> None:
        """Disconnect from the node, so that a leftover thread cannot take the next run's messages."""
        with self._turn:
            self._node = None

    def _call(self, call: GroupCall | PurgeRequest, request: object) -> Any:
        with suppress(RuntimeError):  # No event loop is running.
            if (loop := asyncio.get_running_loop()) is self.loop:
                return loop.run_in_executor(None, self._exchange, call, request)
        return self._exchange(call, request)

    def _exchange(self, call: GroupCall | PurgeRequest, request: object) -> Any:
        with self._turn:
            if self._node is None:
                raise GroupTerminated("the run has ended; use run.group before the task returns")
            self._node.send(call)
            reply = self._node.receive()
            if isinstance(call, GroupCall):
                return self._calls.decode_reply(reply, request)
            if isinstance(reply, MosaikError):
                raise reply
            return reply


def main() -> None:
    """Run the node's calls until it closes the pipes."""
    node = _Node()
    current_process().name = PROCESS_NAME
    faulthandler.enable()
    # An init system may signal every process of a service. The node decides when a run must end.
    for signum in STOP_SIGNALS:
        signal.signal(signum, lambda _signum, _frame: None)
    reset_signals_after_fork()
    with suppress(EOFError, BrokenPipeError):
        try:
            definition, calls = _prepare(node, node.receive())
        except BaseException as error:  # noqa: BLE001 - an import may raise anything
            node.send(Raised.of(error))
            return
        node.send(Returned(definition.description))
        while True:
            node.send(copy_context().run(_run, node, definition, calls, node.receive()))


def _prepare(node: _Node, preparation: Prepare) -> tuple[Definition, GroupCalls]:
    guard = ImportGuard(preparation.release, node.refuse_import)
    guard.install()
    sys.argv = preparation.argv
    for call in pickle.loads(preparation.setup_calls):  # noqa: S301 - it comes from the parent
        call()
    if preparation.script is not None:
        path, package = preparation.script
        module = sys.modules["__main__"] = sys.modules[MAIN_ALIAS] = ModuleType(MAIN_ALIAS)
        vars(module).update(__file__=path, __package__=package)
        exec(compile(guard.read(path), path, "exec"), vars(module))  # noqa: S102 - an import
    machine, definition = bare_machine(*pickle.loads(preparation.origin))  # noqa: S301 - likewise
    return definition, GroupCalls(machine)


def _run(
    node: _Node, definition: Definition, calls: GroupCalls, call: RunTask
) -> Returned | Raised:
    enter_context(call.trace_context)
    group = _Group(node, calls, call.node_name)
    try:
        arguments: object = definition.command_codec.decode(call.call)
        handler = definition.task_handlers[type(arguments)]
        result = handler.run(with_group(call.run, group), arguments)
        if isawaitable(result):
            result = asyncio.run(_await(result, group))
    except BaseException as error:  # noqa: BLE001 - even `SystemExit` fails only the run
        return Raised.of(error)
    finally:
        group.detach()
    try:
        return Returned(None if result is None else definition.encode_returned(result))
    except Exception as error:  # noqa: BLE001 - the encoder of a registered type may raise anything
        return Raised.of(error, is_in_result=True)


async def _await(result: Awaitable[object], group: _Group) -> object:
    group.loop = asyncio.get_running_loop()
    return await result
