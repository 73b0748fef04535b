"""The rounds of the run: faults under load, and then a wait until no task is left.

The wait shows a task that is stuck, which the next change of leader would set free. Callers go through every
member, also one that is cut off, and repeat nothing. So some commands are run by a leader and then lost.
"""

import asyncio
import random
import re
import time
from collections import Counter
from collections.abc import Callable
from itertools import cycle
from pathlib import Path
from typing import Any, Final, TypeVar

from mosaik import Client, Operator
from mosaik.errors import CommandFailed, Rejected
from mosaik.replica.apply.task_reports import TaskReport
from mosaik.state_machine.protocol.calls import Query
from mosaik.testing import Cluster, ProcessEnded, RequestFailed
from tests.processes.support.kills import FAST
from tests.processes.support.leader_faults import LEADER_FAULTS, failed_leader
from tests.processes.tasks.history import History
from tests.processes.tasks.machine import EVALUATED, KINDS, Ending, Outbox, Parcel
from tests.processes.tasks.receiver import Receiver

T = TypeVar("T")

MACHINE: Final = f"{Outbox.__module__}:{Outbox.__name__}"
_FAULTS: Final = (*LEADER_FAULTS, "kill of all", "kill of any", "stop", "two faults")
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


async def run(directory: Path, seconds: float, seed: int, machine: str = MACHINE) -> Counter[str]:
    """Run for at least ``seconds`` and three faults. Return what was checked."""
    history = History()
    cluster = Cluster(
        directory, consensus=FAST, snapshots={"entries": 300}, machine=machine, instrumented=True
    )
    server = await asyncio.start_server(Receiver(history.calls, seed).serve, "127.0.0.1")
    async with (
        server,
        cluster,
        cluster.client(machine=Outbox(), timeout=_TIMEOUT) as client,
        Operator(
            cluster.network, bootstrap=cluster.addresses, key=cluster.key, timeout=_TIMEOUT
        ) as operator,
    ):
        await cluster.wait_online(timeout=_TIMEOUT)
        port = server.sockets[0].getsockname()[1]
        return await _Run(cluster, client, operator, history, port=port, seed=seed).run(seconds)


class _Run:
    def __init__(
        self,
        cluster: Cluster,
        client: Client[Any, Any, Any],
        operator: Operator,
        history: History,
        *,
        port: int,
        seed: int,
    ) -> None:
        self._cluster: Final = cluster
        self._client: Final = client
        self._operator: Final = operator
        self._history: Final = history
        self._port: Final = port
        self._rng: Final = random.Random(seed)
        self._counts: Final = Counter[str]()

    async def run(self, seconds: float) -> Counter[str]:
        deadline = time.monotonic() + seconds
        missing: list[str] = []
        for fault in cycle(_FAULTS):
            async with asyncio.timeout(2 * _TIMEOUT), asyncio.TaskGroup() as calls:
                load = calls.create_task(self._load(calls))
                await asyncio.sleep(self._rng.uniform(0.5, 1.0))
                await self._inject(fault)
                load.cancel()
            await self._wait_until_idle()
            if time.monotonic() > deadline:
                await self._collect()
                missing = [each for each in _REQUIRED if not self._counts[each]]
                if not missing or time.monotonic() > deadline + 2 * _TIMEOUT:
                    break
        await self._client.execute(Outbox.refuse_more())
        await self._wait_until_idle()
        await self._collect()
        violations = self._history.violations()
        assert not violations, violations
        assert not missing, f"the run had no {missing}"
        # The first minute is partial, and the last run may not have ended. Lost runs can cost a few more.
        assert self._counts["cron runs"] >= int(0.8 * seconds / 60), "the cron task has stopped"
        return self._counts

    async def _wait_until_idle(self) -> None:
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
        history, counts = self._history, self._counts
        history.enqueued = await self._read_all(Outbox.enqueued_from)
        history.confirmed = await self._read_all(Outbox.confirmed_from)
        history.minutes = await self._read_all(Outbox.minutes_from)
        counts["cron runs"] = len(history.minutes)
        logs = "".join(path.read_text() for path in self._cluster.directory.glob("*.log"))
        evaluated = set(re.findall(EVALUATED + r"([\w-]{36})", logs))
        accepted = [call.id for call in history.calls if call.is_accepted]
        counts["tasks"] = len(history.enqueued)
        counts["tasks in queues"] = sum(queue is not None for _, queue in history.enqueued)
        counts["tasks of lost commands"] = len(evaluated - {id for id, _ in history.enqueued})
        counts["tasks set aside"] = len(history.set_aside)
        counts["failed calls"] = len(history.calls) - len(accepted)
        counts["repeated calls"] = len(accepted) - len(set(accepted))

    async def _read_all(self, page_from: Callable[[int], Query[list[T]]]) -> list[T]:
        rows: list[T] = []
        while page := await self._client.query(page_from(len(rows))):
            rows += page
        return rows

    # -- callers ------------------------------------------------------------------------------------

    async def _load(self, calls: asyncio.TaskGroup) -> None:
        for _ in range(_MAX_CALLS_PER_ROUND):
            calls.create_task(self._send())
            await asyncio.sleep(self._rng.expovariate(_CALLS_PER_SECOND))

    def _draw_parcel(self) -> Parcel:
        rng = self._rng
        queue = rng.choice(_QUEUES)
        after = rng.uniform(0, 0.3) if rng.random() < 0.1 else 0.0
        return Parcel(rng.choice(_KINDS), queue, after, rng.uniform(0, 0.02 if queue else 0.2))

    async def _send(self) -> None:
        rng = self._rng
        parcels = [self._draw_parcel() for _ in range(rng.randint(1, 3))]
        ending: Ending = rng.choice(_ENDINGS)
        node = rng.choice(self._cluster.nodes)
        try:
            _, ids = await node.execute(Outbox.send(self._port, parcels, ending))
        except Rejected:
            outcome = "rejected"
        except CommandFailed:
            outcome = "failed"
        except (RequestFailed, ProcessEnded):
            outcome = "unanswered"
        else:
            outcome = "acknowledged"
            self._history.acknowledged += ids
            self._counts.update(f"acknowledged {each.kind} tasks" for each in parcels)
        self._counts[f"{outcome} commands"] += 1

    # -- faults -------------------------------------------------------------------------------------

    async def _inject(self, fault: str) -> None:
        cluster, rng = self._cluster, self._rng
        self._counts[fault] += 1
        assert all(node.is_running for node in cluster), "a member exited on its own"
        if fault in LEADER_FAULTS:
            async with failed_leader(cluster, fault):
                await asyncio.sleep(rng.uniform(0, 0.5))
        elif fault == "kill of all":
            await cluster.kill()
            await cluster.start()
        elif fault == "kill of any":
            await rng.choice(cluster.nodes).restart()
        elif fault == "stop":
            leader = await cluster.leader()
            await leader.stop()
            await leader.start()
        else:
            # The successor may die while it repeats the lost runs, which makes their tasks suspects.
            async with failed_leader(cluster, "partition"):
                successor = await cluster.leader()
                await asyncio.sleep(rng.uniform(0, 0.3))
                await successor.restart()
        await cluster.wait_online(timeout=_TIMEOUT)
