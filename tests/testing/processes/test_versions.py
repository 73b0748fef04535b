"""Clusters whose nodes run different versions, and requests that hold models and unions."""

from __future__ import annotations

from dataclasses import make_dataclass
from pathlib import Path
from typing import Any

import pytest

from mosaik.errors import ConfigError
from mosaik.machines import ApplyContext
from mosaik.primitives.position import Cursor
from mosaik.testing import Cluster, ProcessEnded, RequestFailed, assert_replicas_agree
from mosaik.testing.checks.agreement import first_difference
from mosaik.testing.checks.apply_trace import read_traces, trace_machine
from tests.testing.processes.shop import Basket, Buy, Item, Sell, Stock, StockV2

SHOP = "tests.testing.processes.shop"
V1, V2 = f"{SHOP}:Stock", f"{SHOP}:StockV2"
OPTIONS: dict[str, Any] = {
    "consensus": {"bootstrap_delay": 0.1, "auto_upgrade": False, "query_timeout": 10},
    "path": [Path(__file__).parents[3]],
}


def context(index: int, version: int) -> ApplyContext:
    return ApplyContext(Cursor(1, index), 0, bytes(32), 0, version)


def test_cluster_refuses_a_wrong_number_of_machines(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="2 machines were given for 3 nodes"):
        Cluster(tmp_path, machine=[V1, V2])


def test_traces_are_compared_within_a_version_and_not_across_a_migration(tmp_path: Path) -> None:
    for name in ("old", "new", "restored", "wrong"):
        (tmp_path / name).mkdir()
    old = trace_machine(Stock(), tmp_path / "old")
    new, restored, wrong = (
        trace_machine(StockV2(), tmp_path / name) for name in ("new", "restored", "wrong")
    )
    for machine, item in (old, "bolt"), (new, "bolt"), (wrong, "nut"):
        add = Stock.add if machine is old else StockV2.add
        machine.apply(add(Item(name=item)), context(1, version=1))
    new.migrate(2)
    restored.restore(new.snapshot())
    for machine in new, restored:
        machine.apply(StockV2.add(Item(name="nut")), context(3, version=2))
    for machine in old, new, restored, wrong:
        machine.reset()  # closes the trace

    traces = {path.name: read_traces(path)[-1] for path in tmp_path.iterdir()}
    assert "states differ in items" in str(first_difference(traces))
    del traces["wrong"]
    assert first_difference(traces) is None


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
