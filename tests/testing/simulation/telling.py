"""Whether the history of a simulated seed could have shown anything."""

from __future__ import annotations

from dataclasses import replace
from typing import TextIO

from mosaik.testing.linearizability import Operation, assert_not_vacuous
from mosaik.testing.simulation import Scenario, Simulation
from mosaik.testing.simulation.world.node import SimNode
from tests.testing.linearizability.kinds import is_exchange, is_read
from tests.testing.linearizability.stale import assert_linearizable_and_stale_read_caught

__all__ = ["Watched", "asked_under_load", "busier"]


def busier(scenario: Scenario) -> Scenario:
    """With more clients, and more changes of leaders for them to meet.

    They are quick, too: an exchange is done only if nobody wrote its key since its client read it.
    """
    faults = {**scenario.faults, "isolate leader": 4.0}
    return replace(scenario, clients=6, think_seconds=0.05, faults=faults)


def asked_under_load(simulation: Simulation) -> list[Operation]:
    """The clients' history without the reads at its end, which are asked all at once."""
    first = simulation.scenario.clients
    last_askers = range(first, first + len(simulation.nodes))
    operations = simulation.clients.recorded.operations()
    return [each for each in operations if each.client not in last_askers]


class Watched(Simulation):
    """Notes on the clients' clock when leaders changed: from one's end to its successor's beginning."""

    def __init__(
        self, seed: int, scenario: Scenario | None = None, *, trace: TextIO | None = None
    ) -> None:
        super().__init__(seed, scenario, trace=trace)
        self.changes: list[tuple[float, float]] = []
        self._leader: SimNode | None = None
        #: When whoever led last stepped down or crashed.
        self._ended: float | None = None

    def note(self, line: str) -> None:
        """Whatever happens is noted, and so no leader comes or goes between two notes."""
        super().note(line)
        if self._leader is not None and not self._leader.leading:
            self._leader, self._ended = None, self.clients.recorded.mark()
        if self._leader is None:
            self._leader = next((node for node in self.nodes if node.leading), None)
            # The first leader of all follows nobody.
            if self._leader is not None and self._ended is not None:
                self.changes.append((self._ended, self.clients.recorded.mark()))

    def assert_not_vacuous(self) -> None:
        """Raises `Vacuous` unless there was something to get wrong, and the checker would have seen it."""
        operations = asked_under_load(self)
        assert_not_vacuous(operations, self.changes, is_read=is_read, is_exchange=is_exchange)
        assert_linearizable_and_stale_read_caught(operations)
