"""Commands that change the state and then raise, and nodes whose code differs in whether they do.

Each flawed command has a number. It succeeds on a process whose code is fixed through that number.
Nodes sometimes restart with fixed code, or with the broken code again. When a node stops with
`ApplyError`, the operator does what the message says and deploys a fix.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any, Final

from mosaik.errors import ApplyError, MosaikError
from mosaik.groups import Group
from mosaik.machines import Map
from tests.simulation.faults.injector import FaultInjector
from tests.simulation.world.machine import FLAWED_KEY
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["BrokenCode"]

# All times are in virtual seconds.
_MEAN_COMMAND_SECONDS: Final = 5.0
_MEAN_DEPLOY_SECONDS: Final = 4.0
_MAX_BACKLOG: Final = 10


class BrokenCode:
    """The flawed commands and the deployments of a scenario with exceptions."""

    def __init__(self, world: World, faults: FaultInjector) -> None:
        self._world: Final = world
        self._faults: Final = faults
        self._rng: Final = world.rng
        self._sent = 0

    def start(self) -> None:
        self._send()
        self._deploy()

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
                node.spawn(partial(self._execute, node.group, self._sent))
        self._world.scheduler.after(self._rng.expovariate(1 / _MEAN_COMMAND_SECONDS), self._send)

    async def _execute(self, group: Group[Any, Any, Any], number: int) -> None:
        with suppress(MosaikError, TimeoutError):
            async with asyncio.timeout(10):
                await group.execute(Map.Insert(FLAWED_KEY, number))

    def _deploy(self) -> None:
        """Restart a node with code for which the next commands succeed, or with the first code."""
        if not self._faults.active:
            return
        if self._is_healthy():
            node = self._rng.choice(self._world.nodes)
            node.fixed_through = self._rng.choice((0, self._sent + 3, self._sent + 3))
            self._faults.restart(node)
        self._world.scheduler.after(self._rng.expovariate(1 / _MEAN_DEPLOY_SECONDS), self._deploy)

    def on_terminated(self, node: SimNode, cause: BaseException | None) -> None:
        if isinstance(cause, ApplyError):
            node.fixed_through = self._sent
            self._world.ledger.counts["fixes deployed"] += 1
