"""Tasks share a process with their node, and must leave it its event loop and its threads."""

import asyncio
import decimal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from mosaik import Machine, TaskRun, command, task
from mosaik._util.gil import Delay, LockSharer
from mosaik.machines.machine.replication.leader import start_pacer, worker
from tests.machines.machine.tasks.support import SCRIPT, Office
from tests.support.members import Members
from tests.waiting import turns, until


@task(concurrency=10)
async def block(run: TaskRun) -> None:
    SCRIPT.runs.append(("block", run))
    time.sleep(0.01)


class Burst(Machine, name="burst", tasks=[block]):
    @command
    def add(self) -> None:
        for _ in range(10):
            block.enqueue()


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "most"), [(start_pacer._SLICE, 1), (1000, 10)])
async def test_one_iteration_starts_only_the_tasks_that_fit_a_slice(
    seconds: float, most: int, members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(start_pacer, "_SLICE", seconds)
    member = await members.start(machine=Burst)
    added = member.group.execute(Burst.add())
    starts = set[int]()
    while (before := len(SCRIPT.runs)) < 10:
        await turns()
        starts.add(len(SCRIPT.runs) - before)
    await added
    assert max(starts) == most


async def test_snapshot_and_retry_work_while_tasks_fill_the_default_executor(
    members: Members,
) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    member = await members.start(machine=Office)
    release = threading.Event()
    SCRIPT.bodies["a"] = lambda _: asyncio.to_thread(lambda: release.wait() and None)
    try:
        await member.group.execute(Office.add("a"))
        await until(lambda: SCRIPT.runs)
        async with asyncio.timeout(20):
            await member.group.snapshot()
            await member.group.tasks.retry(state="failed")
    finally:
        release.set()


async def test_status_of_delayed_node_names_the_task_on_a_thread(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(machine=Office)
    release = threading.Event()
    SCRIPT.bodies["chore"] = lambda _: release.wait() and None
    monkeypatch.setattr(LockSharer, "delay", Delay("threads", 0.1))
    assert "task_delays_node" not in str((await member.group.inspect()).problems)
    try:
        await member.group.execute(Office.add("chore"))
        await until(lambda: SCRIPT.runs)
        problems = {each.code: each for each in (await member.group.inspect()).problems}
    finally:
        release.set()
    assert problems["task_delays_node"].message.endswith(": chore.")


@pytest.mark.slow
async def test_status_names_a_delaying_task_after_its_end(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker, "_LONG_COMPUTING", 1e-9)
    SCRIPT.bodies["chore"] = lambda _: Office.done(str(sum(range(2_000_000))))
    member, follower, _ = await members.form(3, machine=Office)
    await member.group.execute(Office.add_all(["a", "chore"]))
    await until(lambda: len(member.machine.finished) == 2)
    problems = {each.code: each for each in (await member.group.inspect()).problems}
    assert problems["task_delays_node"].message.endswith(": chore.")
    codes = {each.code for each in (await follower.group.inspect()).problems}
    assert codes & {"member_task_slow", "member_unhealthy"} == {"member_task_slow"}


async def test_run_on_a_thread_does_not_get_the_decimal_settings_of_an_earlier_one(members):
    precisions = []

    def change_precision(_):
        precisions.append(decimal.getcontext().prec)
        decimal.getcontext().prec = 3

    member = await members.start(machine=Office)
    SCRIPT.bodies["chore"] = change_precision
    for count in 1, 2:
        await member.group.execute(Office.add("chore"))
        await until(lambda count=count: len(precisions) == count)
    assert precisions == [28, 28]
