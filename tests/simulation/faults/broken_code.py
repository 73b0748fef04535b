"""Commands that change the state and then raise, and nodes whose code differs in whether they do.

Each flawed command has a number. It succeeds on a process whose code is fixed through that number.
Nodes sometimes restart with fixed code, or with the broken code again. A node on which such a command
succeeds often dies at once, before it can tell anyone. When the group waits for long, or a node stops
with `ApplyError`, the operator does what the message says and deploys a fix.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

from mosaik.errors import ApplyError, CommandFailed, MosaikError
from mosaik.groups import Group
from mosaik.machines import Map
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.session_header import command_of
from tests.simulation.checks import Property
from tests.simulation.checks.voids import FLAWED_KEY
from tests.simulation.faults.injector import FaultInjector
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["BrokenCode"]

# All times are in virtual seconds.
_MEAN_COMMAND_SECONDS: Final = 1.5
_MEAN_DEPLOY_SECONDS: Final = 4.0
#: The operator looks at the status this often, and acts on a problem that is still there.
_POLL_SECONDS: Final = 1.5
#: The fraction of first successes after which the node dies.
_DEATH_RATE: Final = 0.5
_MAX_BACKLOG: Final = 10


class BrokenCode:
    """The flawed commands and the deployments of a scenario with exceptions."""

    def __init__(self, world: World, faults: FaultInjector) -> None:
        self._world: Final = world
        self._faults: Final = faults
        self._rng: Final = world.rng
        self._sent = 0
        #: The index at which each node was waiting at the last poll.
        self._waiting: dict[SimNode, int] = {}

    def start(self) -> None:
        self._world.on_flawed_success = self._on_success
        self._send()
        self._deploy()
        self._poll()

    def _is_healthy(self) -> bool:
        """Return True unless the group has a backlog, which further flaws would keep from shrinking."""
        leader = self._world.random_leader()
        return leader is not None and leader.log.last_index - leader.applied_index < _MAX_BACKLOG

    def _send(self) -> None:
        if not self._faults.active:
            return
        node = self._world.random_node()
        if node is not None and node.group is not None and node.is_serving and self._is_healthy():
            for _ in range(self._rng.choice((1, 1, 1, 3))):
                self._sent += 1
                node.spawn(partial(self._execute, node, node.group, self._sent))
        self._world.scheduler.after(self._rng.expovariate(1 / _MEAN_COMMAND_SECONDS), self._send)

    async def _execute(self, node: SimNode, group: Group[Any, Any, Any], number: int) -> None:
        command = Map.Insert(FLAWED_KEY, number)
        try:
            async with asyncio.timeout(10):
                await group.execute(command)
        except CommandFailed as error:
            cluster = self._world.ledger.cluster(node.cluster_id)
            entries = (cluster.committed[index - 1] for index in cluster.voided)
            voided = [
                command_of(each.payload) for each in entries if each.kind is EntryKind.COMMAND
            ]
            is_voided = group._running.requests.codec.encode_checked(command) in voided  # pyright: ignore[reportPrivateUsage]
            self._world.ledger.counts["error: CommandFailed"] += 1
            self._world.require(
                is_voided and str(error) == f"ZeroDivisionError: flaw {number}",
                Property.VOIDED,
                f"{node.name} reported {error!r} for {command}, which the log does not say",
            )
        except (MosaikError, TimeoutError):
            pass

    def _deploy(self) -> None:
        """Restart a node with code for which the next commands succeed, or with the first code."""
        if not self._faults.active:
            return
        if self._is_healthy():
            node = self._rng.choice(self._world.nodes)
            node.fixed_through = self._rng.choice((0, self._sent + 3, self._sent + 3))
            self._faults.restart(node)
        self._world.scheduler.after(self._rng.expovariate(1 / _MEAN_DEPLOY_SECONDS), self._deploy)

    def _on_success(self, node: SimNode) -> None:
        if self._faults.active and self._rng.random() < _DEATH_RATE:
            node.fixed_through = 0
            self._world.scheduler.soon(partial(self._restart, node, node.starts))

    def _restart(self, node: SimNode, starts: int) -> None:
        if node.is_up and node.starts == starts and not node.closing:
            node.crash(persist_write=True)
            self._world.scheduler.after(self._rng.uniform(0.01, 0.5), node.start)

    def on_terminated(self, node: SimNode, cause: BaseException | None) -> None:
        if isinstance(cause, ApplyError):
            node.fixed_through = self._sent

    def _poll(self) -> None:
        before, self._waiting = self._waiting, {}
        for node in self._world.nodes:
            failure = node.group._running.host.failures.pending if node.group else None  # pyright: ignore[reportPrivateUsage]
            if failure is not None and failure.is_overdue:
                self._waiting[node] = failure.index
        if stuck := [node for node, index in self._waiting.items() if before.get(node) == index]:
            self._world.ledger.counts["fixes deployed"] += 1
            for node in self._world.nodes:
                node.fixed_through = self._sent
            for node in stuck:
                self._restart(node, node.starts)
        self._world.scheduler.after(_POLL_SECONDS, self._poll)
