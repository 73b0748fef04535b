"""The first weak query of each process, which must not see a state that is still being loaded.

`SimDisk.loaded` has the least index that the query may show. It is the index at which the member first caught
up, and rises to each commit that a loaded member has known for `_SECONDS` while its disk was healthy.
"""

import asyncio
from contextlib import suppress
from typing import Any, Final

from mosaik import Consistency, Group
from mosaik.errors import ClusterLost, GroupTerminated, QueryOffline, VersionNotInForce
from tests.simulation.checks import Property
from tests.simulation.workload.readers import strong_query
from tests.simulation.world.disk import NORMAL_COMMIT_SECONDS, SimDisk
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["check_loading"]

#: The virtual seconds after which a member must remember a commit, and the steps in which they are counted.
_SECONDS, _STEPS = 1.5, 3
_RETRY_SECONDS: Final = 0.01


def check_loading(world: World, node: SimNode, group: Group[Any, Any, Any]) -> None:
    """Start the query in a process that has just joined, and then follow what it must remember."""
    node.spawn(lambda: _query(world, node, group))


async def _query(world: World, node: SimNode, group: Group[Any, Any, Any]) -> None:
    query, floors = strong_query(world.scenario, node.running_release), dict(node.disk.loaded)
    try:
        with suppress(GroupTerminated, ClusterLost, VersionNotInForce):
            index: int | None = None
            while index is None:
                try:
                    index = int((await group.query_at(query, Consistency.WEAK)).state_position)
                except QueryOffline:
                    await asyncio.sleep(_RETRY_SECONDS)
            if node.applied_index >= index:  # Otherwise the member has left that cluster since.
                _check(world, node, index, (node.disk.loaded | floors).get(node.cluster_id))
            await _follow_commits(node)
    except Exception as error:  # reported as a violation
        world.report_error(error, f"the first weak query at {node.name}")


def _check(world: World, node: SimNode, index: int, floor: int | None) -> None:
    committed = len(world.ledger.cluster(node.cluster_id).committed)
    world.require(
        floor is not None and floor <= index <= committed,
        Property.LOADED_READ,
        f"{node.name} ran a weak query at index {index}. It had loaded up to {floor}, and {committed} is "
        "committed",
    )
    if node.core is not None and node.core.view.commit_index < index:
        world.ledger.counts["weak reads from a hint"] += 1


def _is_healthy(disk: SimDisk) -> bool:
    is_fast = disk.commit_seconds == NORMAL_COMMIT_SECONDS and not disk.seconds_per_byte
    return is_fast and not disk.full and disk.sync_failure is None


async def _follow_commits(node: SimNode) -> None:
    while not node.terminated:
        core, disk = node.core, node.disk
        view, is_due = None if core is None else core.view, _is_healthy(disk)
        for _ in range(_STEPS):  # A pause of the process takes only one of them.
            await asyncio.sleep(_SECONDS / _STEPS)
            is_due = is_due and _is_healthy(disk)
        is_open = node.core is core and node.live_store is not None and not node.live_store.closed
        if is_due and is_open and view is not None and view.cluster_id in disk.loaded:
            index = min(view.applicable_index, node.applied_index)
            disk.loaded[view.cluster_id] = max(disk.loaded[view.cluster_id], index)
