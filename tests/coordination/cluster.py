"""A group of three simulated nodes, on which a test runs coroutines in virtual time."""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from mosaik.machines import KeyValue, StateMachine
from tests.simulation.scenario import Scenario
from tests.simulation.world import client as client_module
from tests.simulation.world import node as node_module
from tests.simulation.world.loop import VirtualLoop
from tests.simulation.world.node import SimNode
from tests.simulation.world.world import World
from tests.support.members import AnyGroup


class Cluster:
    """Three voters with the simulator's timeouts: an election takes 0.7 to 1 s."""

    def __init__(self, seed: int, snapshot_entries: int, nodes: int = 3) -> None:
        scenario = Scenario(nodes=nodes, snapshot_entries=snapshot_entries, tail_entries=8)
        self.world = World(seed, scenario, self, frozenset())
        self.nodes = self.world.nodes

    @property
    def now(self) -> float:
        return self.world.now

    @property
    def leader(self) -> SimNode:
        """The leader with the highest term that is not paused. It waits for one."""
        self.run_until(lambda: any(node.is_leader and node.is_serving for node in self.nodes))
        leaders = [node for node in self.nodes if node.is_leader and node.is_serving]
        return max(leaders, key=lambda node: self.group(node).term)

    @property
    def followers(self) -> list[SimNode]:
        leader = self.leader
        return [node for node in self.nodes if node is not leader]

    def group(self, node: SimNode) -> AnyGroup:
        assert node.group is not None
        return node.group

    def loop(self, node: SimNode) -> VirtualLoop:
        assert node.loop is not None
        return node.loop

    def start[T](self, node: SimNode, work: Awaitable[T]) -> asyncio.Task[T]:
        """Start a task in a node's process."""

        async def run() -> T:
            return await work

        with self.loop(node).as_running():
            return self.loop(node).create_task(run())

    def finish[T](self, task: asyncio.Task[T]) -> T:
        """Advance time until a task is done, and return its result."""
        self.run_until(task.done)
        return task.result()

    def run[T](self, node: SimNode, work: Awaitable[T]) -> T:
        return self.finish(self.start(node, work))

    def submit(
        self, node: SimNode, command: Any, timeout: float | None = None
    ) -> asyncio.Task[Any]:
        """Start a command on a node's own loop. The task returns its result."""

        async def execute() -> Any:
            return (await self.group(node).execute(command, timeout=timeout)).result

        return self.start(node, execute())

    def execute(self, node: SimNode, command: Any, timeout: float | None = None) -> Any:
        return self.finish(self.submit(node, command, timeout))

    def run_for(self, seconds: float) -> None:
        self.world.run_for(seconds)

    def run_until(self, condition: Callable[[], object], limit: float = 60.0) -> None:
        deadline = self.now + limit
        while not condition():
            assert self.now < deadline, "the condition did not become true"
            self.world.run_for(0.005)

    def isolate(self, node: SimNode) -> Callable[[], None]:
        """Cut a node off, and return the function that reconnects it."""
        others = [other.peer_id for other in self.nodes if other is not node]
        return self.world.network.partition([node.peer_id], others, one_way=False)

    def restart(self, node: SimNode) -> None:
        node.crash()
        node.start()
        self.run_until(lambda: node.group is not None)

    async def on_joined(self, node: SimNode, group: AnyGroup) -> None:
        """Do nothing: the test starts the tasks."""

    def on_crashed(self, node: SimNode) -> None:
        """Do nothing: the test restarts nodes."""

    def on_terminated(self, node: SimNode, cause: BaseException | None) -> None:
        assert cause is None

    def on_quarantined(self, node: SimNode) -> None:
        raise AssertionError("no store is rolled back")


@contextmanager
def simulated(
    machine: Callable[[], StateMachine[Any, Any, Any]] = KeyValue,
    *,
    seed: int = 1,
    snapshot_entries: int = 0,
) -> Generator[Cluster]:
    """Run a cluster whose nodes are all online."""

    def create_machine(*_: object) -> StateMachine[Any, Any, Any]:
        return machine()

    cluster = Cluster(seed, snapshot_entries)
    with (
        patch.object(node_module, "RecordingMap", create_machine),
        patch.object(client_module, "RecordingMap", create_machine),
        cluster.world.activate(),
    ):
        for _ in range(3):
            cluster.world.add_node().start()
        cluster.run_until(lambda: all(node.group is not None for node in cluster.nodes))
        for node in cluster.nodes:
            with cluster.loop(node).as_running():
                online = cluster.group(node).when().online()
            cluster.run(node, online)
        yield cluster
