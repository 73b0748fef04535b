"""A simulated operator who deploys newer code, one node at a time, and sometimes rolls it back.

The restarts are the injector's own crashes and shutdowns, and they overlap with all other faults. A
rollback can therefore race with an activation. The node must then stop, and gets the newer code again.

The releases of a `Map` are its versions. Those of a `Machine` are drawn: each may raise the version, make
additions, remove some of them again and edit the defaults. One may overtake another.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from mosaik.errors import MosaikError
from mosaik.groups import Group
from tests.simulation.checks import Property
from tests.simulation.checks.release import (
    ALL_ADDITIONS,
    DEFAULTS,
    REMOVABLE,
    Addition,
    Release,
    release_of,
)
from tests.simulation.checks.versions import NEWEST_VERSION, newest_spec, release_in_force
from tests.simulation.faults.injector import FaultInjector
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World
from tests.support.probes import applier_of

__all__ = ["Rollout"]

# All times are in virtual seconds.
_MEAN_STEP_SECONDS: Final = 1.5
#: A `Machine` has more releases. It takes this many times as many steps, with as many rollbacks.
_MACHINE_PACE: Final = 3
_POLL_SECONDS: Final = 1.0
#: Time for a node to leave its group, or to join it again.
_CLOSE_SECONDS: Final = 6.0
#: Time to put a release in force once the faults have stopped.
_FINISH_TIMEOUT: Final = 150.0
#: The fraction of steps that roll a node back, if one runs code that is newer than what is in force.
_ROLLBACK_RATE: Final = 0.15
#: The fraction of steps in which another release of a `Machine` overtakes the one that is being deployed.
_OVERTAKE_RATE: Final = 0.04
#: The same once every node has had a release with a removal, which a row or a timer may block for good.
_GIVE_UP_RATE: Final = 0.15
#: The chance of each addition in the first release of a `Machine`, and of each kind of change in a later one.
_FIRST_ADDITION_RATE: Final = 0.15
_CHANGE_RATE: Final = 0.45
#: The fraction of the parts of a `Machine`'s migration after which the leader is interrupted.
_INTERRUPT_RATE: Final = 0.05


class Rollout:
    """The deployments of a scenario with upgrades."""

    def __init__(self, world: World, faults: FaultInjector) -> None:
        self._world: Final = world
        self._faults: Final = faults
        self._rng: Final = world.rng
        self._pace: Final = _MACHINE_PACE if world.scenario.machine else 1
        self._target = Release()
        world.on_migration_part = self._on_migration_part

    def draw_first_release(self) -> Release:
        """Return the code of the initial nodes."""
        scenario = self._world.scenario
        if scenario.upgrades:
            self._target = Release(self._rng.choice((1, 1, 1, 1, 2)))
        if scenario.machine:
            additions = self._draw_additions(1.0 if scenario.removals else _FIRST_ADDITION_RATE)
            self._target = self._target._replace(additions=additions)
        return self._target

    def start(self) -> None:
        """Deploy at random intervals for as long as faults are injected."""
        delay = self._world.draw_fault_delay(_MEAN_STEP_SECONDS / self._pace)
        self._world.scheduler.after(delay, self._step)

    def _step(self) -> None:
        if not self._faults.active:
            return
        self._deploy_next()
        self.start()

    def _deploy_next(self) -> None:
        world, in_force = self._world, release_in_force(self._world.ledger)
        is_bootstrapped = any(each.bootstrapped for each in world.ledger.clusters.values())
        if world.scenario.is_volatile and not is_bootstrapped:
            return  # Voters whose code the first spec refuses would lose their logs, beyond the budget.
        ahead = [node for node in world.nodes if not in_force.covers(node.release)]
        if ahead and self._rng.random() < _ROLLBACK_RATE / self._pace:
            world.ledger.counts["rollbacks"] += 1
            self._deploy(self._rng.choice(ahead), in_force)
        elif world.scenario.machine:
            self._choose_target(in_force)
            self._advance(self._target)
        elif in_force.version < NEWEST_VERSION:
            self._advance(Release(in_force.version + 1))

    def _choose_target(self, in_force: Release) -> None:
        """Draw the next release of a `Machine`, if the last one is done, is refused or is overtaken."""
        rng, target = self._rng, self._target
        is_done = in_force.covers(target) and target.covers(in_force) and not self._behind(target)
        may_be_blocked = not target.covers(in_force) and all(
            target in self._world.ledger.releases[node.peer] for node in self._world.nodes
        )
        rate = _GIVE_UP_RATE if may_be_blocked else _OVERTAKE_RATE
        if target.fits(in_force) and not is_done and rng.random() >= rate:
            return
        version = min(in_force.version + (rng.random() < _CHANGE_RATE), NEWEST_VERSION)
        removed = self._draw_additions(_CHANGE_RATE) & REMOVABLE
        kept = in_force.without(Addition.MEMBER if self._world.scenario.removals else removed)
        added = self._draw_additions(_CHANGE_RATE) & ~in_force.additions
        default = rng.choice(DEFAULTS) if rng.random() < _CHANGE_RATE else target.default
        self._target = Release(version, kept.additions | added, default)
        is_rival = not any(it.covers(target) for it in (in_force, self._target))
        self._world.ledger.counts["releases overtaken"] += is_rival

    def _draw_additions(self, rate: float) -> Addition:
        return Addition(sum(each.value for each in ALL_ADDITIONS if self._rng.random() < rate))

    def _on_migration_part(self) -> None:
        """Often restart or pause the leader between the parts. Random faults would rarely fall there."""
        leader = self._world.random_leader()
        if leader is not None and self._faults.active and self._rng.random() < _INTERRUPT_RATE:
            interrupt = self._rng.choice((self._faults.restart, self._faults.pause))
            self._world.scheduler.soon(partial(interrupt, leader))

    def _behind(self, release: Release) -> list[SimNode]:
        return [node for node in self._world.nodes if node.running_release != release]

    def _advance(self, release: Release, *, calls_upgrade: bool = True) -> None:
        """Deploy a release on one more node, and call `Group.upgrade` on a random one."""
        if behind := self._behind(release):
            self._deploy(self._rng.choice(behind), release)
        node = self._world.random_node()
        if calls_upgrade and node is not None and node.group is not None and node.is_serving:
            node.spawn(partial(self._upgrade, node, node.group))

    def _deploy(self, node: SimNode, release: Release) -> None:
        self._world.trace(f"{node.name} gets code of {release}, default {release.default}")
        node.release = release
        self._faults.restart(node)

    async def _upgrade(self, node: SimNode, group: Group[Any, Any, Any]) -> None:
        with suppress(MosaikError):
            confirmed = node.running_release._replace(version=await group.upgrade())
            spec = newest_spec(self._world.ledger.cluster(node.cluster_id).committed)
            self._world.require(
                release_of(spec).covers(confirmed.without(Addition.COMMAND)),
                Property.CONFIRMED_CHANGE,
                f"{node.name} confirmed {confirmed}, but {release_of(spec)} is in force",
            )

    def finish(self) -> None:
        """Deploy the newest code everywhere, and require that it comes into force.

        A `Machine` first gets all additions without a version. With ``auto_upgrade``, that needs no call.
        """
        newest = Release(NEWEST_VERSION)
        if self._world.scenario.machine:
            complete = self._target._replace(version=1, additions=ALL_ADDITIONS)
            self._require_in_force(
                complete, lambda: not all(it.auto_upgrade for it in self._world.nodes)
            )
            newest = complete.union(newest)
        self._require_in_force(newest, lambda: True)

    def _require_in_force(self, oldest: Release, needs_call: Callable[[], bool]) -> None:
        """Deploy a release, or that with the version in force if that is higher, until it is in force."""
        world = self._world
        deadline = world.now + _FINISH_TIMEOUT
        while True:
            release = oldest.union(release_in_force(world.ledger))
            lagging = [node.name for node in world.nodes if not _has_reached(node, release)]
            if not lagging:
                return
            if world.now > deadline:
                world.ledger.fail(Property.LIVENESS, f"{lagging} did not reach {release}")
                return
            self._advance(release, calls_upgrade=needs_call())
            world.run_for(_POLL_SECONDS)
            if world.scenario.is_volatile:
                self._hand_over(release)

    def _hand_over(self, release: Release) -> None:
        """Restart an old node of a healthy volatile group. The budget may never allow its crash."""
        old = next(iter(self._behind(release)), None)
        if old is None or old.group is None or not all(map(_is_settled, self._world.nodes)):
            return
        old.release, old.closing = release, True
        old.spawn(old.group.close)
        self._world.run_for(_CLOSE_SECONDS)
        old.crash(persist_write=True)
        old.start()
        self._world.run_for(_CLOSE_SECONDS)


def _is_settled(node: SimNode) -> bool:
    view = node.core.view if node.core is not None else None
    return view is not None and view.online and view.commit_index == view.last_index > 0


def _has_reached(node: SimNode, release: Release) -> bool:
    if node.group is None or node.group.machine_version != release.version:
        return False
    spec = applier_of(node.group).machine_spec  # pyright: ignore[reportPrivateUsage]  # no public equivalent
    return node.running_release == release and release_of(spec).covers(release)
