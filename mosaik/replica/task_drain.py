"""The wait for running tasks before an orderly stop, or a voluntary move of the leadership.

Theory of operation
-------------------
A leader that is about to go starts no task, and waits up to ``task_grace_period`` for its runs. It serves as
usual meanwhile. A leader that resigns because it cannot serve does not come here.

The end of a run must be committed, so the wait needs a quorum. When all members are stopped, the followers
would be gone first. So a closing voter asks the others whether they are closing too. It has marked itself
before, so of two such voters at least one sees the other. If no quorum would remain, it sends `DrainTasks`,
and stays until each voter has replied. Followers get the message too, because one may be the next leader.

A task may itself be waiting for the move, as in a purge. The runs then go on under a lease instead.

All waits are limited. If one ends early, a task runs again, as after a crash.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from typing import Final

from mosaik.replica.apply.host import MachineHost
from mosaik.replica.bonds.bond import Bond
from mosaik.replica.bonds.statuses import PeerStatuses
from mosaik.replica.bonds.wire import DrainTasks, TasksDrained
from mosaik.replica.port import CorePort

#: Seconds beyond the grace period, in which the log must take the runs that are handed over.
HANDOVER_TIMEOUT: Final = 1.0


class TaskDrain:
    """Lets the tasks of one group finish, wherever they run."""

    def __init__(self, port: CorePort, host: MachineHost) -> None:
        self._port = port
        self._host = host
        self._grace = port.config.consensus.task_grace_period
        #: The replies that this node awaits, and the work for the requests of others.
        self._replies: dict[Bond, asyncio.Event] = {}
        self._serving: dict[Bond, asyncio.Task[None]] = {}

    @property
    def has_runs(self) -> bool:
        """At the leader, True if a transfer now could interrupt a task."""
        runner = self._host.leader.task_runner
        return runner is not None and runner.has_runs()

    @asynccontextmanager
    async def before_transfer(self) -> AsyncGenerator[None]:
        """Wait for the runs, and start none within the block. If the transfer fails, the rest go on."""
        if (runner := self._host.leader.task_runner) is None:
            yield
            return
        with runner.holding_starts():
            await runner.wait_until_idle(self._grace)
            yield

    def keeping_runs(self) -> AbstractAsyncContextManager[None]:
        """Start no run within the block, and go on with the others even if the leadership moves in it."""
        runner = self._host.leader.task_runner
        return nullcontext() if runner is None else runner.leasing_runs()

    async def close(self) -> None:
        """Finish or hand over this node's runs."""
        if (runner := self._host.leader.task_runner) is not None:
            await runner.close(self._grace)

    async def before_quorum_ends(self, statuses: PeerStatuses) -> None:
        """Wait for the leader's runs if they need this voter, whose status must say that it is closing."""
        port = self._port
        if self._host.leader.task_runner is None or port.view is None:
            return
        voters = [voter.peer for voter in port.view.configuration.voters]
        if port.peer not in voters:
            return
        await statuses.refresh()
        answers = {peer: status for peer in voters if (status := statuses.recent(peer))}
        if port.is_quorum(lambda peer: peer in answers and not answers[peer].draining):
            return
        bonds = filter(None, map(port.bonds.get, answers))
        await asyncio.gather(*map(self._ask, bonds))

    async def _ask(self, bond: Bond) -> None:
        replied = self._replies[bond] = asyncio.Event()
        bond.terminated().add_done_callback(lambda _: replied.set())
        bond.send(DrainTasks(round(self._grace * 1000)))
        with suppress(TimeoutError):
            await asyncio.wait_for(replied.wait(), self._grace + HANDOVER_TIMEOUT)

    def on_message(self, bond: Bond, message: DrainTasks | TasksDrained) -> None:
        if isinstance(message, TasksDrained):
            if (reply := self._replies.pop(bond, None)) is not None:
                reply.set()
        elif bond not in self._serving:
            work = self._serve(bond, min(self._grace, message.grace_ms / 1000))
            self._serving[bond] = asyncio.create_task(work, name="mosaik task drain")
            self._serving[bond].add_done_callback(lambda _: self._serving.pop(bond))

    async def _serve(self, bond: Bond, grace: float) -> None:
        runner = self._host.leader.task_runner
        with nullcontext() if runner is None else runner.holding_starts():
            if runner is not None:
                await runner.drain(grace)
            bond.send(TasksDrained())
            await bond.terminated()
