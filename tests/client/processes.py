"""Clients that run as processes of their own in a simulated cluster."""

import asyncio
from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import contextmanager
from typing import Any

from mosaik import Client, Digest
from mosaik.machines import Counter, StateMachine
from mosaik.primitives.peer import SecretKey
from mosaik.replica.sessions.session_table import Session
from tests.coordination.cluster import Cluster, simulated
from tests.simulation.world.loop import VirtualLoop
from tests.simulation.world.network import SimTransport, address_of
from tests.simulation.world.node import GROUP_KEY, NETWORK_ID, SimNode
from tests.simulation.world.patches import EPOCH_MS
from tests.support.probes import applier_of

AnyClient = Client[Any, Any, Any]
MachineFactory = Callable[[], StateMachine[Any, Any, Any]]


class ClientProcess:
    """A client with its own event loop."""

    def __init__(
        self, cluster: Cluster, via: Sequence[SimNode], machine: MachineFactory, **options: Any
    ) -> None:
        world = cluster.world
        self.cluster = cluster
        self.loop = VirtualLoop(world.scheduler, self, on_error=world.report_error)  # type: ignore[abstract]
        self.loop.wall_offset_ms = EPOCH_MS

        def transport(secret: SecretKey, network: Digest) -> SimTransport:
            return SimTransport(world.network, self.loop, secret.peer)

        options.setdefault("bootstrap", [address_of(node.peer_id) for node in via])
        self.client: AnyClient = Client(
            NETWORK_ID,
            key=GROUP_KEY,
            machine=machine(),
            transport=transport,
            **options,
        )

    def start[T](self, work: Callable[[AnyClient], Awaitable[T]]) -> asyncio.Task[T]:
        async def run() -> T:
            return await work(self.client)

        with self.loop.as_running():
            return self.loop.create_task(run())

    def run[T](self, work: Callable[[AnyClient], Awaitable[T]]) -> T:
        return self.cluster.finish(self.start(work))

    def cut_off(self, *nodes: SimNode) -> Callable[[], None]:
        """Separate the client from nodes, and return the function that reconnects it."""
        peers = [node.peer_id for node in nodes]
        return self.cluster.world.network.partition([self.client.peer], peers, one_way=False)

    def kill(self) -> None:
        self.loop.kill()
        self.client._is_closed = True


class Clients:
    """A cluster, and the factory of its clients."""

    def __init__(self, cluster: Cluster, machine: MachineFactory) -> None:
        self.cluster = cluster
        self.processes: list[ClientProcess] = []
        self._machine = machine

    def new(
        self, *via: SimNode, machine: MachineFactory | None = None, **options: Any
    ) -> ClientProcess:
        """Create a client that bootstraps from the given nodes, by default from all."""
        nodes = via or self.cluster.nodes
        self.processes.append(
            ClientProcess(self.cluster, nodes, machine or self._machine, **options)
        )
        return self.processes[-1]

    def cached_results(self, node: SimNode) -> int:
        rows = applier_of(self.cluster.group(node)).sessions.export().rows
        return sum(len(row.results) for row in rows if isinstance(row, Session))


@contextmanager
def with_clients(
    machine: MachineFactory = Counter, *, seed: int = 1, snapshot_entries: int = 0
) -> Generator[tuple[Cluster, Clients]]:
    with simulated(machine, seed=seed, snapshot_entries=snapshot_entries) as cluster:
        clients = Clients(cluster, machine)
        try:
            yield cluster, clients
        finally:
            for process in clients.processes:
                process.kill()
