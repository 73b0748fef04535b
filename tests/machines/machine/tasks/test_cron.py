"""Calendar schedules and the retries of periodic tasks, in the virtual time of a harness."""

import sys
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from types import ModuleType
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from mosaik import ConfigError, TaskRun, task
from mosaik.machines.machine.tasks.cron import Cron
from mosaik.testing import MachineHarness
from tests.machines.machine.tasks.support import SCRIPT, Bare, refuse
from tests.support.members import DISKLESS

DAY = 86400
Harness = MachineHarness[Any]


def scheduled(**options: Any) -> type[Bare]:
    @task(**options)
    async def nightly(run: TaskRun) -> None:
        SCRIPT.call(run, "nightly")

    class Nightly(Bare, tasks=[nightly]):
        pass

    return Nightly


def deploy(**options: Any) -> Harness:
    """Deploy the task a second before 2027 begins in its zone."""
    harness = MachineHarness(Bare)
    start = datetime(2027, 1, 1, tzinfo=ZoneInfo(options.get("timezone", "UTC")))
    harness.time_ms = round(start.timestamp() - 1) * 1000
    harness.restart(scheduled(**options))
    return harness


async def run_next(harness: Harness) -> datetime:
    (pending,) = harness.tasks.list()
    harness.advance(pending.delay)
    with suppress(ConnectionError):
        assert await harness.run_tasks_async(limit=1) == 1
    return SCRIPT.runs[-1][1].scheduled_at


JANUARY = datetime(2027, 1, 15, tzinfo=UTC)


@pytest.mark.parametrize("is_assigned", [False, True])
@pytest.mark.parametrize("options", [{"cron": "0 0 1 * *"}, {"every": 17 * DAY}])
async def test_harness_plans_periodic_tasks_from_its_start(
    options: dict[str, Any], *, is_assigned: bool
) -> None:
    harness = MachineHarness(scheduled(**options), start=None if is_assigned else JANUARY)
    if is_assigned:
        harness.time_ms = round(JANUARY.timestamp() * 1000)
    assert await run_next(harness) == datetime(2027, 2, 1, tzinfo=UTC)


@pytest.mark.parametrize("began_with", ["start", "assignment", "advance", "command"])
async def test_later_assignment_of_the_time_keeps_the_planned_run(began_with: str) -> None:
    machine = scheduled(cron="0 0 1 * *")
    harness = MachineHarness(machine, start=JANUARY if began_with == "start" else None)
    if began_with == "assignment":
        harness.time_ms += 1
    elif began_with == "advance":
        harness.advance(1)
    elif began_with == "command":
        assert await harness.run_tasks_async() == 0
    harness.time_ms += 40 * DAY * 1000
    assert await harness.run_tasks_async() == 1


@pytest.mark.parametrize("start", [JANUARY.replace(tzinfo=None), JANUARY.date(), 1000])
def test_harness_refuses_start_without_time_zone(start: Any) -> None:
    with pytest.raises(ConfigError, match="start must be a datetime with a time zone"):
        MachineHarness(Bare, start=start)


def test_harness_refuses_time_before_1970() -> None:
    with pytest.raises(ConfigError, match=r"start is 1969-.* begins in 1970"):
        MachineHarness(Bare, start=JANUARY.replace(year=1969))
    harness = MachineHarness(Bare)
    with pytest.raises(ConfigError, match="time_ms is -1, but"):
        harness.time_ms = -1


def test_harness_refuses_to_advance_by_a_timedelta() -> None:
    month: Any = timedelta(days=31)
    with pytest.raises(ConfigError, match="pass the total_seconds"):
        MachineHarness(Bare).advance(month)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("zone", "hour", "moved"),
    [
        ("Europe/Berlin", 2, ["03-28 03:00"]),  # 02:30 is skipped once, and repeated once.
        ("America/New_York", 1, []),
        ("America/Santiago", 0, ["09-05 01:00"]),  # One day has no midnight.
    ],
)
async def test_daily_job_runs_once_on_each_day_of_a_year(
    zone: str, hour: int, moved: list[str]
) -> None:
    harness = deploy(cron=f"30 {hour} * * *", timezone=zone)
    unusual: list[str] = []
    for day in range(365):
        instant = await run_next(harness)
        assert instant.date() == date(2027, 1, 1) + timedelta(day)
        assert instant.timestamp() * 1000 == harness.time_ms
        if (instant.hour, instant.minute) != (hour, 30):
            unusual.append(f"{instant:%m-%d %H:%M}")
    assert unusual == moved


