"""The callers and the faults. Each round ends with a wait until no task is left.

The wait shows a task that is stuck, which the next change of leader would set free. Callers go through every
member, also one that is cut off, and repeat nothing. So some commands are run by a leader and then lost.
"""

import asyncio
import re
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import cycle
from typing import Final

from mosaik.errors import CommandFailed, Rejected
from mosaik.protocol.reports.tasks import TaskReport
from mosaik.state_machine.protocol.calls import Query
from mosaik.testing import ProcessEnded, RequestFailed
from tests.campaigns.faults import (
    LEADER_FAULTS,
    Fault,
    failed_leader,
)
from tests.campaigns.workload import Workload, choose
from tests.campaigns.workloads.tasks import bugs
from tests.campaigns.workloads.tasks.history import History
from tests.campaigns.workloads.tasks.machine import EVALUATED, KINDS, Ending, Outbox, Parcel
from tests.campaigns.workloads.tasks.receiver import Receiver

_FAULTS: Final = (*LEADER_FAULTS, "kill_all", "kill of any", "stop", "two faults")
_ENDINGS: Final[list[Ending]] = ["return", "return", "return", "return", "reject", "raise"]
_QUEUES: Final = (*"abcdef", *[None] * 6)
#: A function with a process has only one, so it gets few calls.
_KINDS: Final = (*KINDS, *["async", "thread"] * 8)
_CALLS_PER_SECOND: Final = 30
#: On a busy machine a fault takes longer, which must not build a backlog.
_MAX_CALLS_PER_ROUND: Final = 100
_TIMEOUT: Final = 60.0
#: A run goes on until it has seen each of these, because a check would otherwise be vacuous.
_REQUIRED: Final = (
    *LEADER_FAULTS,
    "acknowledged commands",
    *(f"acknowledged {kind} tasks" for kind in KINDS),
    "rejected commands",
    "failed commands",
    "tasks of lost commands",
    "failed calls",
    "repeated calls",
)


