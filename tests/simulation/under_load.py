"""Liveness checks that require recovery while the writes go on.

Theory of operation
-------------------
An idle group recovers however slowly its members catch up. Under load, recovery must outrun the new work.
Two checks require that, in the runs with `Scenario.recovers_under_load`:

1. After the last fault, the clients go on and the disks have a limited speed. Every member must catch up
   from wherever the faults have left it.
2. Later, callers send as many commands as the group takes, while one voter is down for a while or loses its
   disk. The leader's event loop may be busy too.

Megabytes of commands would make a run expensive. The second check scales the library's limits down instead,
and keeps their proportions. Ten commands then fill a write, and a snapshot fills many windows.
"""

import asyncio
from collections import deque
from collections.abc import Generator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final
from unittest.mock import patch

from mosaik.errors import MosaikError
from mosaik.groups import Group
from mosaik.machines import Map
from mosaik.replica.snapshots import download
from tests.simulation.checks import Property
from tests.simulation.faults.budget import FaultBudget
from tests.simulation.liveness import fault_tolerance_problem, require_convergence
from tests.simulation.world.disk import NORMAL_COMMIT_SECONDS
from tests.simulation.world.loop import VirtualLoop
from tests.simulation.world.world import World

__all__ = ["check_recovery_beside_clients", "check_recovery_under_full_load"]

# All times are in virtual seconds.
_POLL_SECONDS: Final = 0.25
#: A member has caught up if it has applied what was committed this many polls ago.
_LAG_POLLS: Final = 6
#: Time to recover after arbitrary faults, and after the failure of one voter.
_RECOVERY_TIMEOUT: Final = 60.0
_FULL_LOAD_TIMEOUT: Final = 30.0
#: The entries per second that a member must gain under full load. The group commits about twice as many.
_MIN_GAIN: Final = 20
_DOWN_SECONDS: Final = 3.0
#: A low upload rate costs more under load: the member must also catch up with what was written meanwhile.
_UPLOAD_FACTOR: Final = 3

#: The duration of a sync in the two checks. The longer one outlasts a heartbeat, but is not reported as slow.
_SYNC_SECONDS: Final = (0.02, 0.03)
_FULL_LOAD_SYNC_SECONDS: Final = (0.21, 0.22)
_SECONDS_PER_BYTE: Final = 1 / 100_000
#: The duration of one iteration of a busy event loop, and the pause between two.
_BUSY_SECONDS: Final = (0.01, 0.25)
_IDLE_SECONDS: Final = 0.0001

_LIMITS: Final = {
    "message_bytes": 500,
    "write_bytes": 1000,
    "window": 64,
    "window_bytes": 2000,
    "tail_entries": 48,
}
_DOWNLOAD_WINDOW: Final = 4
#: Together, the callers have more than two writes in flight.
_CALLERS: Final = 5
_BATCH: Final = [Map.Insert("load", value) for value in range(5)]

#: The fractions of the runs in which the voter loses its disk, and in which the leader is busy.
_WIPE_RATE: Final = 0.6
_BUSY_RATE: Final = 0.5


def check_recovery_beside_clients(world: World) -> None:
    """Require that every member catches up and gets its vote. The clients must still be active."""
    with _limited_disks(world, _SYNC_SECONDS):
        _require_recovery(world, _RECOVERY_TIMEOUT)
    world.ledger.counts["recoveries beside clients"] += 1


def check_recovery_under_full_load(world: World) -> None:
    """Fail one voter under full load, and require that the group recovers. The limits remain small."""
    require_convergence(world)
    leader = next(node for node in world.nodes if node.is_leader)
    voters = leader.configuration.voters
    followers = [node for node in world.nodes if node.replica in voters and node is not leader]
    if len(followers) < 2:
        return
    victim = world.rng.choice(followers)
    is_wiped = world.rng.random() < _WIPE_RATE and FaultBudget(world).can_lose(victim)
    is_busy = world.rng.random() < _BUSY_RATE
    world.trace(f"full load: {victim.name} fails, {is_wiped=}, {is_busy=}")
    world.set_limits(_LIMITS)
    with (
        patch.object(download, "_MIN_WINDOW", _DOWNLOAD_WINDOW),
        _limited_disks(world, _FULL_LOAD_SYNC_SECONDS),
    ):
        load = _FullLoad(world, is_busy=is_busy)
        victim.crash(persist_write=True)
        if is_wiped:
            victim.disk.wipe()
        backlog = leader.store.last - leader.store.last_pruned.index
        world.run_for(_DOWN_SECONDS)
        victim.start()
        _require_recovery(world, _FULL_LOAD_TIMEOUT + backlog / _MIN_GAIN)
        load.active = False
    world.ledger.counts["recoveries under full load"] += 1


