"""Bugs in the placement of votes, and in the removal of learners."""

import pytest

from mosaik.consensus.membership import reconfigure, zones
from tests.planting import replaces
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
    next_move = zones.next_move

    def remove_another(core, voters, learners):
        if len(voters) > core.settings.max_voters:
            return zones.ranked(core, voters)[-2]
        return next_move(core, voters, learners)

    replaces(next_move, remove_another).plant(patch)


@bug(Property.LIVENESS, seeds=3, scenario=_LATE_ZONE)
def absent_durable_learner_stays(patch: pytest.MonkeyPatch) -> None:
    """Only learners that keep their log in memory are removed."""
    replaces(reconfigure._is_gone, lambda _, learner: learner.volatile).plant(patch)
