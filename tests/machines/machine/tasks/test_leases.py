"""Runs that go on under a lease, after their node has ceased to lead."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from mosaik import TaskRun, command
from tests.groups.upgrades.support import CONSENSUS
from tests.machines.machine.tasks.support import SCRIPT, Office
from tests.support.members import Member, Members
from tests.waiting import until


class LargerOffice(Office):
    @command
    def stamp(self, label: str) -> None:
        self.finished.append(f"stamped {label}")


async def lease_run(leader: Member, result: Callable[[], object]) -> asyncio.Event:
    """Leave a run on a former leader, with a second task in its queue. The event lets it return."""
    is_leased, may_return = asyncio.Event(), asyncio.Event()

    async def body(run: TaskRun) -> Any:
        if run.attempt > 1:
            return Office.done("again")
        await run.group.transfer_leadership()
        is_leased.set()
        await may_return.wait()
        return result()

    SCRIPT.bodies["a"] = body
    await leader.group.execute(Office.add_all(["a", "next"], queue="q"))
    await is_leased.wait()
    return may_return


@pytest.mark.slow
async def test_former_leader_that_is_cut_off_cancels_its_run_before_another_begins(
    members: Members,
) -> None:
    leader, other, _ = await members.form(3, machine=Office)
    await lease_run(leader, lambda: None)
    first = SCRIPT.runs[0][1]
    await asyncio.sleep(7)
    assert not first.is_cancelled
    members.world.hub.isolate(leader.peer)
    await asyncio.sleep(7)
    assert first.is_cancelled
    assert not other.machine.finished


@pytest.mark.slow
@pytest.mark.parametrize(("ends", "label"), [(True, "a"), (False, "again")])
async def test_former_leader_that_stops_finishes_or_hands_over_its_run(
    ends: bool, label: str, members: Members
) -> None:
    leader, other, _ = await members.form(
        3, machine=Office, consensus=CONSENSUS | {"task_grace_period": 5}
    )
    may_return = await lease_run(leader, lambda: Office.done("a"))
    if ends:
        asyncio.get_running_loop().call_later(1, may_return.set)
    await leader.stop()
    await until(lambda: len(other.machine.finished) > 1, 5)
    assert other.machine.finished == [label, "next"]


@pytest.mark.slow
async def test_returned_command_that_the_next_leader_lacks_waits_for_the_rollout(
    members: Members,
) -> None:
    await members.form(3, machine=Office)
    first, *others = members
    await first.restart(machine=LargerOffice)
    leader, *_ = await members.leader_first()
    await leader.group.transfer_leadership(first.peer)
    (await lease_run(first, lambda: LargerOffice.stamp("a"))).set()
    while not (await first.group.tasks.list())[0].has_returned:
        await asyncio.sleep(0.1)
    for member in others:
        await member.restart(machine=LargerOffice)
    await until(lambda: len(first.machine.finished) > 1, 30)
    assert first.machine.finished == ["stamped a", "next"]
    assert SCRIPT.labels == ["a", "next"]
