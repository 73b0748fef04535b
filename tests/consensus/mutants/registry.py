"""The definition of a mutant, and the list of all mutants."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import pytest

from mosaik.consensus.state.core import Core
from tests.consensus.mutants.scenarios import CHURN
from tests.simulation.core import Property, Scenario

__all__ = ["MUTANTS", "Mutant", "Plant", "mutant", "nothing"]

Plant = Callable[[pytest.MonkeyPatch], None]


@dataclass(frozen=True)
class Mutant:
    """One planted bug.

    Attributes:
        name: What the broken core does.
        plant: A function that applies the mutation.
        finds: The properties of which one must be violated.
        scenario: The scenario to simulate.
        seeds: The maximum number of seeds to try.
        ignoring: Properties that would catch the bug early. They are disabled to show its
            consequences.
    """

    name: str
    plant: Plant
    finds: frozenset[Property]
    scenario: Scenario = CHURN
    seeds: int = 100
    ignoring: frozenset[Property] = frozenset()


MUTANTS: list[Mutant] = []


def mutant(
    *finds: Property,
    scenario: Scenario = CHURN,
    seeds: int = 100,
    ignoring: Sequence[Property] = (),
) -> Callable[[Plant], Plant]:
    """Register a mutant under the name of the decorated function."""

    def register(plant: Plant) -> Plant:
        name = plant.__name__.replace("_", " ")
        MUTANTS.append(Mutant(name, plant, frozenset(finds), scenario, seeds, frozenset(ignoring)))
        return plant

    return register


def nothing(core: Core) -> None:
    """Do nothing. This replaces a method of `Core`."""
    del core
