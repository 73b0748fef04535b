"""A simulated operator who deploys newer code, one node at a time, and sometimes rolls it back.

The restarts are the injector's own crashes and shutdowns, and they overlap with all other faults. A
rollback can therefore race with an activation. The node must then stop, and gets the newer code again.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Any, Final

from mosaik.errors import MosaikError
from mosaik.groups import Group
from tests.simulation.checks import Property
from tests.simulation.checks.versions import (
    NEWEST_VERSION,
    newest_record,
    version_in_force,
)
from tests.simulation.faults.injector import FaultInjector
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["Rollout"]

# All times are in virtual seconds.
_MEAN_STEP_SECONDS: Final = 1.5
_POLL_SECONDS: Final = 1.0
#: Time for a node to leave its group, or to join it again.
_CLOSE_SECONDS: Final = 6.0
#: Time to put the newest version in force once the faults have stopped.
_FINISH_TIMEOUT: Final = 150.0
#: The fraction of steps that roll a node back, if one runs code that is newer than the version in force.
_ROLLBACK_RATE: Final = 0.15
#: The fraction of the parts of a `Machine`'s migration after which the leader is interrupted.
_INTERRUPT_RATE: Final = 0.05


class Rollout:
    """The deployments of a scenario with upgrades."""

    def __init__(self, world: World, faults: FaultInjector) -> None:
        self._world: Final = world
        self._faults: Final = faults
        self._rng: Final = world.rng
        world.on_migration_part = self._on_migration_part

    def start(self) -> None:
        """Deploy at random intervals for as long as faults are injected."""
        self._world.scheduler.after(self._rng.expovariate(1 / _MEAN_STEP_SECONDS), self._step)

    def _step(self) -> None:
        if not self._faults.active:
            return
        world, in_force = self._world, version_in_force(self._world.ledger)
        ahead = [node for node in world.nodes if node.code_version > in_force]
        if ahead and self._rng.random() < _ROLLBACK_RATE:
            world.ledger.counts["rollbacks"] += 1
            self._deploy(self._rng.choice(ahead), in_force)
        elif in_force < NEWEST_VERSION:
            self._advance(in_force + 1)
        self.start()

    def _on_migration_part(self) -> None:
        """Often restart or pause the leader between the parts. Random faults would rarely fall there."""
        leader = self._world.random_leader()
        if leader is not None and self._faults.active and self._rng.random() < _INTERRUPT_RATE:
            interrupt = self._rng.choice((self._faults.restart, self._faults.pause))
            self._world.scheduler.soon(partial(interrupt, leader))

    def _advance(self, version: int) -> None:
        """Deploy a version on one more node, and call `Group.upgrade` on a random one."""
        behind = [node for node in self._world.nodes if node.running_version < version]
        if behind:
            self._deploy(self._rng.choice(behind), version)
        node = self._world.random_node()
        if node is not None and node.group is not None and node.is_serving:
            node.spawn(partial(self._upgrade, node, node.group))

    def _deploy(self, node: SimNode, version: int) -> None:
        self._world.trace(f"{node.name} gets code of version {version}")
        node.code_version = version
        self._faults.restart(node)

    async def _upgrade(self, node: SimNode, group: Group[Any, Any, Any]) -> None:
        with suppress(MosaikError):
            version = await group.upgrade()
            committed = newest_record(self._world.ledger.cluster(node.cluster_id).committed).version
            self._world.require(
                version <= committed,
                Property.CONFIRMED_CHANGE,
                f"{node.name} confirmed version {version}, but version {committed} is in force",
            )

    def finish(self) -> None:
        """Deploy the newest code everywhere, and require that its version comes into force."""
        world = self._world
        deadline = world.now + _FINISH_TIMEOUT
        while lagging := [node.name for node in world.nodes if not _is_upgraded(node)]:
            if world.now > deadline:
                world.ledger.fail(Property.LIVENESS, f"{lagging} did not reach the newest version")
                return
            self._advance(NEWEST_VERSION)
            world.run_for(_POLL_SECONDS)
            if world.scenario.is_volatile:
                self._hand_over()

    def _hand_over(self) -> None:
        """Restart an old node of a healthy volatile group. The budget may never allow its crash."""
        nodes = self._world.nodes
        old = next((node for node in nodes if node.running_version < NEWEST_VERSION), None)
        if old is None or old.group is None or not all(map(_is_settled, nodes)):
            return
        old.code_version, old.closing = NEWEST_VERSION, True
        old.spawn(old.group.close)
        self._world.run_for(_CLOSE_SECONDS)
        old.crash(persist_write=True)
        old.start()
        self._world.run_for(_CLOSE_SECONDS)


def _is_settled(node: SimNode) -> bool:
    view = node.core.view if node.core is not None else None
    return view is not None and view.online and view.commit_index == view.last_index > 0


def _is_upgraded(node: SimNode) -> bool:
    return node.group is not None and node.group.machine_version == NEWEST_VERSION
