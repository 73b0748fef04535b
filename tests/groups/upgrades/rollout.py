"""A simulated group with clients, whose members move to the next release one by one."""

import asyncio
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

from mosaik.errors import AdditionNotInForce
from tests.client.processes import ClientProcess, Clients, with_clients
from tests.coordination.cluster import Cluster
from tests.groups.upgrades.shop import EDITS, SOURCE
from tests.machines.schema.calls.support import release
from tests.simulation.world.node import SimNode

OLD, NEW = release(SOURCE), release(SOURCE, *EDITS)

#: Seconds. The timer takes 60 of log time, which runs 1% slower if a new leader's clock is behind.
UNTIL_TIMER = 61


class Rollout:
    """A group that starts with one release. Its members keep their places in ``nodes``."""

    def __init__(self, cluster: Cluster, clients: Clients, next_release: list[Any]) -> None:
        self.cluster, self._clients, self._next_release = cluster, clients, next_release
        self.nodes = [cluster.leader, *cluster.followers]

    def deploy(self, module: Any, *nodes: SimNode, leader: SimNode | None = None) -> None:
        cluster, self._next_release[0] = self.cluster, module
        for node in nodes:
            cluster.restart(node)
            cluster.run_for(2)
        if leader is not None and (current := cluster.leader) is not leader:
            cluster.run(current, cluster.group(current).transfer_leadership(leader.peer_id))
            cluster.run_for(0.5)
        assert leader in (None, cluster.leader)

    def client(self, module: Any) -> ClientProcess:
        return self._clients.new(self.cluster.leader, machine=module.Shop)

    def execute(
        self, caller: SimNode | ClientProcess, *commands: Any, key: str | None = None
    ) -> list[Any]:
        """Submit commands together, and return the result or the error of each."""

        async def run(target: Any) -> list[Any]:
            pending = [target.execute(each, idempotency_key=key) for each in commands]
            outcomes = await asyncio.gather(*pending, return_exceptions=True)
            return [getattr(each, "result", each) for each in outcomes]

        if isinstance(caller, ClientProcess):
            return caller.run(run)
        return self.cluster.run(caller, run(self.cluster.group(caller)))

    def calls(self) -> Any:
        return self.client(OLD).run(lambda client: client.query(OLD.Shop.everything()))


@contextmanager
def rollout(first: Any = OLD) -> Generator[Rollout]:
    next_release = [first]
    with with_clients(lambda: next_release[0].Shop()) as (cluster, clients):
        yield Rollout(cluster, clients, next_release)


def assert_refused(outcome: object, name: str) -> None:
    assert isinstance(outcome, AdditionNotInForce), outcome
    assert name in str(outcome)
