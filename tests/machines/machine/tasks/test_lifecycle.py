"""The rules for tasks, as one log shows them. The test takes the part of the leaders."""

import random
from collections.abc import Callable

import msgspec
import pytest

from mosaik import ConfigError, Retry, TaskRun
from mosaik.machines.machine.replication.applied_tasks import AppliedTasks
from mosaik.machines.machine.replication.unfinished import describe_failures
from mosaik.machines.machine.rows.store import Rows
from mosaik.machines.machine.tasks import lifecycle
from mosaik.machines.machine.tasks.commands import (
    CancelTasks,
    ExtendLease,
    FailRun,
    FinishRun,
    HandOverRun,
    PauseTasks,
    RetryTasks,
    StartTasks,
)
from mosaik.machines.machine.tasks.store import Phase, TaskStore
from mosaik.primitives.call_names import NAME_FIELD
from mosaik.testing import MachineHarness
from tests.machines.machine.tasks.leader_log import Log
from tests.machines.machine.tasks.support import SCRIPT, Office
from tests.planting import detection_test, replaces, returns, skips, wraps


@pytest.fixture
def log() -> Log:
    return Log()


def test_command_without_effect_leaves_no_task(log: Log) -> None:
    log.append(Office.add("rejected"))
    assert log.append(Office.add("broken"))
    assert log.append(Office.add("too large for its entry"), room=100)
    assert not log.tasks


def test_inner_command_that_raises_leaves_no_task(log: Log) -> None:
    log.append(Office.add_all(["a", "rejected", "b"]))
    assert [*log.tasks] == ["a", "b"]


def test_start_that_reaches_a_later_leader_does_nothing(log: Log) -> None:
    log.append(Office.add("a"))
    log.elect()
    log.append(StartTasks(1, {"job": 1}))
    assert not log.tasks["a"].runs


def test_outcome_of_a_replaced_run_is_refused(log: Log) -> None:
    log.append(Office.add("a"))
    log.start()
    stale = log.success("a")
    log.elect()
    log.append(stale)
    log.start()
    log.append(stale)
    log.append(FailRun(stale.id, stale.run, "late", None))
    assert (log.start(), log.machine.finished) == (["a"], [])


def test_repeated_outcome_applies_its_command_once(log: Log) -> None:
    log.append(Office.add("a"))
    log.start()
    for outcome in [log.success("a")] * 2:
        log.append(outcome)
    assert (log.tasks, log.machine.finished) == ({}, ["a"])


def test_task_is_kept_if_its_command_fails_but_not_if_that_is_rejected(log: Log) -> None:
    log.append(Office.add_all(["later rejected", "later broken"]))
    for label in log.start():
        log.finish(label)
    assert [(it.phase, it.error[:8]) for it in log.tasks.values()] == [(Phase.FAILED, "KeyError")]
    assert not log.machine.finished


def test_id_is_not_reused_by_a_copy_of_the_state(log: Log) -> None:
    copy = Log()
    for each in log, copy:
        each.append(Office.add("a"))
    assert log.tasks["a"].id != copy.tasks["a"].id


def test_handover_is_free(log: Log) -> None:
    log.append(Office.add("a"))
    for _ in range(5):
        assert log.start() == ["a"]
        log.elect(is_handover=True)
    assert (log.tasks["a"].failures, log.tasks["a"].lost_runs) == (0, 0)


def test_task_that_moves_each_leader_is_set_aside(log: Log) -> None:
    log.append(Office.add("a"))
    for _ in range(lifecycle.FREE_TRANSFERS + 5):
        log.start(after=5)
        log.elect(is_handover=True)
    task = log.tasks["a"]
    assert (task.phase, task.runs, task.failures) == (Phase.FAILED, lifecycle.FREE_TRANSFERS + 3, 0)
    assert "the leadership moved during 13 runs" in task.error


def test_handovers_of_earlier_attempts_are_forgotten(log: Log) -> None:
    log.append(Office.add("a"))
    for _ in range(lifecycle.FREE_TRANSFERS):
        for _ in range(3):
            assert log.start() == ["a"]
            log.elect(is_handover=True)
        log.start()
        log.fail("a", 0)


def test_task_that_stops_each_leader_is_set_aside(log: Log) -> None:
    log.append(Office.add("a"))
    for _ in range(lifecycle.FREE_STOPS + 5):
        log.start(after=5)
        log.append(HandOverRun(log.tasks["a"].id, log.tasks["a"].runs))
    assert (log.tasks["a"].phase, log.tasks["a"].runs) == (Phase.FAILED, lifecycle.FREE_STOPS + 3)


