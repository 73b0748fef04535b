"""A real Prometheus scrapes three real nodes with the configuration and the rules that are shipped."""

import asyncio
import json
import re
import shutil
import subprocess
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import pytest

from mosaik.machines import Map
from mosaik.testing import Cluster, free_ports
from tests.monitoring.metrics import RULES, dashboard_queries

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("prometheus"), reason="needs prometheus"),
]

FIRING = 'ALERTS{alertname="MosaikNoLeader", alertstate="firing"}'


@contextmanager
def prometheus(directory: Path, port: int, targets: list[str]) -> Generator[None]:
    config = (RULES / "prometheus.yml").read_text().replace("5s", "1s")
    for number, target in enumerate(targets, 1):
        config = config.replace(f"node-{number}:9100", target)
    (directory / "prometheus.yml").write_text(config)
    shutil.copy(RULES / "alerts.yml", directory)
    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]
    command += [f"--web.listen-address=127.0.0.1:{port}", "--log.level=warn"]
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            yield
        finally:
            process.kill()


async def query(port: int, expression: str) -> list[dict[str, Any]]:
    def get() -> list[dict[str, Any]]:
        url = f"http://127.0.0.1:{port}/api/v1/query?{urlencode({'query': expression})}"
        with build_opener(ProxyHandler({})).open(url, timeout=20) as response:
            return list(json.load(response)["data"]["result"])

    return await asyncio.to_thread(get)


async def wait_for(port: int, expression: str) -> list[dict[str, Any]]:
    """Poll until the expression has a result."""
    async with asyncio.timeout(60):
        while True:
            with suppress(OSError):  # Prometheus is starting.
                if result := await query(port, expression):
                    return result
            await asyncio.sleep(0.25)


async def test_no_leader_alert_fires_when_two_of_three_nodes_are_killed(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, nodes=3, storage="sqlite", consensus={"bootstrap_delay": 0.5})
    port, *monitoring_ports = free_ports(4)
    targets = [f"127.0.0.1:{each}" for each in monitoring_ports]
    for node, target in zip(cluster, targets, strict=True):
        node.settings["monitoring"] = {"listen": target}
    with prometheus(tmp_path, port, targets):
        async with cluster:
            await (await cluster.leader()).execute(Map.Insert("key", "value"))
            await wait_for(port, "sum(mosaik_group_online) == 3")
            await wait_for(port, "count(mosaik_member_lag_entries == 0) == 3")
            await wait_for(port, "count(rate(mosaik_proposals_total[1m])) == 3 * 5")  # outcomes
            assert await query(port, FIRING) == []
            empty = [
                each
                for each in dashboard_queries()
                if not await query(port, re.sub(r"\$\w+", ".+", each))
            ]
            # A healthy group of a `Map` has no problems or leases, and need not have refused a bond.
            assert [each for each in empty if not re.search("problems|leases|refused", each)] == []

            for node in cluster.nodes[1:]:
                await node.kill()
            (alert,) = await wait_for(port, FIRING)
            assert (alert["metric"]["instance"], alert["metric"]["code"]) == (
                targets[0],
                "no_quorum",
            )
