"""When the core allows its timers to stop."""

from __future__ import annotations

from mosaik.consensus.quiescence import idle_until
from tests.consensus.rules.helpers import core_of, do, group, voters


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