def test_run_outlives_its_term_until_its_lease_expires(log: Log) -> None:
    log.append(Office.add("a"))
    log.start()
    log.append(ExtendLease(log.term, 1000))
    log.elect(is_handover=True)
    assert log.tasks["a"].is_running
    log.time_ms += 1000
    log.elect()
    assert not log.tasks["a"].is_running


def test_only_the_task_that_kills_leaders_is_set_aside(log: Log) -> None:
    log.append(Office.add_all(["before", "killer", "behind"]))
    for _ in range(10):
        log.append(PauseTasks("job", is_paused=False))
        if "killer" in (running := log.start(after=5)):
            log.elect()
        elif running:
            log.finish(running[0])
    assert log.machine.finished == ["before", "behind"]
    killer = log.tasks["killer"]
    assert (killer.phase, killer.lost_runs, killer.failures) == (Phase.FAILED, 3, 0)


def test_suspect_holds_up_other_tasks_for_a_limited_time(log: Log) -> None:
    log.append(Office.add("suspect"))
    for _ in range(2):
        log.start()
        log.elect()
    log.append(Office.add("long"))
    assert log.start() == ["long"]
    log.append(Office.add("new"))
    assert log.start(after=5) == ["long"]
    assert log.start(after=10) == ["suspect", "long"]
    assert log.start(after=10) == ["suspect", "long", "new"]


def test_suspects_of_one_crash_share_their_period_of_isolation(log: Log) -> None:
    log.append(Office.add_all(["a", "b"]))
    for _ in range(2):
        log.start()
        log.elect()
    assert log.start(after=5) == ["a"]
    log.append(Office.add("new"))
    log.finish("a")
    assert (log.start(after=19), log.start(after=1)) == (["b"], ["b", "new"])


def test_full_backlog_takes_the_successors_of_its_tasks(log: Log) -> None:
    log.append(Office.add("a"))
    log.start()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lifecycle, "MAX_SCHEDULED_BYTES", TaskStore(log.runner.rows).size)
        log.append(FinishRun(log.tasks["a"].id, 1, msgspec.msgpack.encode(Office.add("larger"))))
    assert [*log.tasks] == ["larger"]


def test_queue_follows_the_log_through_delays_and_retries(log: Log) -> None:
    log.append(Office.add("a", after=5, queue="q"))
    log.append(Office.add_all(["chore", "c"], "q"))
    assert (log.start(), log.start(after=5)) == ([], ["a"])
    log.fail("a", 1000)
    assert (log.start(), log.start(after=1)) == ([], ["a"])
    log.finish("a")
    assert log.start() == ["chore"]


def test_failed_task_releases_its_queue_and_is_retried_at_its_end(log: Log) -> None:
    log.append(Office.add_all(["a", "b"], "q"))
    id = log.tasks[log.start()[0]].id
    log.fail("a", None)
    log.append(RetryTasks([id]))
    assert log.start() == ["b"]
    log.finish("b")
    assert (log.start(), log.tasks["a"].id, log.tasks["a"].runs) == (["a"], id, 2)


def test_task_that_the_leader_lacks_waits_and_others_keep_their_limit(log: Log) -> None:
    log.append(Office.add_all(["chore", "a", "b", "c"]))
    assert log.start(job=2) == log.start(job=2) == ["a", "b"]
    assert not log.tasks["chore"].runs


def test_key_replaces_only_an_unstarted_task_of_its_function(log: Log) -> None:
    log.append(Office.add("retried", key="k"))
    log.start()
    log.fail("retried", 1000)
    for label in "replaced", "chore", "last":
        log.append(Office.add(label, key="k"))
    assert [*log.tasks] == ["retried", "chore", "last"]
    log.append(Office.drop("k"))
    assert [*log.tasks] == ["chore"]


def test_replacement_waits_through_the_run_and_the_retries_of_its_key(log: Log) -> None:
    log.append(Office.add("old", key="k"))
    log.start()
    for label, key in ("merged", "k"), ("new", "k"), ("chore", "k"), ("other", "l"):
        log.append(Office.add(label, key=key))
    assert log.start(after=3600) == ["old", "chore", "other"]
    log.fail("old", 600_000)
    assert log.start(after=599) == ["chore", "other"]
    log.elect()
    assert log.start(after=1, job=9) == ["old", "other"]
    log.finish("old")
    assert log.start(job=9) == ["new", "other"]


