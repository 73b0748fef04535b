"""The additional workload of `Scenario.witnesses`: a worker on each host, as under ``mosaik node --``.

A worker is a process with a real `Client`, which reads the files of its host's member. It only runs strong
queries, some of which overlap. It outlives a crash of the member, and for a while even the member's move to
another host. No partition affects it, so it reaches a leader that has been deposed.
"""

import asyncio
from functools import partial
from typing import Any, Final

from mosaik.client import Client
from mosaik.errors import MosaikError
from tests.simulation.checks import Property
from tests.simulation.faults.injector import FaultInjector
from tests.simulation.workload.readers import strong_query
from tests.simulation.world.client import SimClient
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World

__all__ = ["Workers"]

#: The mean virtual seconds between two queries of a worker. Each query draws one.
_GAPS: Final = (0.0, 0.003, 0.1, 0.5, 1.5)
#: The fraction of queries that are sent although the member is paused. A worker that waits in vain moves
#: to another member, and would miss the moment at which a deposed leader resumes.
_PAUSED_MEMBER_RATE: Final = 0.1
#: The virtual seconds for which a worker runs on after its member has moved.
_ORPHAN_SECONDS: Final = 8.0
_POLL_SECONDS: Final = 0.5


class Workers:
    """Runs the workers for as long as there are faults."""

    def __init__(self, world: World, faults: FaultInjector) -> None:
        self._world: Final = world
        self._faults: Final = faults
        #: The worker on each node's current host.
        self._beside: Final[dict[SimNode, SimClient]] = {}
        self._clients: Final[dict[SimClient, Client[Any, Any, Any]]] = {}

    def start(self) -> None:
        """Start a worker on each host that has none, now and whenever one appears."""
        self._world.on_deposed_leader_resumed = self._read_everywhere
        self._follow_hosts()

    def _follow_hosts(self) -> None:
        world = self._world
        if not self._faults.active:
            for each in world.workers:
                each.crash()
            return
        for node in world.running_nodes():
            worker = self._beside.get(node)
            if worker is None or worker.witness_files is not node.witness_files:
                if worker is not None:
                    world.scheduler.after(_ORPHAN_SECONDS, worker.crash)
                self._start_worker(node)
        world.scheduler.after(_POLL_SECONDS, self._follow_hosts)

    def _start_worker(self, node: SimNode) -> None:
        world = self._world
        worker = SimClient(world, f"w{len(world.workers) + 1}@{node.name}", self._run)
        worker.release, worker.witness_files = node.running_release, node.witness_files
        self._beside[node] = worker
        world.workers.append(worker)
        worker.start()

    async def _run(self, worker: SimClient, client: Client[Any, Any, Any]) -> None:
        self._clients[worker] = client
        world = self._world
        while True:
            paused = [it.peer for it in world.nodes if it.loop is not None and it.loop.is_paused]
            if client.member not in paused or world.rng.random() < _PAUSED_MEMBER_RATE:
                self._read(worker)
            await asyncio.sleep(world.rng.expovariate(1) * world.rng.choice(_GAPS))

    def _read_everywhere(self) -> None:
        for worker in self._clients:
            if worker.loop is not None:
                # The first frame finds that its file is withdrawn, and the second has the newer term.
                worker.loop.call_soon(self._read, worker)
                worker.loop.call_later(0.001, self._read, worker)

    def _read(self, worker: SimClient) -> None:
        world = self._world
        committed = {key: len(each.committed) for key, each in world.ledger.clusters.items()}
        try:
            call = self._clients[worker].query_at(strong_query(world.scenario, worker.release))
        except MosaikError:
            return
        call.add_done_callback(partial(self._check, worker, committed))

    def _check(
        self, worker: SimClient, committed: dict[bytes, int], call: asyncio.Future[Any]
    ) -> None:
        if isinstance(call.exception(), MosaikError):
            return
        index = int(call.result().state_position)
        before = committed.get(self._clients[worker]._cluster.value, 0)  # pyright: ignore[reportPrivateUsage]  # no public equivalent
        self._world.ledger.counts["reads of workers"] += 1
        self._world.require(
            index >= before,
            Property.READ_LINEARIZABLE,
            f"{worker.name} got the state at index {index}, although {before} was committed before",
        )
