"""Bugs in the replacement of voters that restart under new identities."""

from __future__ import annotations

import pytest

from mosaik.consensus.membership import succession
from tests.planting import edits
from tests.simulation import Property, Scenario
from tests.simulation.bugs.bug import bug

__all__: list[str] = []

_NO_FAULTS = Scenario(
    identities=True, faults={}, clients=1, seconds=2.0, min_commands=0, min_faults=0
)


@bug(Property.LIVENESS, seeds=1, scenario=_NO_FAULTS)
def addresses_of_voters_are_ignored(patch: pytest.MonkeyPatch) -> None:
    """A node that returns with an empty disk waits for the timeout of its old identity."""
    edits(succession.on_bonded, "bond.addresses", "").plant(patch)