def test_replacement_starts_at_its_own_time_however_its_predecessor_ends(log: Log) -> None:
    endings: dict[str, Callable[[str], object]] = {
        "finished": log.finish,
        "failed": lambda label: log.fail(label, None),
        "later broken": log.finish,
        "cancelled": lambda label: (
            log.fail(label, 9000),
            log.append(CancelTasks([log.tasks[label].id])),
        ),
    }
    for label, end in endings.items():
        log.append(Office.add(label, key="k"))
        log.start()
        log.append(Office.add("new", after=2, key="k"))
        end(label)
        assert (log.start(after=1), log.start(after=1)) == ([], ["new"])
        log.finish("new")


def test_replacement_waits_for_both_its_key_and_its_queue(log: Log) -> None:
    for old_queue, first in ("p", "old"), ("p", "ahead"), (None, "old"), (None, "ahead"):
        log.append(Office.add("old", key="k", queue=old_queue))
        log.append(Office.add("ahead", queue="q"))
        log.start()
        log.append(Office.add("new", key="k", queue="q"))
        log.append(Office.add("behind", queue="q"))
        log.finish(first)
        (second,) = {"old", "ahead"} - {first}
        for label in second, "new", "behind":
            assert log.start(after=100) == [label]
            log.finish(label)


def test_retried_command_does_not_hold_up_the_replacement_ahead_of_it(log: Log) -> None:
    log.append(Office.add("later broken", key="k", queue="q"))
    log.start()
    log.append(Office.add("new", key="k", queue="q"))
    log.finish("later broken")
    log.append(RetryTasks([log.tasks["later broken"].id]))
    assert log.start() == ["new"]


def test_replacement_waits_if_an_earlier_release_has_enqueued_it(log: Log) -> None:
    log.append(Office.add("old", key="k"))
    log.start()
    with pytest.MonkeyPatch.context() as patch:
        returns(TaskStore.has_replaced_before, False).plant(patch)
        log.append(Office.add("new", key="k"))
    assert log.start() == ["old"]
    log.finish("old")
    assert log.start() == ["new"]


def test_replacement_starts_if_an_earlier_release_has_ended_its_predecessor(log: Log) -> None:
    log.append(Office.add("old", key="k"))
    log.start()
    log.append(Office.add("new", key="k"))
    with pytest.MonkeyPatch.context() as patch:
        skips(lifecycle._advance_key).plant(patch)
        log.finish("old")
    assert log.start(after=60) == ["new"]


def test_cancelled_run_keeps_its_slot_and_queue_and_is_not_retried(log: Log) -> None:
    log.append(Office.add_all(["a", "b", "c"], "q"))
    log.start()
    log.append(CancelTasks([log.tasks["a"].id]))
    assert log.start() == ["a"]
    log.fail("a", 0)
    assert log.start() == ["b"]
    log.append(CancelTasks([log.tasks["b"].id]))
    log.elect()
    assert [*log.tasks] == ["c"]


def test_periodic_task_skips_missed_periods_and_outlives_failures(log: Log) -> None:
    log.elect(tick=10_000)
    assert (log.start(after=9), log.start(after=1), log.start(after=35)) == ([], ["tick"], ["tick"])
    first = log.tasks["tick"]
    log.fail("tick", None)
    second = log.tasks["tick"]
    assert (second.due_ms, second.error, second.id == first.id) == (50_000, "OSError: x", False)
    log.start(after=5)
    log.finish("tick")
    assert (TaskStore(log.runner.rows).count, log.tasks["tick"].error) == (1, "")


def test_failed_tasks_count_towards_the_limit(log: Log) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lifecycle, "MAX_SCHEDULED_BYTES", 500)
        log.append(Office.add("a"))
        log.start()
        log.fail("a", None)
        error = log.append(Office.add("b"))
    assert isinstance(error, ConfigError)
    assert "mosaik task list" in str(error)
    assert [*log.tasks] == ["a"]


def test_pause_may_precede_the_first_task(log: Log) -> None:
    assert log.append(PauseTasks("job", is_paused=True)) is None
    log.append(Office.add("a"))
    assert log.start() == []
    log.append(PauseTasks("job", is_paused=False))
    assert log.start() == ["a"]


