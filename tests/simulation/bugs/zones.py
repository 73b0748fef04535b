"""Bugs in the placement of votes, and in the removal of learners."""

from __future__ import annotations

import pytest

from mosaik.consensus.membership import reconfigure, zones
from tests.planting import edits
from tests.simulation import Property, Scenario
from tests.simulation.bugs.bug import bug

__all__: list[str] = []

_LATE_ZONE = Scenario(
    zones="aabc",
    joiners=1,
    max_voters=3,
    faults={"join": 1.0},
    clients=1,
    seconds=4.0,
    min_commands=0,
    min_faults=1,
)


@bug(Property.LIVENESS, seeds=3, scenario=_LATE_ZONE)
def move_removes_voter_of_wrong_zone(patch: pytest.MonkeyPatch) -> None:
    """The leader takes the only vote of a zone, so another zone keeps its majority."""
    edits(zones.next_move, "return voters[-1]", "return voters[-2]").plant(patch)


@bug(Property.LIVENESS, seeds=3, scenario=_LATE_ZONE)
def absent_durable_learner_stays(patch: pytest.MonkeyPatch) -> None:
    """Only learners that keep their log in memory are removed."""
    edits(reconfigure._is_gone, " or not core.is_bonded(learner.replica)", "").plant(patch)
