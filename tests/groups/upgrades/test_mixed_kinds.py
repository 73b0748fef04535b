"""A `Machine` and a plain `StateMachine` that claim the same signature meet in one group."""

import asyncio
from typing import Any

import pytest

from mosaik import GroupMismatch, GroupTerminated, Machine, command
from mosaik.machines import Counter
from mosaik.primitives.ids import Digest
from mosaik.primitives.machine_spec import MachineSpec, machine_spec_codec
from mosaik.replica.bonds.wire import Declaration
from tests.support.members import STABLE, Members
from tests.support.probes import machine_host_of, mesh_of


class Tally(Machine, name="tally"):
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


class PlainTally(Counter):
    def signature(self) -> Digest:
        return Tally().signature()


ADD_ONE: dict[type, Any] = {Tally: Tally.add(1), PlainTally: Counter.Increment(1)}
both_ways = pytest.mark.parametrize(("kind", "other"), [(Tally, PlainTally), (PlainTally, Tally)])


@pytest.mark.slow
@both_ways
async def test_new_member_of_the_other_kind_stops_and_the_group_continues(
    members: Members, kind: type, other: type
) -> None:
    _, follower, _ = await members.form(3, STABLE, machine=kind)
    await follower.group.execute(ADD_ONE[kind])
    with pytest.raises(GroupTerminated, match="with the same signature") as raised:
        await members.start(machine=other)
    assert isinstance(raised.value.__cause__, GroupMismatch)
    assert (await follower.group.execute(ADD_ONE[kind])).result == 2


@pytest.mark.slow
@both_ways
async def test_bootstrap_of_mixed_kinds_lets_only_one_kind_apply_commands(
    members: Members, kind: type, other: type
) -> None:
    members.voters = 3
    for machine in (kind, kind, other):
        await members.join(STABLE, machine=machine)
    await asyncio.sleep(10)
    stopped = set[bool]()
    for member in members:
        if any(each.code == "ended" for each in (await member.group.inspect()).problems):
            with pytest.raises(GroupTerminated, match="with the same signature"):
                await member.group.execute(ADD_ONE[type(member.machine)])
            stopped.add(isinstance(member.machine, Machine))
    assert len(stopped) == 1


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", [Tally, PlainTally])
async def test_malformed_declaration_is_refused_by_a_machine_and_unread_by_a_plain_one(
    members: Members, kind: type
) -> None:
    leader, follower, _ = await members.form(3, STABLE, machine=kind)
    in_force = machine_host_of(leader.group).applier.machine_spec
    bond = mesh_of(follower.group).bonds.get(leader.peer)
    assert bond is not None
    malformed = MachineSpec(1, in_force.signature, contents=b"[]")
    bond.send(Declaration(machine_spec_codec.encode(malformed)))
    await asyncio.sleep(3)
    assert bond.is_terminated == (kind is Tally)
    assert (await follower.group.execute(ADD_ONE[kind])).result == 1
    assert (await leader.group.inspect()).has_quorum
    assert machine_host_of(leader.group).applier.machine_spec == in_force