def test_run_that_is_late_into_the_repeated_hour_is_not_repeated() -> None:
    late = datetime(2027, 10, 31, 2, 10, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    next_ms = Cron("30 2 * * *", "Europe/Berlin").next_after(round(late.timestamp()) * 1000)
    assert datetime.fromtimestamp(next_ms / 1000, UTC) == datetime(2027, 11, 1, 1, 30, tzinfo=UTC)


async def test_one_run_makes_up_for_downtime_even_if_the_schedule_changes() -> None:
    harness = deploy(cron="0 3 * * *")
    harness.advance(5 * DAY)
    harness.restart(scheduled(cron="0 4 * * *"))
    assert [f"{await run_next(harness):%d %H}" for _ in range(2)] == ["01 03", "06 04"]
    harness.restart(scheduled(every=60))
    assert [each.delay for each in harness.tasks.list()] == [60]
    harness.restart(scheduled())
    assert not harness.tasks.list()


@pytest.mark.parametrize("options", [{"every": 3600}, {"cron": "0 * * * *"}])
async def test_periodic_task_is_retried_until_its_next_period(options: dict[str, Any]) -> None:
    harness = deploy(**options)
    SCRIPT.bodies["nightly"] = refuse
    instants = [await run_next(harness) for _ in range(21)]
    assert instants == [instants[0]] * 20 + [instants[0] + timedelta(hours=1)]


async def test_instant_that_passes_during_a_run_is_made_up_for() -> None:
    harness = deploy(cron="0 3 * * *")
    SCRIPT.bodies["nightly"] = lambda _: harness.advance(DAY + 1)
    assert [(await run_next(harness)).day for _ in range(2)] == [1, 2]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"cron": "0 25 * * *"}, "Bad hour"),
        ({"cron": "0 0 30 2 *"}, "Bad day"),
        ({"cron": "@daily"}, "minute, hour"),
        ({"cron": "0 0 3 * * *"}, "minute, hour"),
        ({"cron": "0 3 * * *", "timezone": "Berlin"}, "IANA"),
        ({"cron": "0 3 * * *", "every": 5}, "either every or cron"),
        ({"timezone": "UTC"}, "only to cron"),
        ({"on_failure": lambda: None}, "lambda error:"),
    ],
)
def test_invalid_option_is_refused_at_the_declaration(
    options: dict[str, Any], message: str
) -> None:
    with pytest.raises(ConfigError, match=message):
        scheduled(**options)


async def test_periodic_task_that_no_machine_lists_refuses_the_join(members, monkeypatch):
    @task(cron="0 3 * * *")
    async def forgotten(run: TaskRun) -> None: ...

    monkeypatch.setitem(globals(), "forgotten", forgotten)
    member = await members.add(DISKLESS, machine=scheduled(every=60))
    with pytest.raises(ConfigError, match=r"forgotten would never run.*tasks=\[\.\.\.\].*Nightly"):
        member.join()

    class Other(Bare, tasks=[forgotten]):
        pass

    await member.start()


async def test_unlisted_task_in_another_module_refuses_the_machine_that_it_names(
    members, monkeypatch
):
    module = ModuleType("chores")
    monkeypatch.setitem(sys.modules, "chores", module)
    vars(module).update(task=task, TaskRun=TaskRun)
    exec("@task(every=1)\ndef expire(run: TaskRun): return Sessions.expire()", vars(module))

    class Sessions(Bare):
        pass

    class Other(Bare):
        pass

    with pytest.raises(ConfigError, match="expire would never run"):
        await members.start(DISKLESS, machine=Sessions)
    await members[0].start(machine=Other)
