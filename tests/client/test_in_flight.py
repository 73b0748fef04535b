"""A client's window stays open, and no command is taken for late, when only the latency rises.

The tests use the simulator, because it delays links and pauses processes.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from mosaik.machines import Counter
from mosaik.protocol.clients import lanes
from tests.client.processes import AnyClient, ClientProcess, with_clients
from tests.coordination.cluster import Cluster
from tests.simulation.world import patches
from tests.support.probes import dispatcher_of

ADD = Counter.Increment(1)
CALLERS = 400
Trouble = Callable[[Cluster, ClientProcess], None]


@pytest.fixture(autouse=True)
def ordinary_links(monkeypatch: pytest.MonkeyPatch) -> None:
    """With the simulator's window of a few hundred bytes, a distant link would really be the bottleneck."""
    monkeypatch.setattr(patches, "_CLIENT_WINDOW", lanes._MIN_WINDOW)


def distance(cluster: Cluster, process: ClientProcess) -> None:
    cluster.world.network.extra_delay[process.client.peer] = 0.3
    cluster.run_for(2)


def stalled_followers(cluster: Cluster, _: ClientProcess) -> None:
    """The leader cannot commit for a moment, as if the disks were slow."""
    loops = list(map(cluster.loop, cluster.followers))
    for loop in loops:
        loop.pause()
    cluster.run_for(0.5)
    for loop in loops:
        loop.resume()


def election(cluster: Cluster, _: ClientProcess) -> None:
    cluster.leader.crash()
    cluster.run_for(1)


def busy_loop(cluster: Cluster, process: ClientProcess) -> None:
    for _ in range(5):
        process.loop.pause()
        cluster.run_for(0.3)
        process.loop.resume()
        cluster.run_for(0.002)


@pytest.mark.slow
@pytest.mark.parametrize("trouble", [distance, stalled_followers, election, busy_loop])
def test_window_stays_open_when_only_the_latency_rises(trouble: Trouble) -> None:
    limits: list[int] = []

    async def call(client: AnyClient) -> None:
        for _ in range(8):
            await client.execute(ADD)
            limits.append(dispatcher_of(client)._table.sent.commands._pace.limit)

    with with_clients() as (cluster, clients):
        process = clients.new(cluster.leader)
        process.run(lambda client: client.connect())
        cluster.world.network.extra_delay[process.client.peer] = 0.02
        task = process.start(lambda client: asyncio.gather(*(call(client) for _ in range(CALLERS))))
        cluster.run_until(lambda: len(limits) > 2 * CALLERS)
        trouble(cluster, process)
        cluster.finish(task)
    assert min(limits[2 * CALLERS :]) >= CALLERS // 4
    assert limits[-1] >= CALLERS


@pytest.mark.slow
def test_one_stall_makes_no_waiting_command_late() -> None:
    def burst(client: AnyClient) -> asyncio.Future[list[Any]]:
        calls = [client.execute(ADD, timeout=2) for _ in range(1500)]
        return asyncio.gather(*calls, return_exceptions=True)

    with with_clients() as (cluster, clients):
        process = clients.new(cluster.leader)
        process.run(lambda client: client.connect())
        task = process.start(burst)
        cluster.run_until(lambda: dispatcher_of(process.client)._table.sent.commands.count)
        process.loop.pause()
        cluster.run_for(1.2)
        process.loop.resume()
        assert [each for each in cluster.finish(task) if isinstance(each, Exception)] == []
