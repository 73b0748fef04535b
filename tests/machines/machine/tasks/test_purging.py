"""Tasks that purge their group, or move its leadership in another way."""

import asyncio
from contextlib import suppress
from typing import Any, Final

import pytest

from mosaik import TaskRun, command, task
from mosaik.errors import PurgeIncomplete
from mosaik.machines.machine.replication.leader import worker as worker_module
from mosaik.machines.machine.replication.leader.worker import TaskWorker
from mosaik.replica.sessions.session_table import SessionTable
from mosaik.services.purge.member import Purger
from mosaik.testing import MachineHarness
from tests.groups.upgrades.support import CONSENSUS
from tests.machines.machine.tasks.support import SCRIPT, Office
from tests.support.members import Member, Members, Settings
from tests.support.probes import machine_host_of, replica_of
from tests.waiting import until

#: No test outlasts it, so none passes if a purge waits for the task that has called it.
ENDLESS: Final = 1000


@pytest.fixture
def short_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    """A lease is in log time, which passes as slowly as real time. This one has two seconds."""
    monkeypatch.setattr(worker_module, "_LEASE", 0)


@pytest.fixture
def purges(monkeypatch: pytest.MonkeyPatch) -> set[int]:
    """The indexes at which purges have begun."""
    apply, indexes = SessionTable._apply_purge, set[int]()

    def watched(table: SessionTable, *arguments: Any) -> None:
        apply(table, *arguments)
        indexes.add(table.purge.index)

    monkeypatch.setattr(SessionTable, "_apply_purge", watched)
    return indexes


class Turns:
    """Keeps the members in their turns until `may_end` is set."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.may_end = asyncio.Event()
        self.waiting: list[bytes] = []
        rewrite = Purger._rewrite_store

        async def delayed(purger: Purger) -> None:
            self.waiting.append(purger._port.peer)
            await self.may_end.wait()
            await rewrite(purger)

        patch.setattr(Purger, "_rewrite_store", delayed)


async def purge(run: TaskRun) -> Any:
    await run.group.purge()
    return Office.done("purged")


async def delete_and_purge(run: TaskRun) -> Any:
    await run.group.execute(Office.done("deleted"))
    return await purge(run)


@task(every=0.5)
async def often(run: TaskRun) -> Any:
    SCRIPT.runs.append(("often", run))
    return await purge(run)


@task
async def once(run: TaskRun) -> None:
    await SCRIPT.call(run, "once")


class Tidy(Office, tasks=[often, once]):
    @command
    def tidy_up(self) -> None:
        once.enqueue()


PATIENT: Final = Settings(machine=Office, consensus=CONSENSUS | {"task_grace_period": ENDLESS})
IMPATIENT: Final = Settings(machine=Office, consensus=CONSENSUS | {"task_grace_period": 0.01})


async def finished(member: Member, label: str = "purged") -> list[str]:
    await until(lambda: label in member.machine.finished, 60)
    labels: list[str] = member.machine.finished
    return labels


async def failed(member: Member) -> Any:
    async with asyncio.timeout(120):
        while not (tasks := await member.group.tasks.list(state="failed")):
            await asyncio.sleep(0.1)
    return tasks[0]


async def run_once(members: Members, count: int) -> None:
    leader, *_ = await members.form(count, PATIENT)
    SCRIPT.bodies["a"] = delete_and_purge
    await leader.group.execute(Office.add("a"))
    await until(lambda: "purged" in leader.machine.finished or len(SCRIPT.runs) > 1, 60)
    assert SCRIPT.labels == ["a"], "repeated"
    assert leader.machine.finished == ["deleted", "purged"]


@pytest.mark.slow_variants
@pytest.mark.parametrize("count", [1, 3])
async def test_task_that_deletes_and_purges_runs_once_and_begins_one_purge(
    count: int, members: Members, purges: set[int]
) -> None:
    await run_once(members, count)
    assert len(purges) == 1


@pytest.mark.slow
async def test_each_call_of_concurrent_callers_gets_a_later_purge(members: Members) -> None:
    leader, follower, _ = await members.form(3, PATIENT)
    calls: list[tuple[int, int]] = []

    async def check(group: Any) -> None:
        deleted_at = int(await group.execute(Office.done("deleted")))
        calls.append((deleted_at, (await group.purge()).index))

    async def purge_twice(run: TaskRun) -> Any:
        await check(run.group)
        await check(run.group)
        return Office.done("purged")

    SCRIPT.bodies.update(a=purge_twice, b=purge_twice)
    await leader.group.execute(Office.add_all(["a", "b"]))
    await check(follower.group)
    await until(lambda: leader.machine.finished.count("purged") == 2, 60)
    assert [deleted_at < index for deleted_at, index in calls] == [True] * 5
    assert SCRIPT.labels == ["a", "b"]


async def runs_during_long_turn(members: Members, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Keep the former leader in its turn beyond the lease and the timeout, and block its renewals."""
    leader, *_ = await members.form(3, PATIENT)
    turns, proceed = Turns(monkeypatch), asyncio.Event()
    may_claim = Purger._may_claim
    worker: Any = machine_host_of(leader.group).leader.task_runner

    async def body(run: TaskRun) -> Any:
        await proceed.wait()
        return await purge(run)

    async def renew_late() -> None:
        await turns.may_end.wait()
        await TaskWorker._renew(worker)

    def leader_first(purger: Purger, *arguments: Any, **options: Any) -> bool:
        is_admitted = purger._port.peer == leader.peer or turns.may_end.is_set()
        return is_admitted and may_claim(purger, *arguments, **options)

    worker._renew = renew_late
    SCRIPT.bodies["a"] = body
    await leader.group.execute(Office.add("a"))
    await until(lambda: SCRIPT.runs)
    (run,) = worker._runs.values()
    run.timer.cancel()
    run.timer = worker._later(5, lambda: worker._on_timeout(run))
    monkeypatch.setattr(Purger, "_may_claim", leader_first)
    proceed.set()
    await until(lambda: turns.waiting == [leader.peer])
    await leader.group.execute(Office.add("other"))
    await finished(leader, "other")
    log_time = replica_of(leader.group).log_time
    expired_ms = log_time() + 3000
    await asyncio.sleep(6)
    await until(lambda: log_time() > expired_ms, 60)
    turns.may_end.set()
    await finished(leader)
    return SCRIPT.labels


