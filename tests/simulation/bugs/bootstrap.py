"""Bugs in the bootstrap of nodes that set no `bootstrap_expect`."""

from dataclasses import replace

from mosaik.consensus.membership import bootstrap
from tests.planting import returns
from tests.simulation import Property, Scenario
from tests.simulation.bugs.bug import bug

__all__ = []

_SPLIT_START = Scenario(
    nodes=5,
    split_bootstrap=True,
    lists_all=True,
    faults={},
    clients=1,
    seconds=2.0,
    min_commands=0,
    min_faults=0,
)


@bug(Property.ONE_LIST_ONE_CLUSTER, seeds=20, scenario=_SPLIT_START)
def two_of_five_listed_nodes_bootstrap(patch):
    """A node waits for one listed node instead of all."""
    returns(bootstrap._needed_answers, 1).plant(patch)


@bug(Property.ONE_LIST_ONE_CLUSTER, seeds=40, scenario=replace(_SPLIT_START, nodes=3))
def majority_of_listed_nodes_bootstraps(patch):
    """A node waits for a majority of its list, which can form again with a node that has lost its volume."""
    returns(bootstrap._needed_answers, 1).plant(patch)
