"""Tasks in a real group: when their functions are called, cancelled and called again."""

import asyncio
import sys
import threading
from typing import Any

import pytest

from mosaik import Retry, TaskRun, command
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.tasks.store import Phase, TaskState, TaskStore
from mosaik.replica.bonds.quiescence import Quiescence
from tests.groups.lagging import hold_applying
from tests.groups.upgrades.support import CONSENSUS
from tests.machines.machine.tasks.support import SCRIPT, Bare, Office, Ticking, refuse
from tests.planting import returns
from tests.support.members import Member, Members
from tests.support.probes import driver_of, machine_host_of, requests_of
from tests.waiting import leave_time, until


def tasks_of(member: Member) -> list[TaskState]:
    runner = runner_of(member.machine)
    assert runner is not None
    return [*TaskStore(runner.rows).all()]


async def start_endless(member: Member) -> TaskRun:
    SCRIPT.bodies["endless"] = lambda _: asyncio.Event().wait()
    await member.group.execute(Office.add("endless", key="k", queue="q"))
    await until(lambda: SCRIPT.runs)
    return SCRIPT.runs[0][1]


@pytest.mark.slow
async def test_nothing_runs_before_its_start_is_committed(members: Members) -> None:
    leader, follower, _ = await members.form(3, machine=Office)
    await leader.group.execute(Office.add("a", after=0.5))
    members.world.hub.isolate(leader.peer)
    lost = leader.group.feed(Office.add("lost"))
    await until(lambda: follower.machine.finished)
    lost.cancel()
    assert SCRIPT.labels == ["a"]


@pytest.mark.slow
async def test_deposed_leader_cancels_its_run_and_the_next_repeats_it(members: Members) -> None:
    leader, follower, _ = await members.form(3, machine=Office)
    first = await start_endless(leader)
    SCRIPT.bodies.clear()
    members.world.hub.isolate(leader.peer)
    await until(lambda: follower.machine.finished and not leader.group.is_leader)
    assert [(run.id, run.attempt) for _, run in SCRIPT.runs] == [(first.id, 1), (first.id, 2)]
    assert first.is_cancelled


@pytest.mark.slow
async def test_transfer_is_free_and_a_followers_restart_disturbs_nothing(members: Members) -> None:
    leader, follower, other = await members.form(3, machine=Office)
    first = await start_endless(leader)
    await other.restart()
    assert not first.is_cancelled
    await leader.group.transfer_leadership(follower.peer)
    await until(lambda: len(SCRIPT.runs) == 2)
    assert [(it.failures, it.lost_runs) for it in tasks_of(follower)] == [(0, 0)]


@pytest.mark.slow
async def test_close_lets_short_runs_finish_and_hands_over_the_rest(members: Members) -> None:
    member = await members.start(machine=Office)
    await start_endless(member)
    SCRIPT.bodies["short"] = lambda _: asyncio.sleep(0.2)
    await member.group.execute(Office.add("short"))
    await until(lambda: len(SCRIPT.runs) == 2)
    await member.restart()
    await until(lambda: len(SCRIPT.runs) >= 3)
    assert [(it.runs, it.failures, it.lost_runs) for it in tasks_of(member)] == [(2, 0, 0)]


@pytest.mark.slow
async def test_safe_mode_holds_tasks(members: Members) -> None:
    member = await members.start(machine=Office, consensus=CONSENSUS | {"safe_mode": True})
    await member.group.execute(Office.add("a"))
    await leave_time(1)
    assert not SCRIPT.runs
    await member.restart(consensus=CONSENSUS | {"safe_mode": False})
    await until(lambda: member.machine.finished)


@pytest.mark.slow
async def test_thread_that_outlives_its_timeout_keeps_its_slot(members: Members) -> None:
    member = await members.start(machine=Office)
    release = threading.Event()
    SCRIPT.bodies["chore"] = lambda run: release.wait() and Office.done(str(run.attempt))
    try:
        await member.group.execute(Office.add("chore"))
        await until(lambda: tasks_of(member)[0].error.startswith("TimeoutError"))
        await leave_time(0.5)
        assert [run.is_cancelled for _, run in SCRIPT.runs] == [True]
        await leave_time(3)
        problems = {each.code: each for each in (await member.group.inspect()).problems}
        assert "task chore" in problems["task_hung"].message
        assert "process=True" in problems["task_hung"].remedy
    finally:
        release.set()
    await until(lambda: not tasks_of(member))
    assert member.machine.finished == ["2"]
    assert "task_hung" not in str((await member.group.inspect()).problems)


@pytest.mark.slow
async def test_cancelled_thread_keeps_its_queue_until_its_timeout(members: Members) -> None:
    member = await members.start(machine=Office)
    release = threading.Event()
    SCRIPT.bodies["chore"] = lambda _: release.wait() and None
    try:
        await member.group.execute(Office.add_all(["chore", "next"], "q"))
        await until(lambda: SCRIPT.runs)
        await member.group.tasks.cancel(id=SCRIPT.runs[0][1].id)
        await leave_time(1)
        assert SCRIPT.labels == ["chore"]
        await leave_time(4)
        assert SCRIPT.labels == ["chore", "next"]
    finally:
        release.set()
    await until(lambda: member.machine.finished)


