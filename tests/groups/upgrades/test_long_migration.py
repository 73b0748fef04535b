"""Members change while the leader migrates a `Machine`."""

import asyncio
from collections.abc import Callable

from mosaik import Machine, command
from mosaik.machines.machine.replication.leader.owner import MachineLeader
from tests.support.members import Members
from tests.support.probes import machine_host_of


class Old(Machine, name="tally"):
    total: int = 0

    @command
    def add(self) -> int:
        self.total += 1
        return self.total


class New(Old, version=2):
    def migrate(self, version: int) -> None:
        self.total += 100


async def test_migration_is_discarded_if_a_member_is_rolled_back_meanwhile(
    members: Members,
) -> None:
    await members.form(3, machine=Old)
    for member in (members[0], members[1]):
        await member.restart(machine=New)
    group, last = members[0].group, members[2]
    if (leader := (await members.leader_first())[0]) is not members[0]:
        await leader.group.transfer_leadership(members[0].peer)
    work = machine_host_of(group).leader
    assert isinstance(work, MachineLeader)
    evaluator, held = work.evaluator, asyncio.Queue[Callable[[], None]]()
    spawn, evaluator._spawn = evaluator._spawn, held.put_nowait
    await last.restart(machine=New)
    migrate = await held.get()
    evaluator._spawn = spawn

    await last.restart(machine=Old)
    applied = group.applied
    spawn(migrate)
    await group.when().committed().reaches(applied + 1)
    await group.snapshot()  # The discarded parts must not hold it up.
    assert (await group.execute(New.add())).result == 1
    assert group.machine_version == 1

    await last.restart(machine=New)
    assert await group.upgrade() == 2
    assert (await group.execute(New.add())).result == 102
