"""`ProcessPool`, which reuses the child processes of a machine, and limits their number."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, cast
from weakref import WeakValueDictionary

from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.processes.handle import ChildProcess
from mosaik.machines.machine.processes.messages import (
    GroupCall,
    OtherRelease,
    PurgeRequest,
    Raised,
    Returned,
    RunTask,
)

#: The seconds that a child has to import the application, and the seconds after which an idle child ends.
_START_TIMEOUT: Final = 120.0
_IDLE_TIMEOUT: Final = 300.0


class ProcessPool:
    """The child processes that all groups of one machine class share on one event loop.

    Each task function uses at most its ``concurrency`` of these processes, however many groups the
    node leads.
    """

    def __init__(self, definition: Definition) -> None:
        self._definition = definition
        self._slots = {
            name: asyncio.Semaphore(it.options.concurrency) for name, it in definition.tasks.items()
        }
        #: Each idle child, with the timer that ends it. The newest is reused first, so that surplus children
        #: expire.
        self._idle: dict[ChildProcess, asyncio.TimerHandle] = {}
        self._users = 0

    @staticmethod
    def acquire(definition: Definition) -> ProcessPool:
        """Return the pool for this machine class on the running event loop, and count the caller as a user.

        Call `release` after the caller's last task has ended or was cancelled.
        """
        pool = _pools.setdefault((asyncio.get_running_loop(), definition), ProcessPool(definition))
        pool._users += 1
        return pool

    def release(self) -> list[asyncio.Future[None]]:
        """Undo one `acquire`. If no user is left, end the idle children, and return a future for each."""
        self._users -= 1
        return [] if self._users else [self._retire(child) for child in [*self._idle]]

    async def run(
        self,
        name: str,
        make_call: Callable[[], Awaitable[RunTask]],
        answer: Callable[[GroupCall | PurgeRequest], Awaitable[object]],
    ) -> Returned | Raised | OtherRelease:
        """Run the task `name` in a child process, and return the child's final reply.

        ``make_call`` is awaited once a child is ready. ``answer`` serves the task's calls of
        ``run.group``. Cancelling this coroutine kills the child.
        """
        assert self._definition.code_files is not None
        async with self._slots[name]:
            idle = self._take_idle()
            child = idle or ChildProcess(self._definition.code_files)
            is_reusable = False
            try:
                if idle is None:
                    failure = await self._start(child)
                    if isinstance(failure, Raised | OtherRelease):
                        return failure
                reply = await child.exchange(await make_call())
                while isinstance(reply, GroupCall | PurgeRequest):
                    reply = await child.exchange(await answer(reply))
                is_reusable = self._users > 0 and not isinstance(reply, OtherRelease)
                return cast("Returned | Raised | OtherRelease", reply)
            finally:
                if is_reusable:
                    loop = asyncio.get_running_loop()
                    self._idle[child] = loop.call_later(_IDLE_TIMEOUT, self._retire, child)
                else:
                    child.kill()
                    await child.close()

    async def _start(self, child: ChildProcess) -> Any:
        try:
            async with asyncio.timeout(_START_TIMEOUT):
                return await child.start(self._definition)
        except TimeoutError:
            raise ChildProcessError(
                f"the task's process has not imported the machine within {_START_TIMEOUT:g} s. Look "
                "for code that waits at the top level of a module"
            ) from None

    def _take_idle(self) -> ChildProcess | None:
        while self._idle:
            child, timer = self._idle.popitem()
            timer.cancel()
            if child.is_usable:
                return child
            child.close()
        return None

    def _retire(self, child: ChildProcess) -> asyncio.Future[None]:
        self._idle.pop(child).cancel()
        return child.close()


_pools: Final = WeakValueDictionary[object, ProcessPool]()
