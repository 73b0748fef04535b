"""Calls to a `Counter` on the nodes of a simulated cluster."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from mosaik.machines import Counter
from tests.coordination.cluster import Cluster
from tests.simulation.world.node import SimNode
from tests.support.members import AnyGroup

ADD = Counter.Increment


def start(
    cluster: Cluster, node: SimNode, call: Callable[[AnyGroup], Awaitable[Any]]
) -> asyncio.Task[Any]:
    with cluster.loop(node).as_running():
        work = call(cluster.group(node))
    return cluster.start(node, work)


def add(cluster: Cluster, node: SimNode, amount: int, **options: Any) -> asyncio.Task[Any]:
    return start(cluster, node, lambda group: group.execute(ADD(amount), **options))


def value(cluster: Cluster, node: SimNode) -> Any:
    return cluster.finish(start(cluster, node, lambda group: group.query(Counter.Value())))


def deafen(cluster: Cluster, node: SimNode) -> Callable[[], None]:
    """Let a node send but not receive, and return the function that ends this."""
    others = [each.peer_id for each in cluster.nodes if each is not node]
    return cluster.world.network.partition(others, [node.peer_id], one_way=True)
