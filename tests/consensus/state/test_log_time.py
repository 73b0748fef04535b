"""Log time under wrong wall clocks: it advances by elapsed time, never goes back, and jumps are reported."""

import pytest

from mosaik.consensus.state.log_time import STEP_AFTER, LogClock
from mosaik.primitives.membership import Replica
from tests.consensus.state.clocks import TODAY, YEAR, Clocks, about


def test_log_time_is_the_wall_clock_when_clocks_are_right() -> None:
    group = Clocks()
    assert group.error() == 0
    group.do("transfer 1 2", "deliver", "run 3")
    assert group.error(2) == 0
    group.restart_all(down=3600, leader=3)
    assert (group.error(3), group.reported) == (0, [])


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("jump", "word"), [(YEAR, "ahead of"), (-YEAR, "behind"), (-2 * TODAY, "behind")]
)
def test_leader_clock_jump_is_reported_and_not_followed(jump: int, word: str) -> None:
    group = Clocks()
    group.errors["n1"] = jump
    assert group.error() == about(0)
    group.do(f"run {STEP_AFTER + 5}")
    assert group.error() == about(0)
    group.errors.clear()
    assert group.error() == 0
    [(node, jumped), (_, returned)] = group.reported
    assert (node, word in jumped, "agrees" in returned) == ("n1", True, True)


@pytest.mark.parametrize("jump", [YEAR, -YEAR])
def test_new_leader_with_wrong_clock_continues_previous_log_time(jump: int) -> None:
    group = Clocks()
    group.errors["n2"] = jump
    group.do("run 20", "crash 2", "start 2", "bond all", "run 1", "transfer 1 2", "deliver")
    assert group.error(2) == about(0)
    assert {node for node, _ in group.reported} == {"n2"}


def test_wrong_clock_of_the_first_leader_after_a_restart_is_outvoted() -> None:
    group = Clocks()
    group.errors["n2"] = YEAR
    group.restart_all(down=3600, leader=2)
    assert group.error(2) == about(0)


def test_log_time_follows_a_majority_and_keeps_advancing_after_the_repair() -> None:
    group = Clocks()
    group.errors = {"n1": YEAR, "n2": YEAR}
    group.do(f"run {STEP_AFTER - 5}")
    assert group.error() == about(0)
    group.do("run 10")
    assert group.error() == about(YEAR)
    assert any("steps forward by 365.0 days" in text for _, text in group.reported)
    group.errors.clear()
    group.do("run 10", "transfer 1 3", "deliver", "run 10")
    assert group.error(3) == about(YEAR)
    group.restart_all(down=100, leader=2)
    group.reported.clear()
    group.do("run 10")
    assert group.error(2) == about(YEAR - 100_000), "only the downtime is not counted"


def test_log_time_converges_to_clocks_that_were_set_back_a_little() -> None:
    group = Clocks()
    group.errors = dict.fromkeys(("n1", "n2", "n3"), -400)
    group.do("run 10")
    assert group.error() == pytest.approx(-100, abs=10)
    group.do("run 35")
    assert group.error() == -400


VOTERS = [Replica(bytes([number]) * 32, bytes(16), 0) for number in range(3)]


def at(seconds: float) -> int:
    return TODAY + int(seconds * 1000)


def follower(*, has_heard: bool = True) -> LogClock:
    clock = LogClock(0, report_lifetime=2)
    clock.tick(0, at(0))
    if has_heard:
        clock.follow(at(0), first=True)
    assert clock.check(0) is None
    return clock


def elect(clock: LogClock, voter_ms: int) -> int:
    clock.record_wall_clock(VOTERS[1], voter_ms)
    clock.on_elected(VOTERS[0], VOTERS, 0)
    return clock.read(0)


@pytest.mark.parametrize("has_heard", [True, False])
def test_message_read_after_a_stall_neither_warns_nor_sets_successor_back(has_heard: bool) -> None:
    clock = follower(has_heard=has_heard)
    clock.tick(6, at(6))
    clock.follow(at(0.1), first=True)
    clock.follow(at(0.2), first=False)
    assert clock.check(6) is None
    assert elect(clock, at(6)) == at(6)


@pytest.mark.parametrize(("wall", "voter", "expected"), [(900, 900, 6.1), (6.1, 2, 2)])
def test_doubt_is_limited_by_elapsed_time_and_by_the_majority(
    wall: float, voter: float, expected: float
) -> None:
    clock = follower()
    clock.tick(6, at(6))
    clock.follow(at(0), first=True)
    clock.tick(6.1, at(wall))
    assert elect(clock, at(voter)) == about(at(expected))


@pytest.mark.parametrize(("behind", "seconds"), [(5, 3), (900, 0)])
def test_leader_that_is_truly_behind_is_continued_without_a_leap(behind: int, seconds: int) -> None:
    clock, end = follower(), 6 + seconds
    for now in range(6, end + 1):
        clock.tick(now, at(now))
        clock.follow(at(now - behind), first=now == 6)
    assert "ahead of" in (clock.check(end) or "")
    assert elect(clock, at(end)) == at(end - behind)


@pytest.mark.parametrize("wall", [6, 900])
def test_votes_read_after_a_stall_count_as_that_much_later(wall: int) -> None:
    clock = follower(has_heard=False)
    clock.tick(6, at(wall))
    assert elect(clock, at(0)) == at(6)


