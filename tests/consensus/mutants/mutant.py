"""A planted bug that the consensus simulator must detect."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from mosaik.consensus.state.core import Core
from tests.consensus.mutants.scenarios import CHURN
from tests.planting import Bug, Patches, Plant, register
from tests.simulation.core import Property, Scenario


@dataclass(frozen=True)
class Mutant(Bug):
    """A bug in the core, and the runs that must detect it.

    Attributes:
        finds: The properties of which one must be violated.
        scenario: The scenario to simulate.
        seeds: The maximum number of seeds to try.
        ignoring: Properties that would catch the bug early. They are disabled to show its
            consequences.
        first_seed: The seed to try first. It records one that is known to detect a rare bug.
    """

    finds: frozenset[Property]
    scenario: Scenario = CHURN
    seeds: int = 100
    ignoring: frozenset[Property] = frozenset()
    first_seed: int = 0


def mutant(
    *finds: Property,
    scenario: Scenario = CHURN,
    seeds: int = 100,
    ignoring: Sequence[Property] = (),
    first_seed: int = 0,
) -> Callable[[Plant], Plant]:
    """Register a mutant under the name of the decorated function."""

    def decorate(plant: Plant) -> Plant:
        patches = Patches(plant)
        found, ignored = frozenset(finds), frozenset(ignoring)
        register(Mutant(patches.name, (patches,), found, scenario, seeds, ignored, first_seed))
        return plant

    return decorate


def nothing(core: Core) -> None:
    """Do nothing. This replaces a method of `Core`."""
    del core
