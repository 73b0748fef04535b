"""`TaskRun`, the first argument of a task."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from threading import get_native_id
from typing import TYPE_CHECKING, Any, Final

from mosaik._system.gevent import Latch
from mosaik.errors import ConfigError, GroupTerminated
from mosaik.primitives.idempotency_key import IdempotencyKey

if TYPE_CHECKING:
    from mosaik._util.validation import Seconds
    from mosaik.groups import Consistency, Group, PurgeReport
    from mosaik.primitives.position import Applied
    from mosaik.state_machine.protocol.calls import Command, Query


#: Seconds after which a waiting thread looks whether the event loop still exists.
_CHECK_INTERVAL: Final = 1.0


class TaskRun:
    """One run of a task. mosaik creates it. To call a task's function in a unit test, create one yourself.

    Args:
        id: The task's id.
        attempt: The number of the run, from 1.
        group: What `group` returns, such as a mock.
        scheduled_at: The time at which the task was first due. By default it is now.

    Attributes:
        id: The task's id, a UUID. It is the same in every run, also after a restore, and no other task
            has it. Give it to the receiver as an idempotency key. Each period of a periodic task has its own.
        attempt: The number of this run, from 1. It also counts the runs that a change of leader or a
            deploy has interrupted, so it can exceed ``attempts``.
        scheduled_at: The time at which the task was first due. It is the same in every run. Its
            time zone is the task's ``timezone``, or UTC. If one run makes up for several missed
            times, this is the earliest of them.
        is_cancelled: True once the run should stop: it was cancelled or has timed out, or this node
            no longer leads. A coroutine also gets `asyncio.CancelledError`. A plain function must
            check this attribute.
    """

    def __init__(
        self,
        id: str = "test",
        attempt: int = 1,
        group: Any = None,
        scheduled_at: datetime | None = None,
    ) -> None:
        self.id: Final = id
        self.attempt: Final = attempt
        self.scheduled_at: Final = scheduled_at or datetime.now(UTC)
        self.is_cancelled = False
        self._group = group

    @property
    def group(self) -> "Group[Any, Any, Any]":
        """The group on this node, for example to query the state. Closing it has no effect.

        In a task that is a plain function, the group has `query`, `execute` and `purge`, which
        block and need no ``await``. Annotate the run as `mosaik.blocking.TaskRun` to tell a type
        checker so. In an ``async def`` task with ``process=True``, the group also has only those
        three methods, and the task awaits them.

        In a task, `purge` raises `PurgeIncomplete` instead of returning an incomplete report, and
        its time does not count towards the task's timeout. `leave` is refused.
        """
        if self._group is None:
            raise ConfigError("this TaskRun has no group; run the task through MachineHarness")
        group: Group[Any, Any, Any] = self._group
        return group

    def __repr__(self) -> str:
        return f"TaskRun({self.id!r}, attempt={self.attempt})"


def with_group(run: TaskRun, group: Any) -> TaskRun:
    """Return a copy of a `TaskRun` with another `group`. A copy with None can go to a child process."""
    return TaskRun(run.id, run.attempt, group, run.scheduled_at)


class LiveRun(TaskRun):
    """The `TaskRun` that a task gets on a real node. Its `group` works from any thread.

    On the event loop, `group` is asynchronous. On any other thread, it is a blocking `ThreadGroup`.
    """

    def __init__(self, id: str, attempt: int, group: Any, scheduled_at: datetime) -> None:
        super().__init__(id, attempt, group, scheduled_at)
        self._loop = asyncio.get_running_loop()
        self._loop_thread = get_native_id()

    @property
    def group(self) -> Any:
        is_on_loop = get_native_id() == self._loop_thread
        return self._group if is_on_loop else ThreadGroup(self._group, self._loop)


class ThreadGroup:
    """A blocking facade of the group, for a task that is a plain function and runs on a thread."""

    def __init__(self, group: Group[Any, Any, Any], loop: asyncio.AbstractEventLoop) -> None:
        self._group = group
        self._loop = loop

    @property
    def node_name(self) -> str:
        """This node's name, as operators see it."""
        return self._group.node_name

    def query[T](
        self,
        query: Query[T],
        consistency: Consistency | None = None,
        *,
        timeout: Seconds | None = None,
    ) -> T:
        """Run a query as `mosaik.Group.query` does, and block until it returns."""
        options = () if consistency is None else (consistency,)
        return self._wait(lambda: self._group.query(query, *options, timeout=timeout))

    def execute[T](
        self,
        command: Command[T],
        *,
        timeout: Seconds | None = None,
        idempotency_key: IdempotencyKey | None = None,
    ) -> Applied[T]:
        """Execute a command, and block until it is applied.

        Each run of the task executes the command again. Only a command that the task returns is
        applied exactly once.
        """
        return self._wait(
            lambda: self._group.execute(command, timeout=timeout, idempotency_key=idempotency_key)
        )

    def purge(self, *, backups: bool = False) -> PurgeReport:
        """Erase deleted data from every member as `mosaik.Group.purge` does, and block until that ends.

        Raise `PurgeIncomplete` if the purge is incomplete.
        """
        return self._wait(lambda: self._group.purge(backups=backups))

    def _wait[T](self, work: Callable[[], Awaitable[T]]) -> T:
        # Not `run_coroutine_threadsafe`, whose lock gevent replaces with one that is not for threads.
        finished = Latch()
        calls: list[asyncio.Task[T]] = []

        async def call() -> T:
            return await work()

        def start() -> None:
            calls.append(asyncio.create_task(call()))
            calls[0].add_done_callback(lambda _: finished.set())

        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(start)
        while not finished.is_set:
            if self._loop.is_closed():
                raise GroupTerminated("the group has ended on this node: its event loop is closed")
            finished.block(_CHECK_INTERVAL)
        return calls[0].result()
