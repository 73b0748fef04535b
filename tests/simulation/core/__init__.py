"""A fast simulator that runs the bare consensus core on simulated networks, clocks and disks."""

from tests.simulation.checks.violation import Property, Violation
from tests.simulation.core.scenario import NodePlan, Scenario
from tests.simulation.core.simulation import Simulation

__all__ = ["NodePlan", "Property", "Scenario", "Simulation", "Violation"]
