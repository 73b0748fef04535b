"""What a bug that is planted in a whole group is, and the list of them all."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

import pytest

from mosaik.testing.simulation import Property

__all__ = ["BUGS", "COMMANDS", "Bug", "Plant", "bug"]

#: So many are enough where faults happen more often: they leave a group little time to serve.
COMMANDS: Final = 120

Plant = Callable[[pytest.MonkeyPatch], None]


@dataclass(frozen=True)
class Bug:
    """One planted bug.

    Attributes:
        name: what is wrong.
        plant: puts it in place.
        finds: the rules of which one has to notice it.
        seeds: within so many seeds.
        faults: that happen more often than a seed draws them: mean seconds between two.
        clients: that ask, in the place of what a seed draws.
        quorum_loss: in seeds that destroy more than a group can stand.
        corrupt_tails: it is the newest entries that are destroyed.
        ignoring: rules that would notice it early and are left out, to show what it leads to.
    """

    name: str
    plant: Plant
    finds: frozenset[Property]
    seeds: int
    faults: Mapping[str, float]
    clients: int | None
    quorum_loss: bool
    corrupt_tails: bool
    ignoring: frozenset[Property]


BUGS: list[Bug] = []


def bug(
    *finds: Property,
    seeds: int,
    faults: Mapping[str, float] | None = None,
    clients: int | None = None,
    quorum_loss: bool = False,
    corrupt_tails: bool = False,
    ignoring: Iterable[Property] = (),
) -> Callable[[Plant], Plant]:
    """Registers a planted bug under the name of its function."""

    def register(plant: Plant) -> Plant:
        name = plant.__name__.strip("_").replace("_", " ")
        BUGS.append(
            Bug(
                name=name,
                plant=plant,
                finds=frozenset(finds),
                seeds=seeds,
                faults=faults or {},
                clients=clients,
                quorum_loss=quorum_loss,
                corrupt_tails=corrupt_tails,
                ignoring=frozenset(ignoring),
            )
        )
        return plant

    return register
