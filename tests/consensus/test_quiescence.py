"""When the core allows its timers to stop."""

from math import inf

import pytest

from mosaik.consensus import Resumed
from mosaik.consensus.quiescence import idle_until
from mosaik.consensus.state.log_time import STEP_AFTER
from tests.consensus.rules.helpers import core_of, do, feed, group, voters
from tests.consensus.state.clocks import Clocks, about


def test_leader_is_not_idle_between_two_promotions() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "node 4 5", "bond all", "run 1")
    leader, idle_with = core_of(transcript, 1), set[int]()
    for progress in leader.leader.progress.values():
        progress.catch_up.heartbeats = 0  # Both learners become due at the same heartbeat.
    for _ in range(300):
        do(transcript, "run 0.01")
        if idle_until(leader) is not None:
            idle_with.add(len(voters(transcript, 1)))
    assert idle_with == {5}


@pytest.mark.parametrize("error_ms", [5000, 0])
def test_leader_is_idle_until_log_time_may_step_and_then_compares_clocks(error_ms: int) -> None:
    clocks = Clocks()
    clocks.errors = dict.fromkeys(("n1", "n2", "n3"), 5000)
    clocks.do("run 2")
    until = idle_until(core_of(clocks, 1))
    assert until is not None
    assert until - clocks.now == pytest.approx(STEP_AFTER, abs=2)

    clocks.errors = dict.fromkeys(clocks.errors, error_ms)
    clocks.now = until  # No replica takes a step while the group is quiescent.
    heard = tuple((core_of(clocks, number).me.peer, until) for number in (1, 2, 3))
    for number in (1, 2, 3):
        feed(clocks, number, Resumed(heard))
    clocks.do("run 2")
    assert clocks.error() == about(error_ms)
    assert idle_until(core_of(clocks, 1)) == inf
