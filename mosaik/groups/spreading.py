"""The spreading of many groups' leaders over the nodes.

Theory of operation
-------------------
The node that starts first, or survives longest, would lead nearly all groups. So each group has a
*preferred leader*: among its least reluctant connected voters, the one with the highest hash of group id
and peer id (rendezvous hashing). All nodes agree on it without a message, and a node that leaves or
returns changes it only for that node's share of the groups.

A node with many groups regularly looks at those that it leads, and transfers a few at a time to their
preferred leaders. A failed transfer holds commands for an election timeout, so the target must

* have been preferred for a while, over the same bond. That delay doubles with each move of the group, so
  a node that keeps crashing, or losing its leadership, is soon left out;
* say, just before the transfer, that it is healthy, is not closing, and has applied what was committed
  one round earlier.

A leader that an application or operator has chosen is *pinned* (`mosaik.consensus.raft.transfer`) and
stays. A move is an ordinary leadership transfer, so nothing here affects safety.
"""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from hashlib import blake2s
from math import inf
from typing import Final
from weakref import WeakKeyDictionary

from mosaik.consensus import TransferLeadership
from mosaik.errors import MosaikError
from mosaik.groups.bonds.bond import Bond
from mosaik.groups.bonds.wire import StatusReply
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.primitives.ids import Digest

#: A node with fewer groups moves no leaders.
MIN_GROUPS: Final = 16
#: Seconds between two rounds over the node's groups, while a move is planned and while none is.
_ROUND_INTERVAL: Final = 2.0
_IDLE_INTERVAL: Final = 8.0
#: The most transfers at one time, and the seconds between two such lots.
_MAX_TRANSFERS: Final = 8
_TRANSFER_PAUSE: Final = 0.1
#: Seconds before a group's first move, and the limit to which that delay doubles.
_MIN_DELAY: Final = 3.0
_MAX_DELAY: Final = 300.0
#: Seconds without a move after which the delay starts again at its minimum.
_DELAY_RESET_AFTER: Final = 2 * _MAX_DELAY


def preferred_leader(group_id: bytes, reluctances: dict[bytes, int]) -> bytes:
    """Return the peer that should lead a group, given the reluctance of each candidate."""
    return min(reluctances, key=lambda peer: (reluctances[peer], blake2s(group_id + peer).digest()))


@dataclass(slots=True)
class _Plan:
    """A group's next move: over the bond with the id ``target``, after ``delay`` seconds.

    ``commit_index`` is the leader's in the latest round, and ``required_index`` in the one before.
    """

    delay: float
    moved_at: float
    target: Digest | None = None
    preferred_since: float = inf
    commit_index: int = 0
    required_index: int = 0


class LeaderSpreader:
    """Moves the leadership of a node's ``groups`` to their preferred leaders."""

    def __init__(self, groups: Callable[[], Collection[RunningGroup]]) -> None:
        self._groups = groups
        self._plans = WeakKeyDictionary[RunningGroup, _Plan]()
        self._task: asyncio.Task[None] | None = None

    def on_joined(self) -> None:
        if self._task is None and len(self._groups()) >= MIN_GROUPS:
            self._task = asyncio.create_task(self._run(), name="mosaik leader spreading")

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        while len(self._groups()) >= MIN_GROUPS:
            now = asyncio.get_running_loop().time()
            due = [running for running in self._groups() if self._is_due(running, now)]
            for start in range(0, len(due), _MAX_TRANSFERS):
                await asyncio.gather(*map(self._move, due[start : start + _MAX_TRANSFERS]))
                await asyncio.sleep(_TRANSFER_PAUSE)
            has_plans = any(plan.target for plan in self._plans.values())
            await asyncio.sleep(_ROUND_INTERVAL if has_plans else _IDLE_INTERVAL)
        self._task = None

    def _is_due(self, running: RunningGroup, now: float) -> bool:
        """Update the plan for a group, and return True if it is time for its move."""
        target, plan = _target(running), self._plans.get(running)
        if target is None or running.view is None:
            if plan is not None:
                plan.target = None
            return False
        if plan is None or now > plan.moved_at + _DELAY_RESET_AFTER:
            plan = self._plans[running] = _Plan(_MIN_DELAY, moved_at=now)
        plan.required_index, plan.commit_index = plan.commit_index, running.view.commit_index
        if plan.target != target.id:
            plan.target, plan.preferred_since = target.id, now
        return now >= plan.preferred_since + plan.delay

    async def _move(self, running: RunningGroup) -> None:
        # No task is held up for a target that is not ready. After the wait, it must still be.
        if running.host.leader.task_runner is None or await self._ready_target(running):
            async with running.task_drain.before_transfer():
                if (target := await self._ready_target(running)) is not None:
                    await self._transfer(running, target)

    async def _ready_target(self, running: RunningGroup) -> Bond | None:
        plan, statuses = self._plans[running], running.mesh.statuses
        await statuses.refresh()
        target = _target(running)
        if target is None or target.id != plan.target:
            return None
        return target if _is_ready(statuses.recent(target.remote), plan.required_index) else None

    async def _transfer(self, running: RunningGroup, target: Bond) -> None:
        plan = self._plans[running]
        plan.target, plan.delay = None, min(2 * plan.delay, _MAX_DELAY)
        plan.moved_at = asyncio.get_running_loop().time()
        # After a failure, a later round tries again.
        with suppress(MosaikError, TimeoutError):
            async with asyncio.timeout(running.leader_timeout):
                await running.requests.change(partial(TransferLeadership, peer=target.remote))


def _target(running: RunningGroup) -> Bond | None:
    """Return the bond with the preferred leader, if this node leads the group and should not."""
    core = running.port.core
    if core is None or running.closing or not core.may_move_leader:
        return None
    return running.bonds.get(preferred_leader(running.config.group_id, core.reluctances()))


def _is_ready(status: StatusReply | None, required_index: int) -> bool:
    if status is None or status.draining or status.applied < required_index:
        return False
    # Unserved logs belong to other groups.
    return all(code == "unserved_logs" for code in status.problems)
