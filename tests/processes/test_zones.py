"""Six real members in three zones are restarted in turn, and then serve through the loss of each zone.

It takes minutes, so it runs only with ``MOSAIK_TEST_ROLLING_RESTARTS``, the number of rounds.
"""

import asyncio
import os
from pathlib import Path
from typing import Final

import pytest

from mosaik import Operator
from mosaik.machines import Counter
from mosaik.testing import Cluster
from tests.platforms import needs_posix

ROUNDS: Final = int(os.environ.get("MOSAIK_TEST_ROLLING_RESTARTS", "0"))


async def wait_until_spread(cluster: Cluster) -> None:
    await cluster.wait_online()
    operator = Operator(cluster.network, bootstrap=cluster.addresses, key=cluster.key)
    async with operator, asyncio.timeout(90):
        while True:
            members = (await operator.status()).members
            votes = sorted(member.zone for member in members if member.role == "voter")
            if votes == ["a", "b", "c"] and sum(member.lag == 0 for member in members) == 6:
                return
            await asyncio.sleep(0.25)  # Members do not push their status.


@needs_posix("SIGTERM")
@pytest.mark.slow
@pytest.mark.skipif(not ROUNDS, reason="needs MOSAIK_TEST_ROLLING_RESTARTS")
@pytest.mark.timeout(300 + 200 * ROUNDS)
async def test_group_serves_without_any_one_zone_after_rolling_restarts(tmp_path: Path) -> None:
    consensus = {"bootstrap_expect": 3, "max_voters": 3}
    cluster = Cluster(tmp_path, nodes=6, machine="mosaik.machines:Counter", consensus=consensus)
    zones = dict(zip(cluster, "aabbcc", strict=True))
    for node, zone in zones.items():
        node.settings["network"]["zone"] = zone
    try:
        for nodes in (cluster.nodes[:3], cluster.nodes[3:]):  # The first voters lack a zone.
            await asyncio.gather(*(node.start() for node in nodes))
            await cluster.wait_online()
        await wait_until_spread(cluster)
        async with cluster.client() as client:
            for node in cluster.nodes * ROUNDS:
                await node.stop()
                await client.execute(Counter.Increment(1))
                await node.start()
                await node.wait_online()
            for total, lost in enumerate("abc", 6 * ROUNDS + 1):
                await wait_until_spread(cluster)
                await asyncio.gather(*(node.kill() for node in cluster if zones[node] == lost))
                assert (await client.execute(Counter.Increment(1))).result == total
                await cluster.start()
    finally:
        await cluster.kill()
