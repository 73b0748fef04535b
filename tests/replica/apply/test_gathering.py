"""When the leader waits for the commands of other members."""

from itertools import cycle, islice
from math import inf

import pytest

from mosaik.replica.apply.gathering import EXPECTED_FOR, MAX_WAIT, Gathering


def expecting(commands: int, commit_seconds: float = inf) -> Gathering:
    gathering = Gathering()
    gathering.expect(commands, commit_seconds, 0.0)
    return gathering


def test_lone_caller_never_waits() -> None:
    assert not expecting(1).must_wait(1, 0.0)


def test_upgrade_without_commands_does_not_wait() -> None:
    assert not expecting(3).must_wait(0, 0.0)


def test_command_after_a_pause_does_not_wait() -> None:
    assert not expecting(3).must_wait(1, EXPECTED_FOR)


def test_wait_ends_when_expected_commands_are_queued() -> None:
    gathering = expecting(3)
    assert [gathering.must_wait(queued, 0.0) for queued in (1, 2, 3)] == [True, True, False]
    assert gathering.until == -inf


def test_wait_includes_a_caller_that_has_overlapped_with_the_last_round() -> None:
    gathering = expecting(2)
    assert gathering.must_wait(1, 0.0)
    gathering.expect_more(3)
    gathering.expect_more(1)  # That round has been committed.
    assert [gathering.must_wait(queued, 0.0) for queued in (2, 3)] == [True, False]


@pytest.mark.parametrize(("commit_seconds", "limit"), [(0.0005, 0.0015), (1.0, MAX_WAIT)])
def test_wait_is_limited_from_its_first_command(commit_seconds: float, limit: float) -> None:
    gathering = expecting(3, commit_seconds)
    assert gathering.must_wait(1, 0.0)
    assert gathering.must_wait(2, 0.9 * limit)
    assert not gathering.must_wait(2, limit)


def test_callers_that_never_return_in_time_cost_under_one_percent() -> None:
    gathering = Gathering()
    waited_ms = 0
    for now_ms in range(20_000):
        if gathering.must_wait(1, now_ms / 1000):
            waited_ms += 1
        else:
            gathering.expect(2, inf, now_ms / 1000)
    assert 0 < waited_ms < 200


def share_of_time_waited(delays: list[float]) -> float:
    """Run rounds in which the second of two callers is late by these numbers of commits, in turn."""
    commit = 0.001
    gathering = expecting(2, commit)
    now = waited = 0.0
    for delay in islice(cycle(delays), 5000):
        if gathering.must_wait(1, now):
            arrival = now + delay * commit
            end = min(arrival, gathering.until)
            waited += end - now
            now = end
            assert not gathering.must_wait(2 if now == arrival else 1, now)
        gathering.expect(2, commit, now)
        now += commit
    return waited / now


@pytest.mark.parametrize("delay", [1.5, 2.0, 2.9])
def test_caller_that_always_pauses_does_not_set_the_pace(delay: float) -> None:
    assert share_of_time_waited([delay]) < 0.02


def test_caller_that_is_late_now_and_then_is_always_awaited() -> None:
    assert share_of_time_waited([0.1, 0.1, 0.1, 0.2, 2.5]) == pytest.approx(3 / 8)
