"""When a group learns that every member speaks a new protocol version."""

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Final

import pytest
from msgspec.structs import replace

from mosaik.groups import Observer
from mosaik.protocol.versions import SUPPORTED, VersionRange
from tests.groups.upgrades.support import CONSENSUS, MANUAL_UPGRADE, V1, V2, Add, speaking
from tests.support.members import Member, Members
from tests.support.probes import applier_of
from tests.waiting import until

PREVIOUS: Final = SUPPORTED.highest
NEXT: Final = PREVIOUS + 1


@pytest.fixture(autouse=True)
def next_release() -> Iterator[None]:
    with speaking(VersionRange(PREVIOUS, NEXT)):
        yield


def previous_release() -> AbstractContextManager[None]:
    return speaking(SUPPORTED)


def has_next(member: Member) -> bool:
    return applier_of(member.group).protocol == NEXT


async def recorded(member: Member) -> int:
    """Return the recorded version, after the leader has had a turn to raise it."""
    for _ in range(2):
        await member.group.upgrade()
        await member.group.execute(Add(0))
    return applier_of(member.group).protocol


async def test_new_group_starts_with_protocol_and_keeps_it_in_snapshot(members: Members) -> None:
    member = await members.start(machine=V1)
    assert has_next(member)
    await member.group.execute(Add(1))
    await member.group.snapshot()
    with previous_release():  # It records nothing itself.
        await member.restart()
    assert await recorded(member) == NEXT


async def test_protocol_is_recorded_without_changing_version_in_force(members: Members) -> None:
    with previous_release():
        member = await members.start(machine=V1)
    before = applier_of(member.group).machine_spec
    await member.restart(machine=V2, consensus=MANUAL_UPGRADE)
    await until(lambda: has_next(member))
    assert applier_of(member.group).machine_spec == replace(before, protocol=NEXT)
    await member.group.upgrade()
    assert has_next(member)


@pytest.mark.slow
async def test_protocol_waits_for_old_observer_and_for_member_without_bond(
    members: Members,
) -> None:
    with previous_release():
        await members.form(3, machine=V1)
        first, second, third = members
        observer = await members.start(machine=V1, consensus=CONSENSUS | {"leadership": Observer()})
    for member in (first, second, third):
        await member.restart(machine=V1)
    await until(lambda: all(len(list(member.group.bonds())) == 3 for member in members))
    assert await recorded(first) == PREVIOUS
    await third.stop()  # It may come back with any code.
    await observer.restart(machine=V1)
    await until(lambda: len(list(observer.group.bonds())) == 2)
    assert await recorded(first) == PREVIOUS
    third.join(machine=V1)
    await until(lambda: all(map(has_next, members)))


@pytest.mark.slow
async def test_recorded_protocol_outlasts_outage_and_rolled_back_member(
    members: Members,
) -> None:
    leader, _, other = await members.form(3, machine=V1)
    await other.stop()
    await until(lambda: len(list(leader.group.bonds())) == 1)
    assert await recorded(leader) == NEXT
    with previous_release():
        await other.start()
    await until(lambda: len(list(leader.group.bonds())) == 2)
    assert await recorded(leader) == NEXT
