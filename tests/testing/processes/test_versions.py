"""Clusters whose nodes run different versions, and requests that hold models and unions."""

from dataclasses import make_dataclass
from pathlib import Path
from typing import Any

import pytest

from mosaik.errors import ConfigError
from mosaik.testing import Cluster, ProcessEnded, RequestFailed, assert_replicas_agree
from tests.testing.processes.shop import Basket, Buy, Item, Sell, Stock, StockV2

SHOP = "tests.testing.processes.shop"
V1, V2 = f"{SHOP}:Stock", f"{SHOP}:StockV2"
OPTIONS: dict[str, Any] = {
    "consensus": {"bootstrap_delay": 0.1, "auto_upgrade": False, "query_timeout": 10},
    "path": [Path(__file__).parents[3]],
}


def test_cluster_refuses_a_wrong_number_of_machines(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="2 machines were given for 3 nodes"):
        Cluster(tmp_path, machine=[V1, V2])


@pytest.mark.slow
async def test_rolling_upgrade_of_a_mixed_cluster_migrates_every_node(tmp_path: Path) -> None:
    bolt = Item(name="bolt")
    cluster = Cluster(tmp_path, machine=[V1, V2, V2], instrumented=True, **OPTIONS)
    async with cluster:
        await cluster.wait_online()
        old, new, _ = cluster
        assert (await old.execute(StockV2.add(bolt)))[1] == bolt
        assert (await new.execute(Stock.add(bolt)))[1] == bolt
        with pytest.raises(RequestFailed, match="VersionNotInForce"):
            await new.execute(StockV2.add(bolt, amount=5))
        with pytest.raises(RequestFailed, match="amount"):
            await old.execute(StockV2.add(bolt, amount=5))

        assert await cluster.rolling_upgrade(V2) == 2
        assert [await node.query(StockV2.size(), strong=False) for node in cluster] == [2, 2, 2]
        index, _ = await old.execute(StockV2.add(bolt, amount=5))
        for node in cluster:
            await node.wait_applied(index)
            assert (await node.status())["machine_version"] == 2
        await assert_replicas_agree(cluster)

        with pytest.raises(ProcessEnded, match="version 2"):
            await old.deploy(V1)


@pytest.mark.slow
async def test_requests_and_results_keep_their_class_in_a_union(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, nodes=1, machine=f"{SHOP}:Echo", **OPTIONS)
    async with cluster:
        node = await cluster.leader()
        for trade in Buy("a"), Sell("a"), Basket(trades=[Sell("b"), Buy("b")]):
            assert (await node.execute(trade))[1] == trade
            assert await node.query(trade) == trade
        with pytest.raises(RequestFailed, match="price"):
            await node.execute(make_dataclass("Buy", [("name", str), ("price", int)])("a", 1))
