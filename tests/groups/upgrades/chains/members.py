"""Three simulated members, each of which starts with the release that was deployed to it."""

from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from mosaik import ConsensusConfig
from mosaik.machines import StateMachine
from tests.client.processes import ClientProcess
from tests.coordination.cluster import Cluster
from tests.groups.upgrades.chains.application import Application
from tests.simulation.checks.release import Release
from tests.simulation.world.node import SimNode
from tests.support.probes import machine_host_of, replica_of


class Member(SimNode):
    """A durable voter.

    Attributes:
        application: The code of the running process, or else of the next one.
        failure: Why the group has terminated in the running process.
    """

    application: Application
    failure: BaseException | None = None

    @property
    def proposal(self) -> object:
        """The last record that the process has proposed as a leader, or None."""
        return self.group and machine_host_of(self.group).activation._proposal

    def start(self) -> None:
        self.failure = None
        super().start()

    def _create_machine(self) -> StateMachine[Any, Any, Any]:
        # The simulator's monitor compares each activated version with those that were started.
        self._context.ledger.releases[self.peer].add(Release(self.application.release.version))
        machine: StateMachine[Any, Any, Any] = self.application.shop()
        return machine

    def _consensus_config(self) -> ConsensusConfig:
        auto_upgrade = self.application.release.auto_upgrade
        return replace(super()._consensus_config(), auto_upgrade=auto_upgrade)

    def _on_terminated(self, loop: Any, _: object) -> None:
        if self.loop is loop and self.group is not None:
            self.terminated = True
            self.failure = replica_of(self.group).terminated().__cause__


class OldClient(ClientProcess):
    """A client that keeps its release while the members change theirs."""

    name = "the client"

    def __init__(self, cluster: Cluster, application: Application) -> None:
        super().__init__(cluster, cluster.nodes, application.shop)
        self.application = application


Caller = Member | OldClient


@contextmanager
def three_members(
    application: Application, seed: int, snapshot_entries: int
) -> Generator[tuple[Cluster, list[Member]]]:
    """Start the members of a new group."""
    cluster = Cluster(seed, snapshot_entries)
    world = cluster.world
    with world.activate():
        assert world._directory is not None
        members = [Member(world, cluster, f"n{each}", world._directory) for each in (1, 2, 3)]
        world.nodes.extend(members)
        for member in members:
            member.application = application
            member.start()
        yield cluster, members
