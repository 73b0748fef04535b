"""`Execution`: one call of a task's function, and the command that reports its outcome."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cached_property, partial
from inspect import isawaitable, iscoroutine
from typing import Any, Final

from mosaik._util.reused_threads import ReusedThreads
from mosaik._util.spans import active_context
from mosaik._util.threads import TASK_EXIT_WAIT
from mosaik.errors import ConfigError, MosaikError, PurgeIncomplete, Rejected
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.processes.group_calls import GroupCalls
from mosaik.machines.machine.processes.messages import (
    GroupCall,
    OtherRelease,
    PurgeRequest,
    Raised,
    Returned,
    RunTask,
)
from mosaik.machines.machine.processes.pool import ProcessPool
from mosaik.machines.machine.sweeps.store import SweepKind, count_sweeps, find_sweep, own_key
from mosaik.machines.machine.tasks.commands import FailRun, FinishRun
from mosaik.machines.machine.tasks.lifecycle import AWAITS_UPGRADE
from mosaik.machines.machine.tasks.retry import with_jitter
from mosaik.machines.machine.tasks.run import LiveRun, with_group
from mosaik.machines.machine.tasks.store import TaskState, TaskStore
from mosaik.machines.machine.tasks.upgrades import may_need_upgrade, uncounted_delay_ms
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.state_machine.protocol.calls import describe_error
from mosaik.state_machine.protocol.error_site import ErrorSite

#: The pool has no limit of its own, because each task's `concurrency` limits its threads.
_threads: Final = ReusedThreads("mosaik-task", TASK_EXIT_WAIT)
#: A result or an error. The error is returned, because a coroutine cannot raise a thread's `StopIteration`.
_Ending = tuple[object, BaseException | None]


def _is_building_index(runner: Runner) -> bool:
    rows = runner.rows
    names = runner.definition.state.indexes if count_sweeps(rows) else ()
    return any(find_sweep(rows, own_key(SweepKind.INDEX, name)) for name in names)


class Execution:
    """One run of a task's function, whose start the log has committed. Use it on the event loop.

    `has_changes` tells whether this code has schema changes that a spec of its version lacks.

    Attributes:
        stopped: A future that is done when the function has returned or raised. Its result is the
            command with which the leader reports the outcome.
        error: The exception of a run that has failed.
        differing_file: The path of a code file that the task's child process needed, but that has
            changed on disk. Otherwise "".
        before_call: Awaited directly before the function is called.
        is_on_thread: True while a thread runs the function.
        cpu_seconds: The CPU seconds that the function's thread has used, once the function has
            ended.
        thread_ended_at: The `time.monotonic` at which the function ended on its thread.
    """

    def __init__(
        self,
        runner: Runner,
        task: TaskState,
        group: Any,
        pool: ProcessPool,
        has_changes: Callable[[MachineSpec], bool],
    ) -> None:
        self._pool = pool
        self._has_changes = has_changes
        # An upgrade may end between the refusal of a call and the end of the run, so the start decides.
        self._first_spec = runner.spec
        self._lacked_index = _is_building_index(runner)
        #: What a child process has raised, if it has.
        self._raised: Raised | None = None
        self.task: Final = task
        self.method: Final = runner.definition.tasks[task.name]
        self._runner = runner
        self._run = LiveRun(task.id, task.runs, group, task.scheduled_at)
        self._loop = asyncio.get_running_loop()
        self._coroutine: asyncio.Task[None] | None = None
        self.stopped: Final[asyncio.Future[FinishRun | FailRun]] = self._loop.create_future()
        self.error: BaseException | None = None
        self.differing_file = ""
        self._sent_spec: MachineSpec | None = None
        self.before_call: Callable[[], Awaitable[None]] = partial(asyncio.sleep, 0)
        self.is_on_thread = False
        self.cpu_seconds = 0.0
        self.thread_ended_at = 0.0

    def start(self) -> None:
        """Start the task's function in a copy of the current `contextvars` context. Never raises."""
        if self.task.owes_command:
            command = TaskStore(self._runner.rows).command_of(self.task)
            self.stopped.set_result(FinishRun(self.task.id, self.task.runs, command or None))
            return
        call = TaskStore(self._runner.rows).call_of(self.task)
        name = f"mosaik task {self.task.name}"
        self._coroutine = self._loop.create_task(self._execute(call), name=name)
        self._coroutine.add_done_callback(self._on_done)

    @property
    def is_cancelled(self) -> bool:
        return self._run.is_cancelled

    def cancel(self) -> None:
        """Ask the function to stop, but only once: a second cancellation would interrupt its cleanup."""
        if self._coroutine is not None and not (self.is_cancelled or self.is_on_thread):
            self._coroutine.cancel()
        self._run.is_cancelled = True

    def failure(
        self, error: BaseException, *, is_final: bool = False, has_returned: bool = False
    ) -> FailRun:
        """Remember the error of this run, and return the `FailRun` command that reports it."""
        self.error = error
        text, retry_ms = describe_error(error), None if is_final else self._retry_ms(error)
        if not is_final and (delay_ms := self._upgrade_delay_ms(error)) is not None:
            text, retry_ms = text + AWAITS_UPGRADE, delay_ms
        site = ErrorSite.of(error, self._runner.node_label(), None, is_restricted=False)
        if self._raised is not None:
            site = ErrorSite(site.node, None, self._raised.frames)
            error.__cause__ = site.as_cause()
        return FailRun(
            self.task.id,
            self.task.runs,
            text,
            self._with_jitter(retry_ms),
            site,
            is_in_doubt=isinstance(error, TimeoutError | ChildProcessError),
            has_returned=has_returned,
        )

    def _retry_ms(self, error: BaseException) -> int | None:
        task, options = self.task, self.method.options
        return options.retry_ms(task.failures + 1, error, is_periodic=bool(task.period))

    def _upgrade_delay_ms(self, error: BaseException) -> int | None:
        """Return the delay before the next run if an unfinished upgrade explains `error`, or else None."""
        if not (may_need_upgrade(error) if self._raised is None else self._raised.may_need_upgrade):
            return None
        spec = self._first_spec
        is_behind = spec.version < self._runner.machine.version or self._has_changes(spec)
        return uncounted_delay_ms(self.task) if is_behind or self._lacked_index else None

    def _with_jitter(self, delay_ms: int | None) -> int | None:
        is_exact = not self._runner.is_replica  # A test's harness gets exact delays.
        return delay_ms if is_exact or not delay_ms else with_jitter(delay_ms, self.task)

    async def _execute(self, call: bytes) -> None:
        try:
            result, error = await self._call(call)
        except KeyboardInterrupt, GeneratorExit:
            raise  # These are meant for the owner of the event loop.
        except BaseException as raised:  # noqa: BLE001 - even `SystemExit` fails only the run
            result, error = None, raised
        if error is None:
            self._on_result(result)
        else:
            self._on_raised(error)

    def _on_done(self, _: object) -> None:
        if not self.stopped.done():  # It was cancelled before its first step.
            self._on_raised(asyncio.CancelledError())

    async def _call(self, call: bytes) -> _Ending:
        if self.method.options.process:
            return await self._call_in_process(call)
        runner = self._runner
        await self.before_call()
        handler = runner.definition.task_handlers[self.method.call]
        function = partial(handler.run, self._run, runner.read_command(call))
        if self.method.is_async:
            return await function(), None
        result, error = await self._call_in_thread(function)
        if not isawaitable(result):
            return result, error
        # A decorator can make an ``async def`` look like a plain function, which returns a coroutine.
        if self.is_cancelled and iscoroutine(result):
            result.close()
            raise asyncio.CancelledError
        return await result, None

    async def _call_in_process(self, call: bytes) -> _Ending:
        codec, group = self._runner.definition.command_codec, self._run.group

        async def make_call() -> RunTask:
            await self.before_call()
            # The child does not know the spec under which the stored call must be read.
            current = codec.encode(self._runner.read_command(call))
            return RunTask(with_group(self._run, None), current, group.node_name, active_context())

        async def answer(call: GroupCall | PurgeRequest) -> object:
            if isinstance(call, PurgeRequest):
                try:
                    return await group.purge(backups=call.backups)
                except MosaikError as error:
                    return error
            return await self._group_calls.answer(call, group, self._new_spec)

        reply = await self._pool.run(self.task.name, make_call, answer)
        if isinstance(reply, OtherRelease):
            self.differing_file = reply.path
            raise ConfigError(
                f"{reply.path} has changed since the machine was imported, so the task's process "
                "would run other code. Restore the file, or import the machine again"
            )
        if isinstance(reply, Raised):
            self._raised = reply
            return (reply, None) if reply.is_in_result else (None, reply.rebuild())
        return None if reply.value is None else reply, None

    @cached_property
    def _group_calls(self) -> GroupCalls:
        return GroupCalls(self._runner.machine)

    def _new_spec(self) -> MachineSpec | None:
        sent, self._sent_spec = self._sent_spec, self._runner.spec
        return None if sent is self._sent_spec else self._sent_spec

    async def _call_in_thread(self, function: Callable[[], object]) -> _Ending:
        endings = asyncio.Queue[_Ending]()

        def work() -> None:
            began_cpu = time.thread_time()
            try:
                ending: _Ending = function(), None
            except BaseException as error:  # noqa: BLE001 - even `SystemExit` fails only the run
                ending = None, error
            self.cpu_seconds = time.thread_time() - began_cpu
            self.thread_ended_at = time.monotonic()
            with suppress(RuntimeError):  # The event loop may be closed.
                self._loop.call_soon_threadsafe(endings.put_nowait, ending)

        _threads.start(work)
        self.is_on_thread = True
        try:
            return await endings.get()
        finally:
            self.is_on_thread = False

    def _on_raised(self, error: BaseException) -> None:
        is_final = isinstance(error, Rejected | PurgeIncomplete)
        self.stopped.set_result(self.failure(error, is_final=is_final))

    def _on_result(self, result: object) -> None:
        try:
            command = None if result is None else self._encode(result)
        except Exception as error:  # noqa: BLE001 - the encoder of a registered type may raise anything
            # The work is done, so a retry would only repeat it.
            self.stopped.set_result(self.failure(error, is_final=True, has_returned=True))
        else:
            self.stopped.set_result(FinishRun(self.task.id, self.task.runs, command))

    def _encode(self, result: object) -> bytes:
        if isinstance(result, Raised):
            raise result.rebuild()
        if isinstance(result, Returned):
            self._group_calls.check_command(result.value)
            return bytes(result.value)
        return self._runner.definition.encode_returned(result)