class Tasks(Workload):
    """Commands that enqueue tasks, whose calls must pass the checks of `History`."""

    name = "tasks"
    machine = f"{Outbox.__module__}:{Outbox.__name__}"
    snapshots = {"entries": 300}
    timeout = _TIMEOUT
    round_timeout = 2 * _TIMEOUT

    def __init__(self, bug: str = "") -> None:
        if bug:
            self.setup = f"{bugs.__name__}:plant"
            self.environ = {bugs.VARIABLE: choose("bug", bug, bugs.BUGS)}
        self._history: Final = History()

    async def prepare(self, stack: AsyncExitStack) -> None:
        receiver = Receiver(self._history.calls, self.campaign.seed)
        server = await asyncio.start_server(receiver.serve, "127.0.0.1")
        await stack.enter_async_context(server)
        self._port: int = server.sockets[0].getsockname()[1]

    async def open(self, stack: AsyncExitStack) -> None:
        self._client = await stack.enter_async_context(self.group.client())
        self._operator = await stack.enter_async_context(self.group.operator())

    async def finish(self) -> None:
        await self._client.execute(Outbox.refuse_more())
        await self.check()
        missing = await self._missing()
        violations = self._history.violations()
        assert not violations, violations
        assert not missing, f"the run had no {missing}"
        # The first minute is partial, and the last run may not have ended. Lost runs can cost a few more.
        minutes = self.campaign.seconds / 60
        assert self.counts["cron runs"] >= int(0.8 * minutes), "the cron task has stopped"

    async def _missing(self) -> list[str]:
        await self._collect()
        return [each for each in _REQUIRED if not self.counts[each]]

    async def check(self) -> None:
        """Wait until no task is left."""
        deadline = time.monotonic() + _TIMEOUT
        while tasks := await self._unfinished_tasks():
            assert time.monotonic() < deadline, f"tasks are stuck: {tasks[:5]}"
            for name in {each.name for each in tasks if each.state == "paused"}:
                await self._operator.tasks.resume(name)
            for task in (each for each in tasks if each.state == "failed"):
                assert task.error.startswith("RunLost"), task
                self._history.set_aside.add(task.id)
                await self._operator.tasks.retry(id=task.id)
            await asyncio.sleep(0.2)

    async def _unfinished_tasks(self) -> list[TaskReport]:
        tasks = await self._operator.tasks.list()
        return [each for each in tasks if (each.name, each.state) != ("strike", "scheduled")]

    async def _collect(self) -> None:
        """Complete the history from the group's state, and count what it has."""
        history, counts = self._history, self.counts
        history.enqueued = await self._read_all(Outbox.enqueued_from)
        history.confirmed = await self._read_all(Outbox.confirmed_from)
        history.minutes = await self._read_all(Outbox.minutes_from)
        counts["cron runs"] = len(history.minutes)
        logs = "".join(path.read_text() for path in self.cluster.directory.glob("*.log"))
        evaluated = set(re.findall(EVALUATED + r"([\w-]{36})", logs))
        accepted = [call.id for call in history.calls if call.is_accepted]
        counts["tasks"] = len(history.enqueued)
        counts["tasks in queues"] = sum(queue is not None for _, queue in history.enqueued)
        counts["tasks of lost commands"] = len(evaluated - {id for id, _ in history.enqueued})
        counts["tasks set aside"] = len(history.set_aside)
        counts["failed calls"] = len(history.calls) - len(accepted)
        counts["repeated calls"] = len(accepted) - len(set(accepted))

    async def _read_all[T](self, page_from: Callable[[int], Query[list[T]]]) -> list[T]:
        rows: list[T] = []
        while page := await self._client.query(page_from(len(rows))):
            rows += page
        return rows

    # -- callers ------------------------------------------------------------------------------------

    @asynccontextmanager
    async def load(self) -> AsyncGenerator[None]:
        async with asyncio.TaskGroup() as calls:
            starter = calls.create_task(self._start_calls(calls))
            yield
            starter.cancel()

    async def _start_calls(self, calls: asyncio.TaskGroup) -> None:
        for _ in range(int(_MAX_CALLS_PER_ROUND * self.share)):
            calls.create_task(self._send())
            await self.think(self.rng.expovariate(_CALLS_PER_SECOND))

    def _draw_parcel(self) -> Parcel:
        rng = self.rng
        queue = rng.choice(_QUEUES)
        after = rng.uniform(0, 0.3) if rng.random() < 0.1 else 0.0
        return Parcel(rng.choice(_KINDS), queue, after, rng.uniform(0, 0.02 if queue else 0.2))

    async def _send(self) -> None:
        rng = self.rng
        parcels = [self._draw_parcel() for _ in range(rng.randint(1, 3))]
        ending: Ending = rng.choice(_ENDINGS)
        node = self.group.through(rng.choice(self.cluster.nodes))
        try:
            _, ids = await node.execute(Outbox.send(self._port, parcels, ending))
        except Rejected:
            outcome = "rejected"
        except CommandFailed:
            outcome = "failed"
        except RequestFailed, ProcessEnded:
            outcome = "unanswered"
        else:
            outcome = "acknowledged"
            self._history.acknowledged += ids
            self.counts.update(f"acknowledged {each.kind} tasks" for each in parcels)
        self.counts[f"{outcome} commands"] += 1

    # -- faults -------------------------------------------------------------------------------------

    async def warm_up(self) -> None:
        await asyncio.sleep(self.fault_rng.uniform(0.5, 1.0))

    async def faults(self) -> AsyncGenerator[Fault]:
        faults = cycle(
            Fault(it, None if it == "kill_all" else partial(self._inject, it)) for it in _FAULTS
        )
        for _ in self.campaign.in_turn(_FAULTS):
            yield next(faults)
        deadline = time.monotonic() + 2 * _TIMEOUT
        while await self._missing() and time.monotonic() < deadline:
            yield next(faults)

    async def _inject(self, fault: str) -> None:
        group, rng = self.group, self.fault_rng
        if fault in LEADER_FAULTS:
            async with failed_leader(group, fault):
                await asyncio.sleep(rng.uniform(0, 0.5))
        elif fault == "kill of any":
            await rng.choice(self.cluster.nodes).restart()
        elif fault == "stop":
            leader = await group.leader()
            await leader.stop()
            await leader.start()
        else:
            # The successor may die while it repeats the lost runs, which makes their tasks suspects.
            async with failed_leader(group, "partition"):
                successor = await group.leader()
                await asyncio.sleep(rng.uniform(0, 0.3))
                await successor.restart()
