"""An orderly stop and a voluntary move of the leadership wait for running tasks."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

import pytest

from mosaik import Rejected, TaskRun
from mosaik.errors import AdditionNotInForce
from mosaik.machines.machine.replication.leader.worker import TaskWorker
from mosaik.services import leadership
from tests.groups.upgrades.support import CONSENSUS
from tests.machines.machine.tasks.bank import FAULTS, Bank
from tests.machines.machine.tasks.support import SCRIPT, Office
from tests.planting import returns
from tests.support.members import Member, Members
from tests.support.probes import machine_host_of, port_of, replica_of
from tests.waiting import until

Move = Callable[[list[Member]], Awaitable[object]]


async def slow_body(run: TaskRun) -> Any:
    """Outlast the beginning of the wait for it, however late that comes."""
    worker = machine_host_of(run.group).leader.task_runner
    assert isinstance(worker, TaskWorker)
    await until(lambda: run.attempt > 1 or worker._holds or worker._is_closing, 60)
    await asyncio.sleep(3)
    await run.group.execute(Office.add("next"))
    return Office.done("slow")


async def start_slow_task(members: Members, task_grace_period: float = 60) -> list[Member]:
    await members.form(
        3, machine=Office, consensus=CONSENSUS | {"task_grace_period": task_grace_period}
    )
    SCRIPT.bodies["slow"] = slow_body
    await members[0].group.execute(Office.add("slow"))
    await until(lambda: SCRIPT.runs)
    return await members.leader_first()


async def start_all(members: list[Member]) -> None:
    await asyncio.gather(*(member.start() for member in members))


async def stop_of_all(members: list[Member]) -> None:
    await asyncio.gather(*(member.stop() for member in members))
    await start_all(members[1:])


async def stop_of_followers_first(members: list[Member]) -> None:
    for member in reversed(members):
        await member.stop()
    await start_all(members[1:])


async def stop_of_leader(members: list[Member]) -> None:
    await members[0].node.groups.close()


async def transfer(members: list[Member]) -> None:
    await members[0].group.transfer_leadership()


async def leave(members: list[Member]) -> None:
    await members[0].group.leave()


async def purge(members: list[Member]) -> None:
    await members[0].group.purge()


MOVES: Final = (
    stop_of_all,
    stop_of_followers_first,
    stop_of_leader,
    transfer,
    leave,
    purge,
)


async def runs_across(move: Move, members: list[Member]) -> list[tuple[str, int]]:
    await move(members)
    await until(lambda: {"slow", "next"} <= {*members[1].machine.finished})
    return [(label, run.attempt) for label, run in SCRIPT.runs]


@pytest.mark.slow
@pytest.mark.parametrize("move", MOVES)
async def test_running_task_uses_its_group_and_is_not_repeated(
    move: Move, members: Members
) -> None:
    members[:] = await start_slow_task(members)
    assert await runs_across(move, members) == [("slow", 1), ("next", 1)]


async def spreading_spares_a_task(members: Members, moment: str, patch: pytest.MonkeyPatch) -> None:
    """Begin a task at a moment of a move. The leader must stay until the task has ended."""
    leader, target, _ = await members.form(
        3, machine=Office, consensus=CONSENSUS | {"task_grace_period": 0.2}
    )
    running, mover = replica_of(leader.group), leadership.LeaderMover(list)
    worker: Any = running.host.leader.task_runner
    may_end = asyncio.Event()

    async def body(_: TaskRun) -> None:
        await may_end.wait()

    async def begin_task(_: object) -> None:
        await leader.group.execute(Office.add("long"))
        if moment == "proposed":
            assert worker._alarm.is_ringing
            assert not worker._runs
        else:
            await until(lambda: SCRIPT.runs)

    SCRIPT.bodies["long"] = body
    returns(leadership._target, running.bonds.get(target.peer)).plant(patch)
    returns(leadership._is_ready, True).plant(patch)
    mover._is_due(running, 0)
    assert mover._is_due(running, 10)
    with pytest.MonkeyPatch.context() as inner:
        inner.setattr(type(running.mesh.statuses), "refresh", begin_task)
        await mover._move(running)
    assert leader.group.is_leader, "moved"
    assert not mover._is_due(running, 10)
    may_end.set()
    await until(lambda: mover._is_due(running, 10))
    await mover._move(running)
    assert (leader.group.is_leader, SCRIPT.labels) == (False, ["long"])


@pytest.mark.slow_variants
@pytest.mark.parametrize("moment", ["running", "proposed"])
async def test_spreading_is_left_out_if_a_task_starts_after_the_decision(
    moment: str, members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    await spreading_spares_a_task(members, moment, monkeypatch)


@pytest.mark.slow
async def test_stop_of_all_hands_over_a_task_that_outlasts_the_period(members: Members) -> None:
    members[:] = await start_slow_task(members, task_grace_period=0.2)
    await stop_of_all(members)
    await until(lambda: len(SCRIPT.runs) == 2)
    assert [(it.runs, it.lost_runs) for it in await members[1].group.tasks.list()] == [(2, 0)]


@pytest.mark.slow
async def test_resigning_leader_and_spare_follower_do_not_wait(members: Members) -> None:
    leader, _, spare = await start_slow_task(members)
    await spare.stop()
    port_of(leader.group).resign()
    await until(lambda: len(SCRIPT.runs) == 2)
    assert SCRIPT.labels == ["slow", "slow"]


@pytest.mark.slow
async def test_rejection_during_the_wait_is_final(members: Members) -> None:
    async def reject_later(_: TaskRun) -> None:
        await until(lambda: worker._is_closing)
        raise Rejected("no")

    member = await members.start(machine=Office, consensus=CONSENSUS | {"task_grace_period": 60})
    worker: Any = machine_host_of(member.group).leader.task_runner
    SCRIPT.bodies["a"] = reject_later
    await member.group.execute(Office.add("a"))
    await until(lambda: SCRIPT.runs)
    group = await member.restart()
    assert [(it.state, it.runs) for it in await group.tasks.list()] == [("failed", 1)]


async def test_stop_hands_over_a_command_that_waits_for_the_rollout(members: Members) -> None:
    member = await members.start(machine=Bank, consensus=CONSENSUS | {"task_grace_period": 1000})
    SCRIPT.bodies["a"] = lambda _: Bank.settle("paid")
    FAULTS[:] = [AdditionNotInForce("wait") for _ in range(1000)]
    await member.group.execute(Bank.order("a"))
    await until(lambda: len(FAULTS) < 1000)
    async with asyncio.timeout(30):
        await member.stop()
    FAULTS.clear()
    await member.start()
    await until(lambda: member.machine.finished == ["paid"])
    assert SCRIPT.labels == ["a"]