@contextmanager
def _limited_disks(world: World, sync_seconds: tuple[float, float]) -> Generator[None]:
    for node in world.nodes:
        node.disk.commit_seconds, node.disk.seconds_per_byte = sync_seconds, _SECONDS_PER_BYTE
    yield
    for node in world.nodes:
        node.disk.commit_seconds, node.disk.seconds_per_byte = NORMAL_COMMIT_SECONDS, 0.0


def _require_recovery(world: World, timeout: float) -> None:
    """Run until the group has recovered. The timeout excludes the time that the upload rate requires."""
    uploads = (len(world.nodes) - 1) * max(node.upload_seconds for node in world.nodes)
    deadline = world.now + timeout + _UPLOAD_FACTOR * uploads
    commits = deque[int](maxlen=_LAG_POLLS + 1)
    problem = "recovery was never checked"
    while problem and world.now < deadline:
        world.run_for(_POLL_SECONDS)
        commits.append(max(len(each.committed) for each in world.ledger.clusters.values()))
        if len(commits) > _LAG_POLLS:
            problem = _recovery_problem(world, commits[0], commits[-1])
    detail = f"after {timeout:.0f} s under load: {problem}"
    world.ledger.require(not problem, Property.LIVENESS, detail)


def _recovery_problem(world: World, required: int, committed: int) -> str:
    """Return why the group has not recovered yet, or an empty string if it has."""
    if committed == required:
        return "the group commits nothing"
    for node in world.nodes:
        if node.group is None or node.core is None or node.terminated:  # A busy node may be paused.
            return f"{node.name} is not serving"
        if node.applied_index < required:
            return f"{node.name} has applied {node.applied_index} of {committed} entries"
    leaders = [node for node in world.nodes if node.is_leader]
    if len(leaders) != 1:
        return f"expected one leader, got {[node.name for node in leaders]}"
    return fault_tolerance_problem(world, leaders[0].configuration)


class _FullLoad:
    """Callers in the leader's process that write without a pause. They follow the leadership."""

    def __init__(self, world: World, *, is_busy: bool) -> None:
        self.active = True
        self._world: Final = world
        self._is_busy: Final = is_busy
        self._loop: VirtualLoop | None = None
        self._follow_leader()

    def _follow_leader(self) -> None:
        if not self.active:
            return
        self._world.scheduler.after(_POLL_SECONDS, self._follow_leader)
        for node in self._world.nodes:
            if node.loop is not None:
                # With read leases, a process starts with a clock that drifts by 5%. That is a fault too.
                node.loop.set_clock_rate(1.0)
        leader = next((node for node in self._world.nodes if node.is_leader), None)
        if leader is None or leader.loop is self._loop:
            return
        self._loop = leader.loop
        assert leader.group is not None
        for _ in range(_CALLERS):
            leader.spawn(partial(self._write, leader.group))
        if self._is_busy:
            leader.spawn(self._keep_loop_busy)

    def _runs_here(self) -> bool:
        return self.active and asyncio.get_running_loop() is self._loop

    async def _write(self, group: Group[Any, Any, Any]) -> None:
        while self._runs_here():
            try:
                await group.execute_many(_BATCH)
            except MosaikError:  # A corrupt entry from the fault phase may cost an election.
                await asyncio.sleep(_POLL_SECONDS)

    async def _keep_loop_busy(self) -> None:
        while self._runs_here():
            await asyncio.sleep(_IDLE_SECONDS)
            self._world.block(self._world.rng.uniform(*_BUSY_SECONDS), uses_cpu=True)
            await asyncio.sleep(0)  # The next pause begins only when this iteration has ended.