test_planted_bug_is_detected = detection_test(
    {
        "any run may report": (
            test_outcome_of_a_replaced_run_is_refused,
            replaces(lifecycle.find_run, lambda store, id, _run: store.find(id)),
        ),
        "every outcome applies its command": (
            test_repeated_outcome_applies_its_command_once,
            wraps(FinishRun.apply, lambda apply: lambda *args: apply(*args) or 1),
        ),
        "a failed command loses its task": (
            test_task_is_kept_if_its_command_fails_but_not_if_that_is_rejected,
            skips(FinishRun.revert),
        ),
    }
)


def test_purge_does_not_call_a_task_failed_whose_command_will_be_retried() -> None:
    log = Log()
    log.append(Office.add("a"))
    log.start()
    task = log.tasks["a"]
    log.append(FinishRun(task.id, task.runs, msgspec.msgpack.encode({NAME_FIELD: "added"})))
    assert log.tasks["a"].is_running
    (text,) = describe_failures(log.runner.rows)
    assert "--failed" not in text
    assert "`mosaik task list --function job`" in text


def test_waiting_replacement_is_shown_as_blocked_with_its_own_time_and_no_queue() -> None:
    office = MachineHarness(Office)
    SCRIPT.bodies["old"] = lambda run: retry_once(run, 600)
    office.execute(Office.add("old", key="k"))
    with pytest.raises(Retry):
        office.run_tasks()
    office.execute(Office.add("new", key="k"))
    office.advance(300)
    office.execute(Office.add("other"))
    office.tasks.pause("job")
    assert [it.state for it in office.tasks.list(key="k")] == ["paused", "paused"]
    office.tasks.resume("job")
    assert office.run_tasks() == 1
    (new,) = office.tasks.list(state="blocked")
    assert (new.arguments, new.delay, new.queue) == ({"label": "new"}, 0, None)
    office.advance(300)
    office.run_tasks()
    assert SCRIPT.labels == ["old", "other", "old", "new"]


def retry_once(run: TaskRun, after: float) -> None:
    if run.attempt == 1:
        raise Retry(after)


def test_replacement_behind_a_long_run_is_reported_as_overdue() -> None:
    log = Log()
    log.append(Office.add("old", key="k"))
    log.start()
    log.append(Office.add("new", key="k"))
    log.start(after=900)
    health = AppliedTasks(log.runner, log.time_ms, is_safe_mode=False).health()
    assert (health.overdue.state, health.overdue.due_ms) == ("blocked", 0)
    assert health.counts.overdue_seconds == 900


def take_random_step(log: Log, rng: random.Random, label: str) -> None:
    names = [None, "", "a", "ab"]
    other = rng.choice([*log.tasks])
    steps: list[Callable[[], object]] = [
        lambda: log.append(Office.add(label, rng.choice([0, 3]), *rng.choices(names, k=2))),
        lambda: log.start(rng.choice([0, 4]), job=3, tick=1),
        lambda: log.finish(other),
        lambda: log.fail(other, rng.choice([None, 500])),
        lambda: log.append(Office.drop("a")),
        lambda: log.append(CancelTasks([log.tasks[other].id])),
        lambda: log.append(RetryTasks([it.id for it in log.tasks.values()])),
        lambda: log.append(PauseTasks("job", rng.random() < 0.1)),
        lambda: log.elect(tick=rng.choice([1000, 9000])),
    ]
    rng.choices(steps, [4, 4, 4, 3, 1, 1, 1, 1, 2])[0]()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_index_and_queues_match_the_states_after_random_steps(seed: int) -> None:
    log, rng = Log(), random.Random(seed)
    log.elect(tick=5000)
    for step in range(300):
        take_random_step(log, rng, str(step))
        store, rebuilt = TaskStore(log.runner.rows), Rows()
        queues: set[str | None] = set()
        for task in store.all():
            TaskStore(rebuilt).add(task, store.call_of(task))
            if task.phase is not Phase.FAILED:
                assert (task.phase is Phase.BLOCKED) == (task.queue in queues - {None})
                queues.add(task.queue)
        for name, reason in store.paused().items():
            TaskStore(rebuilt).pause(name, reason)
        assert {*rebuilt.snapshot()} <= {*log.runner.rows.snapshot()}
        assert len([*store.periodic()]) == 1
        assert store.count_running("job") <= 3
        keys = [it.key for it in store.running() if it.key is not None]
        assert len(keys) == len({*keys})
        assert all(store.has_replaced_before(it) for it in store.all() if it.awaits_replaced)
