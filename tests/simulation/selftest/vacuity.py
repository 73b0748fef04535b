"""Support for checking that the client history of a run could have revealed a bug."""

from dataclasses import replace
from typing import TextIO

from mosaik.testing.linearizability import Operation
from tests.simulation import Scenario, Simulation
from tests.simulation.world.node import SimNode
from tests.testing.linearizability.kinds import is_exchange, is_read
from tests.testing.linearizability.stale import assert_linearizable_and_stale_read_caught
from tests.testing.linearizability.vacuity import assert_not_vacuous

__all__ = ["LeaderTrackingSimulation", "busier", "workload_operations"]


def busier(scenario: Scenario) -> Scenario:
    """Return the scenario with more clients and more leader changes.

    The clients are also faster, because an exchange succeeds only if its key was not written since
    the client last read it.
    """
    faults = {**scenario.faults, "isolate leader": 4.0}
    return replace(scenario, clients=6, think_seconds=0.05, faults=faults)


def workload_operations(simulation: Simulation) -> list[Operation]:
    """Return the history without the final reads, which all start at the same time."""
    first = simulation.scenario.clients
    final_clients = range(first, first + len(simulation.world.nodes))
    operations = simulation.clients.history.operations()
    return [each for each in operations if each.client not in final_clients]


class LeaderTrackingSimulation(Simulation):
    """A simulation that records each period without a leader on the history's clock."""

    def __init__(
        self, seed: int, scenario: Scenario | None = None, *, trace: TextIO | None = None
    ) -> None:
        super().__init__(seed, scenario, trace=trace)
        self.leader_changes: list[tuple[float, float]] = []
        self._leader: SimNode | None = None
        #: When the last leader stepped down or crashed.
        self._leaderless_since: float | None = None
        # Every step and every crash is traced, so this hook sees every leader change.
        self.world.trace_hooks.append(self._track_leader)

    def _track_leader(self, _: str) -> None:
        history = self.clients.history
        if self._leader is not None and not self._leader.is_leader:
            self._leader, self._leaderless_since = None, history.mark()
        if self._leader is None:
            self._leader = next((node for node in self.world.nodes if node.is_leader), None)
            # The very first leader is not a change.
            if self._leader is not None and self._leaderless_since is not None:
                self.leader_changes.append((self._leaderless_since, history.mark()))

    def assert_not_vacuous(self) -> None:
        """Require that the history could have revealed a bug, and that the checker would catch one."""
        operations = workload_operations(self)
        assert_not_vacuous(
            operations, self.leader_changes, is_read=is_read, is_exchange=is_exchange
        )
        assert_linearizable_and_stale_read_caught(operations)