@pytest.mark.slow
@pytest.mark.usefixtures("short_lease")
async def test_long_purge_delays_no_task_and_outlasts_lease_and_timeout(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert await runs_during_long_turn(members, monkeypatch) == ["a", "other"]


async def purges_after_restart(
    body: Any, members: Members, purges: set[int], patch: pytest.MonkeyPatch
) -> int:
    member = await members.start(IMPATIENT)
    turns = Turns(patch)
    SCRIPT.bodies["a"] = body
    await member.group.execute(Office.add("a"))
    await until(lambda: turns.waiting)
    await member.stop()
    turns.may_end.set()
    await member.start()
    await finished(member)
    assert SCRIPT.labels == ["a", "a"]
    return len(purges)


@pytest.mark.slow
@pytest.mark.parametrize(("body", "count"), [(purge, 1), (delete_and_purge, 2)])
async def test_rerun_joins_its_purge_unless_it_has_changed_data(
    body: Any, count: int, members: Members, purges: set[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert await purges_after_restart(body, members, purges, monkeypatch) == count


@pytest.mark.slow
async def test_rerun_does_not_join_a_purge_whose_call_has_returned(
    members: Members, purges: set[int]
) -> None:
    async def body(run: TaskRun) -> Any:
        if run.attempt == 1:
            await run.group.purge()
            await run.group.execute(Office.done("deleted"))
            await asyncio.Event().wait()
        return await purge(run)

    member = await members.start(IMPATIENT)
    SCRIPT.bodies["a"] = body
    await member.group.execute(Office.add("a"))
    await finished(member, "deleted")
    await member.restart()
    await finished(member)
    assert len(purges) == 2


@pytest.mark.slow
@pytest.mark.usefixtures("short_lease")
async def test_run_of_dead_former_leader_is_repeated_when_its_lease_expires(
    members: Members,
) -> None:
    async def body(run: TaskRun) -> Any:
        if run.attempt == 1:
            await run.group.transfer_leadership()
            replica_of(run.group).request_stop()
            await asyncio.Event().wait()
        return Office.done("again")

    leader, follower, _ = await members.form(3, PATIENT)
    SCRIPT.bodies["a"] = body
    await leader.group.execute(Office.add("a"))
    await finished(follower, "again")
    assert SCRIPT.runs[0][1].is_cancelled


@pytest.mark.slow
async def test_run_on_former_leader_can_be_cancelled(members: Members) -> None:
    async def body(run: TaskRun) -> None:
        await run.group.transfer_leadership()
        await run.group.tasks.cancel(id=run.id)
        await asyncio.Event().wait()

    leader, *_ = await members.form(3, PATIENT)
    SCRIPT.bodies["a"] = body
    await leader.group.execute(Office.add("a", queue="q"))
    await leader.group.execute(Office.add("next", queue="q"))
    await finished(leader, "next")
    assert SCRIPT.runs[0][1].is_cancelled
    assert SCRIPT.labels == ["a", "next"]


@pytest.mark.slow
async def test_incomplete_purge_fails_task_at_once_and_retry_begins_another(
    members: Members, purges: set[int]
) -> None:
    leader, _, absent = await members.form(3, PATIENT)
    await absent.stop()
    SCRIPT.bodies["a"] = purge
    await leader.group.execute(Office.add("a"))
    report = await failed(leader)
    assert (report.runs, report.error.partition(":")[0]) == (1, "PurgeIncomplete")
    await absent.start()
    await leader.group.tasks.retry(id=report.id)
    await finished(leader)
    assert len(purges) == 2


@pytest.mark.slow
async def test_each_period_on_a_thread_or_the_loop_begins_its_own_purge(
    members: Members, purges: set[int]
) -> None:
    def blocking(run: Any) -> Any:
        run.group.purge()
        return Office.done("thread")

    SCRIPT.bodies["chore"] = blocking
    member = await members.start(machine=Tidy, consensus=CONSENSUS | {"task_grace_period": ENDLESS})
    await member.group.execute(Office.add("chore"))
    await until(lambda: member.machine.finished.count("purged") > 1, 60)
    await member.group.tasks.pause("often")
    await until(lambda: len(member.machine.finished) == len(SCRIPT.runs), 60)
    assert "thread" in member.machine.finished
    assert len(purges) == len(SCRIPT.runs)


@pytest.mark.slow
async def test_task_that_was_cancelled_and_has_not_stopped_fails_the_purge(
    members: Members,
) -> None:
    async def body(_: TaskRun) -> None:
        with suppress(asyncio.CancelledError):
            await may_end.wait()
        await may_end.wait()

    member = await members.start(PATIENT)
    may_end = asyncio.Event()
    SCRIPT.bodies["a"] = body
    await member.group.execute(Office.add("a", key="k"))
    await until(lambda: SCRIPT.runs)
    await member.group.execute(Office.drop("k"))
    (obstacle,) = (await member.group.purge()).obstacles
    may_end.set()
    assert obstacle.startswith("cancelled tasks of job")


@pytest.mark.slow
async def test_task_without_data_whose_purge_failed_does_not_fail_later_ones(
    members: Members,
) -> None:
    async def incomplete(_: TaskRun) -> None:
        raise PurgeIncomplete("a member is unavailable")

    member = await members.start(machine=Tidy)
    await member.group.tasks.pause("often")
    SCRIPT.bodies["once"] = incomplete
    await member.group.execute(Tidy.tidy_up())
    await failed(member)
    assert (await member.group.purge()).is_complete


async def test_task_cannot_leave(members: Members) -> None:
    member = await members.start(PATIENT)
    errors: list[BaseException | None] = []

    async def body(run: TaskRun) -> None:
        errors.extend(
            await asyncio.gather(run.group.leave(end_cluster=True), return_exceptions=True)
        )

    SCRIPT.bodies["a"] = body
    await member.group.execute(Office.add("a"))
    await until(lambda: errors)
    assert "cannot make its node leave" in str(errors[0])


def test_harness_lets_a_task_purge() -> None:
    office = MachineHarness(Office)
    SCRIPT.bodies["a"] = purge
    office.execute(Office.add("a"))
    office.run_tasks()
    assert office.machine.finished == ["purged"]
