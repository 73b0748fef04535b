"""Waits for a `Machine`'s running tasks before an orderly stop or a voluntary leadership transfer.

Theory of operation
-------------------
A leader that is about to stop or to transfer its leadership starts no new task, and waits up to
``task_grace_period`` for the running tasks. It serves requests as usual meanwhile. A leader that
resigns because it cannot serve does not wait.

The result of a task must be committed, so the leader needs a quorum while it waits. When all
members are stopped at once, the followers would be gone first. So a closing voter asks the other
voters whether they are closing too. Each voter marks itself as closing before it asks, so of two
closing voters at least one sees the other. If no quorum would remain, the voter sends `DrainTasks`,
and stays until each voter has replied. Followers get the message too, because one of them may be
the next leader.

A task may itself be waiting for the leadership transfer, as in a purge. In that case, the running
tasks continue on the old leader under a lease, and the transfer does not wait for them.

Every wait has a time limit. If a wait ends before a task has finished, the task runs again, as
after a crash.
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

#: The seconds, beyond the grace period, for committing the handover of unfinished tasks.
HANDOVER_TIMEOUT: Final = 1.0


class TaskDrain:
    """Gives a group's running tasks time to finish before a member stops or the leadership is transferred."""

    def __init__(self, port: CorePort, host: MachineHost) -> None:
        self._port = port
        self._host = host
        self._grace = port.config.consensus.task_grace_period
        #: The `TasksDrained` replies that this node awaits, and its work on peers' `DrainTasks`
        #: requests.
        self._replies: dict[Bond, asyncio.Event] = {}
        self._serving: dict[Bond, asyncio.Task[None]] = {}

    @property
    def has_runs(self) -> bool:
        """At the leader, True if a leadership transfer now could interrupt a running task."""
        runner = self._host.leader.task_runner
        return runner is not None and runner.has_runs()

    @asynccontextmanager
    async def before_transfer(self) -> AsyncGenerator[None]:
        """Wait up to the grace period for the running tasks, and start no new task within the block.

        The caller transfers the leadership in the block. If the transfer fails, unfinished tasks
        keep running.
        """
        if (runner := self._host.leader.task_runner) is None:
            yield
            return
        with runner.holding_starts():
            await runner.wait_until_idle(self._grace)
            yield

    def keeping_runs(self) -> AbstractAsyncContextManager[None]:
        """Return a context in which no new task starts, and running tasks survive a leadership transfer."""
        runner = self._host.leader.task_runner
        return nullcontext() if runner is None else runner.leasing_runs()

    async def close(self) -> None:
        """Wait up to the grace period for this node's running tasks, and hand the rest to the next leader."""
        if (runner := self._host.leader.task_runner) is not None:
            await runner.close(self._grace)

    async def before_quorum_ends(self, statuses: PeerStatuses) -> None:
        """If the group would lose its quorum without this closing voter, wait for the leader's running tasks.

        The leader needs a quorum to commit their results. The caller must first mark this member as closing
        in its status, so that other closing voters see it.
        """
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
