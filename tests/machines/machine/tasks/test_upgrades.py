"""A run that needs an unfinished upgrade uses up no attempt."""

import pytest

from mosaik.errors import AdditionNotInForce, Offline, QueryOffline, Rejected, VersionNotInForce
from mosaik.machines.machine.tasks import upgrades
from mosaik.testing import MachineHarness
from tests.groups.upgrades.support import MANUAL_UPGRADE, record_without_sweeping
from tests.machines.machine.tasks.till import IndexedTill, LaterTill, NewTill, PaymentError, Till
from tests.waiting import until


def in_rollout(name, style="", machine=NewTill):
    till = MachineHarness(Till)
    till.restart(machine, rollout=True)
    if name != "periodic":
        till.tasks.pause("periodic")
        till.execute(Till.begin(name, style))
    return till


def fail_once(till, name):
    """Let the next run of a function fail, and return its task."""
    till.advance(till.tasks.list(function=name)[0].delay)
    with pytest.raises((VersionNotInForce, PaymentError, Rejected, ExceptionGroup)):
        till.run_tasks()
    (task,) = till.tasks.list(function=name)
    return task


@pytest.mark.parametrize(
    ("name", "style", "machine"),
    [
        ("on_loop", "", NewTill),
        ("on_loop", "version", LaterTill),
        ("on_loop", "group", NewTill),
        ("on_thread", "", NewTill),
    ],
)
def test_task_waits_for_the_upgrade_and_then_runs_at_once(name, style, machine):
    till = in_rollout(name, style, machine)
    for delay in 1, 2:
        task = fail_once(till, name)
        assert (task.state, task.failures, task.delay) == ("scheduled", 0, delay)
        assert "waits for the upgrade" in task.error
    till.upgrade()
    assert (till.run_tasks(), till.query(Till.paid())) == (1, 1)


def test_task_waits_for_an_index_that_is_being_built():
    till = in_rollout("on_loop", "index", Till)
    till.execute(Till.stock(600))
    record_without_sweeping(till, IndexedTill)
    with pytest.raises(VersionNotInForce, match="being built"):
        till.run_tasks()
    till.run_backfills()
    till.advance(1)
    assert (till.run_tasks(), till.tasks.list(function="on_loop")) == (1, [])


@pytest.mark.slow
def test_child_process_reports_the_cause_that_its_error_wraps():
    task = fail_once(in_rollout("in_process"), "in_process")
    assert (task.state, task.failures) == ("scheduled", 0)


@pytest.mark.parametrize("style", ["other error", "verdict"])
def test_task_that_fails_for_its_own_reason_during_an_upgrade_uses_up_its_attempt(style):
    assert fail_once(in_rollout("on_loop", style), "on_loop").state == "failed"


def test_task_that_the_upgrade_does_not_help_fails_after_it():
    till = in_rollout("on_loop", "never")
    assert fail_once(till, "on_loop").state == "scheduled"
    till.upgrade()
    assert fail_once(till, "on_loop").state == "failed"


@pytest.mark.slow
def test_task_fails_if_the_upgrade_never_ends():
    till = in_rollout("on_loop")
    waited = 0
    while (task := fail_once(till, "on_loop")).state == "scheduled":
        waited += task.delay
        assert waited < 25 * 3600
    assert (task.state, task.failures) == ("failed", 1)
    assert waited > 24 * 3600
    assert "waits for the upgrade" not in task.error


def test_periodic_task_keeps_its_occurrence_and_waits_at_most_one_period():
    till = in_rollout("periodic")
    tasks = [fail_once(till, "periodic") for _ in range(6)]
    assert [each.delay for each in tasks] == [1, 2, 4, 3, 10, 10]
    assert {each.id for each in tasks} == {each.id for each in till.tasks.list()}


def test_only_a_call_that_an_upgrade_can_help_counts():
    retired, cyclic = AdditionNotInForce("gone"), OSError()
    retired.is_retired, cyclic.__cause__ = True, cyclic
    errors = [VersionNotInForce("new"), Offline("waits"), QueryOffline("waits"), retired, cyclic]
    assert [*map(upgrades.may_need_upgrade, errors)] == [True, True, True, False, False]


async def test_member_shows_the_waiting_task_and_runs_it_after_the_upgrade(members, caplog):
    member = await members.start(machine=Till, consensus=MANUAL_UPGRADE | {"bootstrap_expect": 1})
    await member.group.tasks.pause("periodic")
    await member.restart(machine=LaterTill)
    await member.group.execute(Till.begin("on_loop", "version"))
    await until(lambda: "waits for the upgrade" in caplog.text)
    await member.group.upgrade()
    await until(lambda: member.machine.payments == 1)
    assert "failed with" not in caplog.text