@pytest.mark.parametrize("hears_leader", [False, True])
@pytest.mark.parametrize("next_now", [1, 7], ids=["suspended", "cached"])
def test_time_that_the_timers_have_missed_counts_once(next_now: int, hears_leader: bool) -> None:
    clock = follower()
    clock.tick(0, at(6))
    if hears_leader:
        clock.follow(at(6), first=False)
    assert clock.check(6) is None
    clock.tick(next_now, at(7))
    assert (clock.read(0), clock.check(7)) == (at(7), None)


def test_wall_clock_that_jumps_during_a_suspension_is_not_followed() -> None:
    clock = follower()
    clock.tick(0, at(900))
    assert "ahead of" in (clock.check(6) or "")
    assert clock.read(0) <= at(6)


@pytest.mark.parametrize("is_elected", [False, True])
def test_log_time_that_starts_while_the_timers_lag_is_not_ahead_later(is_elected: bool) -> None:
    clock = follower(has_heard=False)
    clock.tick(0, at(6))
    if is_elected:
        elect(clock, at(6))
    else:
        clock.follow(at(6), first=True)
    assert clock.check(6) is None
    clock.tick(7, at(7))
    assert (clock.read(0), clock.check(7)) == (at(7), None)


def test_entries_carry_a_wall_clock_that_is_ahead_within_the_tolerance() -> None:
    clock = follower()
    clock.tick(1, at(1.5))
    assert (clock.read(0), clock.read(at(2))) == (at(1.5), at(2))


@pytest.mark.parametrize(
    ("now", "wall", "lease_now", "expected"),
    [(5, 5, 5, 5), (0, 6, 6, 6), (5, 900, 5, 5)],
    ids=["idle", "suspended", "wrong clock"],
)
def test_measure_counts_the_time_since_the_last_step_and_changes_nothing(
    now: int, wall: int, lease_now: int, expected: int
) -> None:
    clock = follower()
    assert clock.measure(now, at(wall), lease_now, 0) == at(expected)
    assert clock.read(0) == at(0)


@pytest.mark.parametrize("how", ["message", "election"])
def test_doubt_that_was_made_up_is_not_added_again(how: str) -> None:
    clock = follower()
    clock.tick(6, at(6))
    clock.follow(at(0), first=True)
    if how == "message":
        clock.follow(at(6), first=False)
    else:
        elect(clock, at(6))
    clock.tick(6.1, at(900))
    assert elect(clock, at(900)) == about(at(6.1))


def test_doubt_outlasts_a_second_stall() -> None:
    clock = follower()
    clock.tick(6, at(6))
    clock.follow(at(0), first=True)
    clock.tick(9, at(9))
    clock.follow(at(0.1), first=False)
    clock.follow(at(3), first=False)
    assert elect(clock, at(9)) == at(9)


def test_short_stall_that_the_timers_have_missed_counts_once() -> None:
    clock = follower()
    clock.tick(0, at(1.2))  # The wall clock is 0.3 s ahead, and the timers have missed 0.9 s.
    assert clock.check(0.9) is None
    clock.tick(0.9, at(1.2))
    assert clock.read(0) == at(1.2)


def test_message_without_a_time_leaves_log_time_alone() -> None:
    clock = follower()
    clock.follow(0, first=True)
    assert clock.read(0) == at(0)


def test_new_term_restarts_the_wait_before_log_time_steps_forward() -> None:
    clock = follower()
    for now in (0, STEP_AFTER):
        clock.tick(now, at(900 + now))
        elect(clock, at(900 + now))
        assert clock.step_forward(VOTERS[0], VOTERS) is None


def test_wall_clock_is_reported_each_time_that_it_drifts_beyond_the_tolerance() -> None:
    clock, reported = follower(), list[float]()
    for error in (-0.9, 0.9, 1.1, 1.2, 0.4, 1.1):
        clock.tick(0, at(error))
        if clock.check(0):
            reported.append(error)
    assert reported == [1.1, 1.1]


def test_peek_gives_the_timestamp_of_the_next_step_and_changes_nothing() -> None:
    clock = follower()
    assert (clock.peek(5, at(900), 0), clock.read(0)) == (at(5), at(0))
    clock.follow(at(60), first=False)  # The next tick takes such a jump into account.
    before = vars(clock).copy()
    time_ms = clock.peek(5, at(5), 0)
    assert vars(clock) == before
    clock.tick(5, at(5))
    assert clock.read(0) == time_ms


def test_suspension_before_log_time_has_started_is_not_taken_off_later() -> None:
    clock = follower(has_heard=False)
    clock.tick(0, at(6))
    clock.check(6)
    clock.tick(1, at(7))
    clock.follow(at(7), first=True)
    clock.tick(3, at(-900))
    assert clock.read(0) == at(9)


def test_stall_that_only_a_message_has_shown_counts_once() -> None:
    clock = follower()
    clock.tick(0, at(6))
    clock.follow(at(6), first=False)
    assert clock.check(0) is None  # The lease clock was read before the stall too.
    clock.tick(7, at(7))
    assert clock.read(0) == at(7)


def test_second_jump_of_the_wall_clocks_must_last_as_long_as_the_first() -> None:
    clock, stepped = follower(), list[bool]()
    for now, ahead in ((0, 900), (STEP_AFTER, 900), (STEP_AFTER + 1, 9000)):
        clock.tick(now, at(now + ahead))
        clock.record_wall_clock(VOTERS[1], at(now + ahead))
        stepped.append(clock.step_forward(VOTERS[0], VOTERS) is not None)
    assert stepped == [False, True, False]
