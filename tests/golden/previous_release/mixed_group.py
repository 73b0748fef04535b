"""Start a test cluster whose nodes run different releases, and choose its leader."""

import asyncio
from collections.abc import Iterable
from contextlib import chdir, suppress
from pathlib import Path

from mosaik import Operator
from mosaik.errors import GroupError
from mosaik.testing import Cluster, ClusterNode
from tests.golden.previous_release.client import TIMEOUT


async def start(releases: Iterable[tuple[ClusterNode, Path]]) -> None:
    nodes: list[ClusterNode] = []
    for node, release in releases:
        with chdir(release):
            await node.start(timeout=TIMEOUT)
        nodes.append(node)
    for node in nodes:
        await node.wait_online(timeout=TIMEOUT)


def operator_of(cluster: Cluster) -> Operator:
    return Operator(cluster.network, bootstrap=cluster.addresses, key=cluster.key, timeout=TIMEOUT)


async def lead(cluster: Cluster, node: ClusterNode) -> None:
    async with asyncio.timeout(TIMEOUT), operator_of(cluster) as operator:
        while (await operator.status(node.address)).role != "leader":
            with suppress(GroupError):
                await operator.transfer_leadership(node.peer)
            await asyncio.sleep(0.2)
