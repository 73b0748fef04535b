"""Bugs in the handling of a backlog. They need a flood, and a change of leader during it."""

import pytest

from mosaik.replica.requests.lanes import Lanes
from mosaik.replica.requests.session import OwnSession
from tests.planting import replaces
from tests.simulation import Property, Scenario
from tests.simulation.bugs.bug import bug

__all__: list[str] = []


def _floods_with(fault: str, mean_seconds: float) -> Scenario:
    faults = {fault: mean_seconds}
    return Scenario(
        floods=True, faults=faults, clients=1, seconds=20.0, min_commands=0, min_faults=0
    )


@bug(Property.ACKNOWLEDGED, seeds=10, scenario=_floods_with("leadership transfer", 0.3))
def returned_commands_lose_their_order(patch: pytest.MonkeyPatch) -> None:
    """The submissions that the leader has returned are sent again last first."""
    put_back = Lanes.put_back
    replaces(put_back, lambda lanes, returned: put_back(lanes, reversed([*returned]))).plant(patch)


@bug(Property.ACKNOWLEDGED, seeds=10, scenario=_floods_with("crash leader", 6.0))
def command_in_doubt_is_shed(patch: pytest.MonkeyPatch) -> None:
    """A late call fails with `Offline`, although an earlier attempt may have reached a leader."""
    original = OwnSession.retry

    def retry(self: OwnSession) -> None:
        for each in list(self.executions):
            if each.sequence and each.deadline - self._clock() < 1.0:
                each.submission.reject("it is too late to send it again")
        self._prune()
        original(self)

    replaces(OwnSession.retry, retry).plant(patch)
