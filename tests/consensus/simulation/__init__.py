"""A fast simulator that runs the bare consensus core on simulated networks, clocks and disks."""

from __future__ import annotations

from mosaik.testing.simulation.checks.violation import Property, Violation
from tests.consensus.simulation.scenario import NodePlan, Scenario
from tests.consensus.simulation.simulation import Simulation

__all__ = ["NodePlan", "Property", "Scenario", "Simulation", "Violation"]