@pytest.mark.slow
async def test_attempts_and_delays_survive_restarts(members: Members) -> None:
    member = await members.start(machine=Office)
    SCRIPT.bodies["a"] = refuse
    await member.group.execute(Office.add("a"))
    await until(lambda: tasks_of(member)[0].failures)
    await member.group.snapshot()
    await member.restart()
    await until(lambda: tasks_of(member)[0].phase is Phase.FAILED)
    (task,) = tasks_of(member)
    assert (len(SCRIPT.runs), task.error) == (3, "ConnectionError: refused")
    assert task.due_ms - task.first_due_ms >= 3000


async def test_cancelled_coroutine_stops_and_frees_its_queue(members: Members) -> None:
    member = await members.start(machine=Office)
    await start_endless(member)
    await member.group.execute_many([Office.add("next", queue="q"), Office.drop("k")])
    await until(lambda: not tasks_of(member))
    assert SCRIPT.labels == ["endless", "next"]


async def test_result_overtakes_a_backlog_but_no_acknowledged_command(members: Members) -> None:
    member, finish = await members.start(machine=Office), asyncio.Event()

    async def work(_: TaskRun) -> object:
        await finish.wait()
        return Office.done("a")

    SCRIPT.bodies["a"] = work
    await member.group.execute(Office.add("a"))
    await until(lambda: SCRIPT.runs)
    with hold_applying(member):
        await member.group.feed(Office.done("acknowledged"))
        backlog = asyncio.gather(*(member.group.feed(Office.done("fed")) for _ in range(300)))
        finish.set()
        await until(lambda: requests_of(member.group).commands_pending == 302)
    await backlog
    finished = await member.group.query(Office.listed())
    assert finished.index("acknowledged") < finished.index("a") < 200


async def test_waiting_task_is_not_read_for_other_commands(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(machine=Office)
    await member.group.execute(Office.add("a", after=1e6))
    await member.group.execute(Office.done("first"))
    reads: list[str] = []
    monkeypatch.setattr(TaskStore, "find", reads.append)
    await member.group.execute(Office.done("second"))
    assert (await member.group.query(Office.listed()), reads) == (["first", "second"], [])


async def test_retries_are_spread_and_never_earlier_than_asked(members: Members) -> None:
    def throttle(_: TaskRun) -> None:
        raise Retry(after=1e6)

    member = await members.start(machine=Office)
    SCRIPT.bodies["a"] = throttle
    await member.group.execute(Office.add_all(["a"] * 20))
    await until(lambda: all(it.failures for it in tasks_of(member)))
    shares = sorted((it.due_ms - it.first_due_ms) / 1e9 for it in tasks_of(member))
    assert 1 <= shares[0] < shares[-1] - 0.02 < 1.24


async def test_task_can_neither_exit_nor_close_the_group(members: Members) -> None:
    member = await members.start(machine=Office)
    SCRIPT.bodies.update(close=lambda run: run.group.close(), exit=sys.exit, chore=sys.exit)
    await member.group.execute(Office.add_all(["close", "exit", "chore"]))
    await until(lambda: [it.error[:10] for it in tasks_of(member)] == ["SystemExit"] * 2)
    assert await member.group.query(Office.listed()) == []


async def test_plain_function_has_its_own_thread_and_a_blocking_group(members: Members) -> None:
    def body(run: Any) -> object:
        run.group.execute(Office.done(threading.current_thread().name))
        return Office.done(str(len(run.group.query(Office.listed()))))

    member = await members.start(machine=Office)
    SCRIPT.bodies["chore"] = body
    await member.group.execute(Office.add("chore"))
    await until(lambda: member.machine.finished == ["mosaik-task", "1"])


@pytest.mark.slow
async def test_new_task_waits_for_every_member(members: Members) -> None:
    await members.form(3, machine=Bare)
    group = await members[0].restart(machine=Ticking)
    await members[1].restart(machine=Ticking)
    await members[2].stop()
    waiting = group.execute(Office.add("a"))
    leaders = [machine_host_of(member.group).deferrals for member in members[:2]]
    await until(lambda: any("enqueues the task job" in each.reason for each in leaders))
    assert not tasks_of(members[0])
    members[2].join(machine=Ticking)
    await waiting
    await until(lambda: members[0].machine.finished in (["a", "tick"], ["tick", "a"]))


class Extended(Office):
    @command
    def archive(self) -> None:
        self.finished.append("archived")


@pytest.mark.slow
async def test_returned_command_waits_for_the_rollout_without_another_run(members: Members) -> None:
    await members.form(3, machine=Office)
    group = await members[0].restart(machine=Extended)
    await (await members.leader_first())[0].group.transfer_leadership(members[0].peer)
    SCRIPT.bodies["a"] = lambda _: Extended.archive()
    await group.execute(Office.add("a"))
    await until(lambda: tasks_of(members[0])[0].error.startswith("AdditionNotInForce"))
    for member in members[1:]:
        await member.restart(machine=Extended)
    await until(lambda: members[0].machine.finished)
    assert (SCRIPT.labels, tasks_of(members[0])) == (["a"], [])


@pytest.mark.slow
async def test_group_is_quiescent_until_a_task_is_due(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    returns(Quiescence._is_worthwhile, True).plant(monkeypatch)  # as with several groups
    leader, *_ = await members.form(3, machine=Office)
    index = await leader.group.execute(Office.add("a", after=8))
    await until(lambda: driver_of(leader.group)._quiescence.is_quiescent)
    assert leader.group.applied == index
    await until(lambda: leader.machine.finished)
